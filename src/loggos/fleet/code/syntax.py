"""Warns of syntax errors in the Python files that a user is about to deploy for the first time.

A first deployment starts its program only once its databases have been created, so the crash would otherwise be seen late. A
`Member` is one file of the upload.
"""

from __future__ import annotations

import ast
import sys
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from loggos.fleet.code.archive import Member

OWN_PYTHON: Final = f"{sys.version_info.major}.{sys.version_info.minor}"  # the only version that `ast` can parse
PARSED_BYTES_MAX: Final = 2 << 20  # over all files; parsing this much takes a few seconds


def syntax_notes(members: Sequence[Member]) -> Iterator[str]:
    """Yield a note for each Python file that cannot be parsed. Of a large folder, the shallowest files are read."""
    left_bytes = PARSED_BYTES_MAX
    modules = (member for member in members if member.name.endswith(".py") and not member.link)
    for module in sorted(modules, key=lambda member: member.name.count("/")):
        if module.size_bytes > left_bytes:
            continue
        left_bytes -= module.size_bytes
        if error := _error_in(module):
            place = f"{module.name}, line {error.lineno}," if error.lineno else module.name
            yield f"Note: {place} is not valid Python {OWN_PYTHON}: {error.msg}. A program that imports it will crash"


def _error_in(module: Member) -> SyntaxError | None:
    """Return a file's syntax error, or None if it has none, cannot be read, or is too complex for the parser."""
    with warnings.catch_warnings(action="ignore"), suppress(OSError, ValueError, RecursionError, MemoryError):
        try:
            ast.parse(module.source.read_bytes())
        except SyntaxError as error:
            return error
    return None
