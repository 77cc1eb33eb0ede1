"""The rows of a PostgreSQL database."""

from __future__ import annotations

from typing import Final

from bench.commands.sweep.case import Case, Site, Subject, command

_PSQL: Final = "loggos db psql shop.db -- -qAt -c"


def _add_rows(site: Site, numbers: range) -> None:
    if not numbers.start:
        site.nodes.apply("shop", "[postgres.db]\ncpu = 0.1\n")
        site.shell(f"{_PSQL} 'CREATE TABLE orders (id text PRIMARY KEY)'")
    rows = f"SELECT 'item-' || lpad(n::text, 7, '0') FROM generate_series({numbers.start}, {numbers.stop - 1}) n"
    site.shell(f'{_PSQL} "INSERT INTO orders {rows}"; loggos db dump shop.db > dump.sql')


def _load(title: str, line: str) -> Case:
    return Case(title, line, before=f"{_PSQL} 'DROP TABLE orders'", result=f"{_PSQL} 'TABLE orders'")


SUBJECTS: Final = (
    Subject(
        "rows",
        20_000,
        _add_rows,
        (
            command("db dump shop.db"),
            _load("db import", "loggos db import shop.db dump.sql"),
            _load("db psql < dump", "loggos db psql shop.db -- --single-transaction < dump.sql"),
        ),
    ),
)
