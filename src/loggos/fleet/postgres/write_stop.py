"""Makes an instance's transactions read-only by default, through three lines at the end of postgresql.auto.conf.

ALTER SYSTEM would need a connection and a free block for a copy of that file. An append usually fits into the file's last block.
The first line marks the others as Loggos's, also in a clone or a base backup, so that a user's own setting is never removed.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

_FILE: Final = "postgresql.auto.conf"
_MARK: Final = b"loggos.disk_full = 'on'\n"
_READ_ONLY: Final = b"default_transaction_read_only = 'on'\n"
_NO_VACUUM: Final = b"autovacuum = 'off'\n"  # it can write as much WAL as a table has pages
_LINES: Final = _MARK + _READ_ONLY + _NO_VACUUM


def is_stopped(data: Path) -> bool:
    """Return whether the data directory has the lines."""
    with suppress(OSError):
        return _LINES in (data / _FILE).read_bytes()
    return False


def set_stopped(data: Path, is_wanted: bool) -> bool:
    """Add or remove the lines, and let a running server reload. Return whether that was needed. Raises OSError."""
    path = data / _FILE
    try:
        text = path.read_bytes()
    except FileNotFoundError:  # it has yet to be cloned
        return False
    if is_wanted and _LINES not in text:
        _append(path, text)
    elif not is_wanted and _MARK in text:
        _replace(path, without_lines(text))
    else:
        return False
    _reload(data)
    return True


def without_lines(text: bytes) -> bytes:
    """Return a configuration without the lines, of which an ALTER SYSTEM may have removed some."""
    first, *marked = text.split(_MARK)
    return first + b"".join(part.removeprefix(_READ_ONLY).removeprefix(_NO_VACUUM) for part in marked)


def _append(path: Path, text: bytes) -> None:
    added = _LINES if text.endswith(b"\n") else b"\n" + _LINES
    with path.open("ab", buffering=0) as file:
        if file.write(added) != len(added):
            file.truncate(len(text))  # half a line would keep the server from starting
            raise OSError(f"there is no space to extend {path}")


def _replace(path: Path, text: bytes) -> None:
    partial = path.with_suffix(".part")
    with partial.open("wb") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)


def _reload(data: Path) -> None:
    with suppress(OSError, ValueError, psutil.Error):  # a server that is down reads the file when it starts
        postmaster = psutil.Process(int((data / "postmaster.pid").read_bytes().partition(b"\n")[0]))
        if data.samefile(postmaster.cwd()):
            postmaster.send_signal(signal.SIGHUP)
