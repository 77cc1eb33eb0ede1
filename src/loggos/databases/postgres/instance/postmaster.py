"""Examines a postmaster's processes, and clears up after one that something other than Patroni has ended."""

from __future__ import annotations

import logging
import os
import re
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread
from typing import Final

import psutil

from loggos.databases.postgres.archive.wal import SEGMENT_BYTES
from loggos.fleet.managed.postgres.names import REPLICATOR

END_CLIENTS_S: Final = 0.25  # between the calls of `end_clients` during a planned stop
BACKUP_CHECK_S: Final = 0.05
_LOCK_FILE: Final = "postmaster.pid"
_RECOVERY_TITLE: Final = re.compile(r"postgres: .*startup +(waiting for|recovering) ([0-9A-F]{24})")
# A process that serves a connection has its peer's host and port in its title. The standbys must receive the last WAL.
_CLIENT_TITLE: Final = re.compile(rf"postgres: (?!.*?walsender {REPLICATOR} ).*\S\(\d+\)")

logger = logging.getLogger("loggos.postgres")


def remove_stale_lock(data: Path) -> None:
    """Remove an earlier task's lock file. PostgreSQL does not start if a crash has left it empty."""
    if sys.platform == "linux":  # only there does the volume's lock prove that no daemon of that task is left
        (data / _LOCK_FILE).unlink(missing_ok=True)


def hasten_shutdown(data: Path) -> None:
    """Turn a smart shutdown, which SIGTERM starts, into a fast one. It would wait for Patroni's own connection for ever."""
    with suppress(OSError):
        words = (data / _LOCK_FILE).read_bytes().split()
        if words[-1:] == [b"stopping"]:
            os.kill(int(words[0]), signal.SIGINT)


def hasten_promotion(data: Path) -> None:
    """Repeat the signal of a pending promotion. Call this whenever the instance has logged.

    Patroni reloads the settings just before it promotes, so the standby is trying to reach its former primary when the signal
    arrives. It then logs the failure, and sleeps for `wal_retrieve_retry_interval` before it acts on the signal.
    """
    with suppress(OSError, ValueError, psutil.Error):
        if (data / "promote").exists():
            postmaster = psutil.Process(int((data / _LOCK_FILE).read_bytes().partition(b"\n")[0]))
            if data.samefile(postmaster.cwd()):
                postmaster.send_signal(signal.SIGUSR1)


@contextmanager
def hastening_backup(data: Path) -> Iterator[None]:
    """Wake the server once a base backup's WAL is archived. The backup waits for that, but checks only once a second."""
    is_over = Event()
    statuses = data / "pg_wal/archive_status"

    def wake() -> None:
        while not is_over.wait(BACKUP_CHECK_S):
            with suppress(OSError, ValueError):
                names = set(os.listdir(statuses)) - earlier
                if any(name.endswith(".backup.done") for name in names) and not any(name.endswith(".ready") for name in names):
                    os.kill(int((data / _LOCK_FILE).read_bytes().partition(b"\n")[0]), signal.SIGHUP)
                    return

    earlier = set(os.listdir(statuses))
    waker = Thread(target=wake, daemon=True)
    waker.start()
    try:
        yield
    finally:
        is_over.set()
        waker.join()


def end_clients(data: Path) -> None:
    """During a shutdown, end the processes that still serve a client, since the shutdown waits for each of them.

    A WAL sender waits until its subscriber has confirmed everything. A process whose client does not read needs two signals,
    because it blocks again while it reports the first, so call this repeatedly.
    """
    with suppress(OSError, ValueError, psutil.Error):
        words = (data / _LOCK_FILE).read_bytes().split()
        if words[-1:] != [b"stopping"]:
            return
        for process in psutil.Process(int(words[0])).children():
            with suppress(OSError, psutil.Error):
                if _CLIENT_TITLE.match(_title(process)) and data.samefile(process.cwd()):
                    process.terminate()


@contextmanager
def ending_clients(data: Path) -> Iterator[None]:
    """Call `end_clients` in the background while the body waits for a shutdown."""
    is_over = Event()

    def repeat() -> None:
        while not is_over.wait(END_CLIENTS_S):
            end_clients(data)

    Thread(target=repeat, daemon=True).start()
    try:
        yield
    finally:
        is_over.set()


def position_of(segment: str) -> int:
    """Return the WAL position at which a segment begins. Its name may lack the timeline."""
    return (int(segment[-16:-8], 16) << 32) + int(segment[-8:], 16) * SEGMENT_BYTES


def awaited_position(data: Path) -> int:
    """Return where the segment begins in which recovery has run out of WAL, or 0.

    This reads the title of the startup process, because a standby that is not consistent yet accepts no query.
    """
    with suppress(OSError, ValueError, psutil.Error):
        for process in psutil.Process(int((data / _LOCK_FILE).read_bytes().partition(b"\n")[0])).children():
            if found := _RECOVERY_TITLE.match(_title(process)):
                position = position_of(found[2])
                present = (position_of(path.name) for path in (data / "pg_wal").glob("[0-9A-F]" * 24))
                return position if found[1] == "waiting for" or position + SEGMENT_BYTES not in present else 0
    return 0


def _title(process: psutil.Process) -> str:
    try:
        return " ".join(process.cmdline())
    except psutil.Error:  # each rejected connection has a short-lived process
        return ""


def kill_orphans(data: Path, adopter_pid: int) -> None:
    """Kill the backends of a dead postmaster. A busy one does not notice the death, and no server starts until it exits."""
    with suppress(psutil.Error):
        for process in psutil.Process(adopter_pid).children():
            with suppress(psutil.Error, OSError):
                if "".join(process.cmdline()).startswith("postgres:") and data.samefile(process.cwd()):
                    logger.warning("killing backend %d, which has outlived its postmaster", process.pid)
                    process.kill()
