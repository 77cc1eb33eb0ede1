"""Recovers a PostgreSQL data directory from an archive.

`recover` downloads a base backup, replays the WAL, and verifies that the replay has reached the archive's end. PostgreSQL alone
would take a missing or damaged segment for the end, and silently lose the later commits. Restores and tests of backups use this.

`running` starts PostgreSQL on a directory that Patroni does not manage yet, which is also needed for a database's first base
backup. An `Instance` describes the replica that is being recovered. The *spool* is the folder into which WAL is downloaded.
"""

from __future__ import annotations

import logging
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.databases.postgres.archive.archive import SPOOL, Archive, BaseBackup, last_error
from loggos.databases.postgres.archive.recovery_plan import RecoveryPlan
from loggos.databases.postgres.archive.wal import SEGMENT_BYTES
from loggos.databases.postgres.instance.configuration import parameters
from loggos.databases.postgres.instance.instance import Instance
from loggos.databases.postgres.instance.modules import with_installed_modules
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.fleet.managed.archive_status import utc_text
from loggos.fleet.managed.postgres.names import SUPERUSER

_LOG: Final = Path("staging.log")  # PostgreSQL's log goes to this file in the task's working directory.
_LOG_LINES: Final = 20  # This many of the log's last lines are copied into the task's own log.
_TARGET_NOT_REACHED: Final = "recovery ended before configured recovery target was reached"
_REQUESTS: Final = "requests"  # This file in the spool lists the WAL files for which PostgreSQL has asked.
# PostgreSQL stops with one of these errors if it lacks WAL that it needs.
_WAL_FAILURE: Final = re.compile("WAL ends before|checkpoint record|could not restore file|has wrong size")
# This captures what PostgreSQL logs about a WAL record that it cannot read.
_WAL_COMPLAINT: Final = re.compile(r"LOG: +((?:invalid|incorrect|unexpected|record with|WAL file is from|contrecord) .*)")
PROGRESS_S: Final = 2.0
# The name of a WAL segment has 24 hexadecimal digits. The first of them are its timeline, and the others its position.
_TIMELINE_DIGITS: Final = 8

Progress = Callable[[str, int, int], None]  # A progress callback gets a step's name, the bytes done, and the total or 0.

logger = logging.getLogger("loggos.postgres")


class GapError(DatabaseError):
    """A replay has ended before the end of the archive."""

    def __init__(self, cause: str, consequence: str) -> None:
        super().__init__(f"{cause}, so {consequence}")
        self.cause = cause


def _log_progress(step: str, done_bytes: int, total_bytes: int) -> None:
    logger.warning("%s: %d of %d MiB", step, done_bytes >> 20, total_bytes >> 20)  # `loggos db restore` shows these lines


def recover(
    instance: Instance,
    archive: Archive,
    plan: RecoveryPlan,
    directory: Path,
    until_ms: int,
    settings: Mapping[str, str] = {},
    progress: Progress = _log_progress,
) -> Instance:
    """Recover the commits up to the Unix time `until_ms`, or all commits for 0, and leave a stopped primary in `directory`.

    The plan's base backups are tried in order, and there must be at least one. Return the instance with the data's major version.
    `settings` override all others during the replay. Raises DatabaseError.
    """
    *earlier_choices, last_choice = plan.backups
    for backup in earlier_choices:
        try:
            return recover_from(instance, archive, backup, directory, until_ms, settings, progress)
        except DatabaseError as error:
            logger.warning("cannot recover from base backup %s: %s", backup.id, error)
    return recover_from(instance, archive, last_choice, directory, until_ms, settings, progress)


def recover_from(
    instance: Instance,
    archive: Archive,
    backup: BaseBackup,
    directory: Path,
    until_ms: int = 0,
    settings: Mapping[str, str] = {},
    progress: Progress = _log_progress,
) -> Instance:
    """Like `recover`, but from this base backup alone."""
    logger.warning("recovering from /%s/%d/base/%s", archive.bucket, backup.generation, backup.id)
    with watching(lambda: progress("downloading the base backup", size_of(directory), backup.size_bytes)):
        _download(archive, backup, directory)
    instance = with_installed_modules(replace(instance, version=int((directory / "PG_VERSION").read_text())))
    command, newest = archive.prepare_replay(backup.generation, directory)
    replay = _Replay(directory / SPOOL, archive.wal_files(backup.generation), backup.first_segment, newest)
    for_replay = {"restore_command": f"echo %f >> {SPOOL}/{_REQUESTS}; {command}", "archive_mode": "off", "hot_standby": "off"}
    with watching(lambda: progress("replaying the WAL", *replay.progress())):
        _replay(instance, directory, {**settings, **for_replay}, replay, until_ms)
    shutil.rmtree(directory / SPOOL)
    return instance


