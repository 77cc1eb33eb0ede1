"""The promises of the manual, and their gates: the tests that every CI run includes.

A promise is a bold phrase in README.md, or in the table of docs/reference/guarantees.md. `gates.toml` has a table for each page,
which maps the words of each promise to its tests.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path

TABLE = Path(__file__).with_name("gates.toml")
GUARANTEES = "docs/reference/guarantees.md"
PAGES = ("README.md", GUARANTEES)  # every promise of these needs a gate; the table may add statements of other pages

Gates = Mapping[str, Mapping[str, list[str]]]  # by page and promise


def load() -> Gates:
    return tomllib.loads(TABLE.read_text(encoding="utf-8"))


def node_ids(gates: Gates) -> set[str]:
    """The files, functions and cases that are gates."""
    return {f"tests/{name}" for promises in gates.values() for names in promises.values() for name in names}


def plain(markdown: str) -> str:
    """The text on one line, with each link reduced to its words."""
    return " ".join(re.sub(r"\[([^]]*)]\([^)]*\)", r"\1", markdown).split())


def promises_in(page: str, text: str) -> list[str]:
    """The promises of a page. A row of the guarantees' table without a bold phrase counts whole, so that none goes unseen."""
    if page != GUARANTEES:
        return re.findall(r"\*\*(.+?)\*\*", plain(re.sub(r"```.*?```", "", text, flags=re.S)))
    rows = [plain(line) for line in text.partition("\n## ")[0].splitlines() if line.startswith("| ")]
    return [promise for row in rows[1:] for promise in re.findall(r"\*\*(.+?)\*\*", row) or [row]]


def findings(gates: Gates, texts: Mapping[str, str]) -> Iterator[str]:
    """One line for each promise without a gate, and for each gate whose promise is not in its page."""
    for page, text in texts.items():
        listed = gates.get(page, {})
        promises = promises_in(page, text) if page in PAGES else [words for words in listed if words in plain(text)]
        yield from (f'{page}: "{words}" has no gate in tests/{TABLE.name}' for words in promises if not listed.get(words))
        yield from (f'tests/{TABLE.name}: {page} does not promise "{words}"' for words in listed if words not in promises)
