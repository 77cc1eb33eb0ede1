"""`loggos sql`, for Loggos or any Kafka. The queries are run by analytics/sql/."""

from __future__ import annotations

import gc
import os
import re
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import IO, TYPE_CHECKING, Annotated, Any, Final

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.cli.brokers import BrokerOptions
from loggos.cli.exit_codes import warn
from loggos.cli.framework import JsonOption, choice_option
from loggos.cli.record_options import RegistryOption, SchemaOption, schema_options
from loggos.cli.sql_output import FORMATS, choose_output, run_and_print
from loggos.client.resolver.target import CLUSTER_VARIABLE

if TYPE_CHECKING:
    from loggos.analytics.decoding.formats import RegistrySettings
    from loggos.analytics.decoding.schema_store import SchemaOptions
    from loggos.analytics.sql.database import Database
    from loggos.analytics.sql.sources import Sources

_TEXT_FILE: Final = re.compile(r"[._](?:csv|tsv|json|ndjson)", re.IGNORECASE)
_NO_SIGNAL: Final = b"\0"
_STATEMENTS_BYTES_MAX: Final = 64 << 20
_SINCE_HELP: Final = "Read only the records from this long ago (30m, 2h, 7d) or this time in UTC (2026-01-31T12:00)"
_MISFITS_HELP: Final = "Read a value that does not fit its column as NULL and warn, instead of failing"
_SPREADSHEET_HELP: Final = "Write CSV that is safe to open in a spreadsheet: text cannot become a formula"


def sql(
    brokers: BrokerOptions,
    query: Annotated[str | None, Argument(metavar="QUERY", help="SQL statements [default: standard input, or a prompt]")] = None,
    file: Annotated[Path | None, Option("--file", "-f", metavar="FILE", help="Read the statements from this file")] = None,
    param: Annotated[list[str] | None, Option(metavar="NAME=VALUE", help="Value of the parameter $NAME; repeatable")] = None,
    since: Annotated[str | None, Option(metavar="TIME", help=_SINCE_HELP)] = None,
    allow_misfits: Annotated[bool, Option("--allow-misfits", help=_MISFITS_HELP)] = False,
    format: Annotated[str | None, choice_option(FORMATS, "Output format [default: table, or the suffix of --output]")] = None,
    as_json: JsonOption = False,
    output: Annotated[str | None, Option("--output", "-o", metavar="FILE", help="Write the result to this local file")] = None,
    spreadsheet: Annotated[bool, Option("--spreadsheet", help=_SPREADSHEET_HELP)] = False,
    schema: SchemaOption = None,
    registry: RegistryOption = None,
) -> None:
    """Query topics, tables, files and the cluster's state with DuckDB's SQL, on Loggos or any Kafka.

    The tables are topics.NAME, latest.NAME (each key's newest value), tables.NAME, system.NAME and 'loggos:///PATH'.
    SHOW TABLES lists them. The fields of JSON values are columns.

    Example: loggos sql "SELECT product, sum(amount) FROM topics.orders GROUP BY product" --since 1h
    """
    from loggos.analytics.sql import require_extra

    require_extra()
    destination = choose_output(format, output, as_json=as_json, is_for_spreadsheet=spreadsheet)
    parameters = dict(map(_parse_parameter, param or ()))
    text = _read_statements(query, file)
    if text is None and output is not None:
        raise ConfigError("--output needs a query: give it as an argument, or with --file")

    with _starting_database(text or "") as opening:
        from loggos.analytics.sql.session import SqlSession

        sources = _sources(brokers, schema_options(schema, registry) if schema or registry is not None else None)
        settings = _registry_settings(registry)
    session = SqlSession(sources, since, warn, allow_misfits=allow_misfits, registry=settings, database=opening.result())
    with session, interruptible(session.interrupt) as settle:
        if text is None:
            from loggos.cli.sql_prompt import Prompt

            Prompt(session, destination, parameters, settle).run()
        else:
            run_and_print(session, text, parameters, destination)


