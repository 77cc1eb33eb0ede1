"""Checks that a release installs and runs, cheap enough for every run. `installed.py` does the real installations."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import loggos

LAST_RELEASED = (0, 24, 0)


def test_the_version_is_above_the_last_release() -> None:
    """Otherwise pip takes the installed release for current, and upgrades nothing."""
    assert tuple(map(int, re.findall(r"\d+", loggos.__version__))) > LAST_RELEASED


def test_sqlite_gets_its_options_by_keyword() -> None:
    """Python 3.15 accepts only the database as a positional argument of sqlite3.connect."""
    sources = [path.read_text("utf-8") for path in Path(loggos.__file__).parent.rglob("*.py")]
    nodes = [node for source in sources if "sqlite3" in source for node in ast.walk(ast.parse(source))]
    calls = [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) == "sqlite3.connect"]
    assert {len(call.args) for call in calls} == {1}