class _Replay(NamedTuple):
    """A replay from the segment `first` to the segment `newest`. `files` are the segments and histories in the archive."""

    spool: Path
    files: Collection[str]
    first: str
    newest: str

    def requests(self) -> list[str]:
        """Return the segments for which PostgreSQL has asked, in order."""
        path = self.spool / _REQUESTS
        names = path.read_text().split() if path.exists() else []
        return [name for name in names if name.isalnum()]  # the name of a history has a dot

    def progress(self) -> tuple[int, int]:
        """Return the bytes of WAL that were fetched, and those of all segments."""
        needed = {name for name in self.files if name.isalnum() and name >= self.first}
        return len(needed.intersection(self.requests())) * SEGMENT_BYTES, len(needed) * SEGMENT_BYTES

    def obstacle(self, log: str) -> str:
        """Return what has ended the replay before the end of the newest segment, or "". `log` is PostgreSQL's log.

        PostgreSQL asks for a segment only once it has read the whole of the previous one. So the replay is complete if PostgreSQL
        has restored the newest segment, and has asked for a later one.
        """
        requests = self.requests()
        restored = re.findall(r'restored log file "(\w{24})"', log)
        if not requests:
            return ""
        has_read_newest = self.newest in restored and max(requests) > self.newest
        if has_read_newest:
            return ""
        # PostgreSQL asks for a position on each timeline. Of those requests, prefer one that the archive has, then the latest.
        furthest = max(requests, key=lambda name: (name[_TIMELINE_DIGITS:], name in self.files, name))
        first_timeline = int(self.first[:_TIMELINE_DIGITS], 16)
        newest_timeline = int(self.newest[:_TIMELINE_DIGITS] or "0", 16)
        for timeline in range(first_timeline + 1, newest_timeline + 1):
            if (history := f"{timeline:08X}.history") not in self.files:
                return f"the timeline history {history} is missing"
        if furthest not in self.files:
            return f"the WAL segment {furthest} is missing"
        complaints = _WAL_COMPLAINT.findall(log)
        return f"the WAL segment {furthest} is damaged" + (f" ({complaints[0]})" if complaints else "")


def _replay(instance: Instance, directory: Path, settings: dict[str, str], replay: _Replay, until_ms: int) -> None:
    """Replay the WAL up to `until_ms`, or else to its end. Raises GapError if PostgreSQL has stopped before that end."""
    if until_ms:
        target = {"recovery_target_time": utc_text(until_ms), "recovery_target_action": "promote"}
        try:
            with running(instance, directory, settings | target):
                return
        except DatabaseError as error:
            # PostgreSQL recognises a target time only by a later commit. If there is none, all WAL is wanted, and is replayed
            # below.
            if _TARGET_NOT_REACHED not in str(error):
                raise
    try:
        with running(instance, directory, settings):
            log = _LOG.read_text(errors="replace")
    except DatabaseError as error:
        if not _WAL_FAILURE.search(str(error)):
            raise
        obstacle = replay.obstacle(_LOG.read_text(errors="replace"))
        if not obstacle:
            raise
        raise DatabaseError(f"{obstacle}, so {error}") from None
    if obstacle := replay.obstacle(log):
        last = last_commit()
        time_option = f"--time '{last:%F %T}Z'" if last else "an earlier --time"
        raise GapError(
            f"the archive has a gap, because {obstacle}",
            f"later commits would be lost: get the earlier ones with `loggos db restore` and {time_option}",
        )


def last_commit() -> datetime | None:
    """Return the time of the last commit that the latest run of PostgreSQL has replayed."""
    times = re.findall(r"last completed transaction was at log time ([-\d]+ [:.\d]+)", _LOG.read_text(errors="replace"))
    return datetime.fromisoformat(f"{times[-1]}Z") if times else None


def size_of(directory: Path) -> int:
    """Return the bytes in a directory whose files may come and go."""
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with suppress(OSError):
                total += os.lstat(os.path.join(folder, name)).st_size
    return total


@contextmanager
def watching(check: Callable[[], None]) -> Iterator[None]:
    """Call `check` in a thread, at once and then every PROGRESS_S until the block ends."""
    done = threading.Event()

    def repeat() -> None:
        check()
        while not done.wait(PROGRESS_S):
            check()

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def _download(archive: Archive, backup: BaseBackup, directory: Path) -> None:
    """Replace a directory with a base backup, prepared so that PostgreSQL starts a recovery in it."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    archive.download(backup, directory)
    directory.chmod(0o700)
    # Patroni's postgresql.conf names the paths and the standbys of the backed-up server, so the original file replaces it.
    with suppress(FileNotFoundError):
        (directory / "postgresql.base.conf").replace(directory / "postgresql.conf")
    for name in ("patroni.dynamic.json", "standby.signal"):
        (directory / name).unlink(missing_ok=True)
    (directory / "recovery.signal").touch()


@contextmanager
def running(instance: Instance, directory: Path, settings: dict[str, str]) -> Iterator[None]:
    """Start PostgreSQL on `directory`, enter the block once any recovery has ended, and stop PostgreSQL afterwards.

    Only the superuser can sign in. `settings` override the instance's own. Raises DatabaseError if PostgreSQL stops by itself.
    """
    with tempfile.NamedTemporaryFile("w") as rules, _LOG.open("w") as log:
        rules.write(f"hostssl all {SUPERUSER} all scram-sha-256\n")
        rules.flush()
        access = {"listen_addresses": instance.server.host, "port": str(instance.server.port), "hba_file": rules.name}
        # This module parses the log, so the log must be in English and on standard error.
        readable = {"lc_messages": "C", "log_destination": "stderr", "logging_collector": "off", "log_min_messages": "warning"}
        # No subscription or scheduled job may act on behalf of a directory that may still be discarded, or is a copy.
        quiet = {"max_logical_replication_workers": "0", "max_worker_processes": "0", "log_timezone": "UTC"}
        options = [f"--{name}={value}" for name, value in (parameters(instance) | access | readable | quiet | settings).items()]
        server = subprocess.Popen([instance.bin / "postgres", "-D", directory, *options], stdout=log, stderr=log)
        try:
            while not _is_ready(directory):
                if server.poll() is not None:
                    raise DatabaseError(f"PostgreSQL has stopped: {last_error(_LOG.read_text(errors='replace'))}")
                time.sleep(0.02)
            yield
        finally:
            server.send_signal(signal.SIGINT)
            server.wait()
            sys.stderr.writelines(_LOG.read_text(errors="replace").splitlines(keepends=True)[-_LOG_LINES:])


def _is_ready(directory: Path) -> bool:
    try:
        return (directory / "postmaster.pid").read_text().split()[-1:] == ["ready"]
    except FileNotFoundError:
        return False