@contextmanager
def _starting_database(text: str) -> Iterator[Future[Database]]:
    """Start DuckDB, which needs no Python lock, during the block and the import of the readers that `text` seems to need."""
    from loggos.analytics.sql.database import open_database

    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # NumPy would start a spinning thread on each core, which no query uses.
    with ThreadPoolExecutor(1) as thread:
        yield thread.submit(open_database)
        if _TEXT_FILE.search(text):
            import_module("loggos.analytics.sql.text_files.views")
    gc.freeze()  # spares the garbage collections at exit the imported objects


def _registry_settings(urls: str | None) -> RegistrySettings | None:
    """Return the settings for --registry. Without it, a topic's reader takes them from the environment."""
    if urls is None:
        return None
    from loggos.analytics.decoding.formats import RegistrySettings

    return RegistrySettings.for_option(urls)


def _sources(brokers: BrokerOptions, schemas: SchemaOptions | None) -> Sources:
    """Return the sources for --cluster and --kafka. Brokers that the user has named are not combined with a guessed cluster."""
    from loggos.analytics.sql.standalone import standalone_sources

    return standalone_sources(
        brokers.cluster.hosts or ("" if brokers.kafka or brokers.kafka_config else os.environ.get(CLUSTER_VARIABLE, "")),
        brokers.cluster.profile,
        lambda: replace(brokers).servers,  # a copy finds them again, since a prompt may outlast a broker
        kafka_settings=brokers.settings,
        schema_options=schemas,
    )


def _read_statements(query: str | None, file: Path | None) -> str | None:
    """Return the SQL text to run, or None if the user is to be prompted."""
    if file is not None:
        if query is not None:
            raise ConfigError("there are both a query and --file: give only one of them")
        try:
            with file.open("rb") as opened:
                return _read_bounded(opened, str(file))
        except OSError as error:
            raise ConfigError(f"cannot read {file}: {error.strerror}: check the path") from None
    if query is not None and query != "-":
        return query.encode().decode()  # fails early for an argument that is not UTF-8
    return None if query is None and sys.stdin.isatty() else _read_bounded(sys.stdin.buffer, "standard input")


def _read_bounded(file: IO[bytes], name: str) -> str:
    from loggos.base.tabular.text import decode_text

    data = file.read(_STATEMENTS_BYTES_MAX + 1)
    if len(data) > _STATEMENTS_BYTES_MAX:
        raise ConfigError(f"{name} has more than {_STATEMENTS_BYTES_MAX >> 20} MiB of SQL: read data with FROM 'FILE' instead")
    return decode_text(data, name)


def _parse_parameter(given: str) -> tuple[str, Any]:
    """Return the name and the value of a --param. The value is text until a statement gives it a type."""
    name, equals, value = given.partition("=")
    if not equals or not re.fullmatch(r"\w+", name):
        raise ConfigError(f"--param {given!r} is not a parameter: write NAME=VALUE, and $NAME in the query")
    return name, value


@contextmanager
def interruptible(interrupt: Callable[[type[BaseException]], None]) -> Iterator[Callable[[], None]]:
    """Make Ctrl-C stop the query. Python runs no signal handler while Arrow waits for a batch, so a thread watches for it.

    Yield a function that waits until the thread has caught up. A late thread would otherwise cancel the next statement.
    """
    receiver, sender = socket.socketpair()
    caught_up = threading.Event()

    def watch() -> None:
        while number := receiver.recv(1):
            if number[0] == signal.SIGINT:
                interrupt(KeyboardInterrupt)
            elif number == _NO_SIGNAL:
                caught_up.set()

    def settle() -> None:
        caught_up.clear()
        sender.send(_NO_SIGNAL)
        caught_up.wait()

    with receiver, ThreadPoolExecutor(1) as thread, sender:
        sender.setblocking(False)
        thread.submit(watch)
        previous = signal.set_wakeup_fd(sender.fileno())
        try:
            yield settle
        finally:
            signal.set_wakeup_fd(previous)
