"""The tour's input text: the Python standard library on this machine, or a file or directory that the user names."""

from __future__ import annotations

import sysconfig
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from loggos.base.errors import ConfigError

LINE_BYTES_MAX: Final = 10_000  # Longer lines are truncated.


class TextLine(NamedTuple):
    """A line of input. `number` counts from 0 across all files."""

    number: int
    file: str
    text: bytes


def files(source: Path | None) -> Iterator[Path]:
    """Yield the input files in sorted order. Raises ConfigError if there are none."""
    root = source or Path(sysconfig.get_path("stdlib"))
    if root.is_file():
        yield root
        return
    found = sorted(path for path in root.rglob("*" if source else "*.py") if path.is_file())
    if not found:
        raise ConfigError(f"--input {root}: there is no file to read: name a text file or a directory")
    yield from found


def lines(source: Path | None, count_max: int) -> list[TextLine]:
    """Return the first `count_max` lines of the file or directory `source`, or of Python's standard library if that is None."""
    return list(islice(_all_lines(source), count_max))


def _all_lines(source: Path | None) -> Iterator[TextLine]:
    number = 0
    for path in files(source):
        try:
            data = path.read_bytes()
        except OSError:
            continue  # Unreadable files are skipped.
        for text in data.splitlines():
            yield TextLine(number, path.name, text[:LINE_BYTES_MAX])
            number += 1
