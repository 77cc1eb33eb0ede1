"""Cheap signs that an instance has changed, such as the times of its files.

While the signs stay the same, the instance's launcher can skip its periodic queries of Patroni and PostgreSQL.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import psutil


def modified_ns(path: Path) -> int:
    """Return when a file or a folder was last modified, or 0 if it does not exist."""
    try:
        return path.stat().st_mtime_ns
    except OSError:
        return 0


def wal_signs(data: Path) -> list[int] | None:
    """Return when each WAL file was modified, or None if that is unknown. The latest alone would hide a clock set back."""
    with suppress(OSError), os.scandir(data / "pg_wal") as entries:
        return sorted(entry.stat().st_mtime_ns for entry in entries)
    return None


def state_signs(data: Path) -> tuple[object, ...]:
    """Return what differs once the postmaster has died or changed its state or its role, or Patroni its configuration."""
    try:
        lock = (data / "postmaster.pid").read_bytes()
        is_alive = psutil.pid_exists(int(lock.partition(b"\n")[0]))
    except (OSError, ValueError):
        return ()
    return lock, is_alive, modified_ns(data / "standby.signal"), modified_ns(data / "patroni.dynamic.json")
