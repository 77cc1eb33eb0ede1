"""Drives the restore drills of one backup. The caller has the store's credentials, and the task that restores has none.

The driver copies a database's newest base backup and its WAL from the store into the task's own bucket, as `init --restore` would
bring them back into Loggos files. databases/postgres/drill.py does the rest.
"""

from __future__ import annotations

import hashlib
import os
import threading
import time
from base64 import b64decode
from collections.abc import Collection, Iterable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from loggos.backups.messages import BackupError
from loggos.backups.offsite.archives import StoredArchive, stored_archives
from loggos.backups.partial_restore.source import BackupReader
from loggos.backups.records.drills import Drill, drilled_databases
from loggos.backups.repository.tail import is_interim
from loggos.backups.repository.verify_and_prune import Progress, no_progress
from loggos.backups.stores.store import StoreError
from loggos.base.errors import LoggosError
from loggos.base.sizes import format_size
from loggos.client.fleet.api import FleetClient
from loggos.databases.postgres.archive import FETCH_AHEAD, BaseBackup, Contents
from loggos.databases.postgres.wal import SEGMENT_BYTES, wal_keys
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.managed.postgres.drill_task import READY, DrillReport, Message, Request
from loggos.fleet.managed.postgres.names import archive_bucket
from loggos.fleet.runner.interface import SESSION_SILENCE_MS
from loggos.fleet.specs.bounds import NAME_CHARS_MAX

if TYPE_CHECKING:
    from loggos.backups.repository.manifest import Manifest
    from loggos.backups.repository.repository import Repository
    from loggos.client.files.filesystem import LoggosFileSystem
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.security.profile import Profile

RETRY_S: Final = SESSION_SILENCE_MS / 1000  # after which the node has ended the task
FILES_RESERVE_BYTES: Final = 512 << 20  # stays free in Loggos files, for the archives of the live databases
_POLL_S: Final = 0.5


class _UnfinishedError(LoggosError):
    """A drill cannot continue, for a reason that is not the backup's."""


def _newest_manifest(repository: Repository) -> Manifest:
    """Return the newest backup, or the interim one after it if a database was created, recovered or upgraded in between."""
    regular = repository.manifest()
    if (newest := repository.all_names()[-1]) == regular.name:
        return regular
    interim = repository.manifest(newest)
    before, after = (
        {archive.folder for archive in stored_archives(repository, each, with_tail=False).values() if archive.generation}
        for each in (regular, interim)
    )
    return regular if after <= before else interim


class BackupDrills:
    """The databases in one backup, by default the newest that has their present generations. Raises BackupError."""

    def __init__(self, repository: Repository, name: str = "") -> None:
        self._repository = repository
        self.manifest = repository.manifest(name) if name else _newest_manifest(repository)
        self.is_newest = not name or name == repository.names()[-1]
        self._reader = BackupReader(repository, self.manifest)
        self.databases = drilled_databases(self._reader.load(FleetStateMachine()))

    def run(self, database: str, cluster: str, profile: Profile | None, progress: Progress = no_progress) -> Drill:
        """Drill a database on the cluster at these ZooKeeper addresses. If it passes, mark the backup for prunes."""
        began_s = time.monotonic()
        try:
            with FleetClient(cluster, profile) as fleet:
                report = self._drill(self.databases[database], fleet, progress)
            if not report.error and not is_interim(self.manifest.name):
                self._repository.write(f"drilled/{self.manifest.name}.{_digest(database)}", b"")
        except (LoggosError, OSError) as error:
            is_damage = isinstance(error, BackupError) and not isinstance(error, StoreError)
            report = DrillReport(str(error), is_damage)
        if report.is_damage and self.manifest.name not in self._repository.all_names():
            report = DrillReport("a prune has deleted the backup meanwhile")
        times = report.recovery_ms, round((time.monotonic() - began_s) * 1000), report.last_commit_ms
        return Drill(self.manifest.name, time.time_ns() // 1_000_000, report.error, report.is_damage, *times)

    def _drill(self, spec: WorkloadSpec, fleet: FleetClient, progress: Progress) -> DrillReport:
        from loggos.client.files.filesystem import LoggosFileSystem

        assert spec.postgres is not None
        archive = stored_archives(self._repository, self.manifest, with_tail=self.is_newest).get(archive_bucket(spec.name))
        if archive is None:
            raise BackupError("the backup lacks its archive")
        base, keys = needed_objects(archive.contents, archive.generation, archive.flushed)
        fs = LoggosFileSystem(fleet.cluster, profile=fleet.profile or False)
        _require_room(fs, sum(archive.sizes[key] for key in keys))
        disk_bytes = base.size_bytes + 2 * FETCH_AHEAD * SEGMENT_BYTES  # for the WAL that is fetched and replayed
        request = Request(spec.name, spec.postgres, disk_bytes, _present_query(fleet, spec))
        with ExitStack() as stack:
            task = _Task(fleet, spec, progress)
            stack.callback(task.close)
            copy = _Copy(fs, task.open())
            stack.callback(copy.delete)
            if (report := task.start(request)) is not None:
                return report
            pool = stack.enter_context(ThreadPoolExecutor(1))
            stack.callback(copy.cancelled.set)
            copying = pool.submit(copy.fill, archive, keys)
            shown_bytes = -1
            while wait([copying], _POLL_S).not_done:
                task.keep()
                if copy.done_bytes != shown_bytes:  # so that a schedule notices a store that hangs
                    shown_bytes = copy.done_bytes
                    progress("reading the backup", shown_bytes, max(shown_bytes, copy.total_bytes))
            copy_ms = copying.result()
            report = task.finish()
        return report if report.error else replace(report, recovery_ms=copy_ms + report.recovery_ms)


def needed_objects(contents: Contents, generation: int, flushed: str) -> tuple[BaseBackup, list[str]]:
    """Return a generation's newest base backup, and the keys of all that its recovery reads. Raises BackupError.

    `flushed` has the generation and the WAL segment that the database had completed when the backup began, or is empty.
    """
    own = contents.of(generation)
    backups = [backup for backup in own.backups() if backup.end_ms]
    if not backups:
        raise BackupError("its archive has no complete base backup")
    base = backups[-1]
    wal = {key: name for name, key in wal_keys(own.sizes).items()}
    flushed_generation, _, segment = flushed.partition(" ")
    end = max((name[8:] for name in wal.values() if name.isalnum()), default="")  # on any timeline
    if flushed_generation == str(generation) and segment[8:] > end:
        raise BackupError(f"the archive ends too early, because the WAL segment {segment} is missing")
    keys = [key for key in own.sizes if key.startswith(f"{generation}/base/{base.id}/")]
    if any(key.rpartition("/")[2][0].isdigit() for key in keys):  # Barman would unpack those where the live ones are.
        raise _UnfinishedError("it has a tablespace, which a drill cannot restore without touching the original")
    return base, keys + [key for key, name in wal.items() if not name.isalnum() or name >= base.first_segment]


def _present_query(fleet: FleetClient, saved: WorkloadSpec) -> str:
    """Return the query that the fleet file has at present, so that a mistake in it can be corrected without a backup."""
    if not fleet.call("fleet.list", retry_s=RETRY_S, names=[saved.name])["workloads"]:
        return saved.drill_query
    return str(fleet.call("fleet.show", retry_s=RETRY_S, name=saved.name)["spec"].get("drill_query", ""))


def _require_room(fs: LoggosFileSystem, size: int) -> None:
    free = [node["free"] for node in fs.api.get("GETNODES") if node["live"]]
    free_bytes = sum(free) // max(min(len(free), fs.api.get("GETSERVERDEFAULTS")["replication"]), 1)
    if free_bytes < size + FILES_RESERVE_BYTES:
        raise _UnfinishedError(
            f"there is no room for the copy: Loggos files have {format_size(free_bytes)} free, and it needs "
            f"{format_size(size)} besides a reserve of {format_size(FILES_RESERVE_BYTES)}"
        )


class _Copy:
    """The objects in a task's bucket. One thread fills it, until another sets `cancelled`."""

    def __init__(self, fs: LoggosFileSystem, bucket: str) -> None:
        self._fs = fs
        self._path = f"/{bucket}"
        self.cancelled = threading.Event()
        self.done_bytes = 0
        self.total_bytes = 0

    def fill(self, archive: StoredArchive, keys: Collection[str]) -> int:
        """Copy these objects and the WAL that has followed the backup, and return the milliseconds that it took."""
        began_s = time.monotonic()
        self.total_bytes = sum(archive.sizes[key] for key in keys)
        for key in keys:
            self._write(key, archive.read(key))
        for key, content in archive.tail():
            _require_room(self._fs, len(content))
            self._write(key, [content])
        if archive.gap:
            raise BackupError(archive.gap)
        return round((time.monotonic() - began_s) * 1000)

    def _write(self, key: str, content: Iterable[bytes]) -> None:
        with self._fs.open(f"{self._path}/{key}", "wb") as file:
            for data in content:
                if self.cancelled.is_set():
                    raise _UnfinishedError("it was cancelled")
                file.write(data)
                self.done_bytes += len(data)

    def delete(self) -> None:
        """Delete the bucket. If that fails, an agent does it."""
        with suppress(LoggosError, OSError):
            self._fs.api.delete(self._path, True)


class _Task:
    """The session of one drill. Its methods raise LoggosError."""

    def __init__(self, fleet: FleetClient, spec: WorkloadSpec, progress: Progress) -> None:
        self._fleet = fleet
        self._spec = spec
        self._progress = progress
        self._session: dict[str, Any] = {"name": f"{spec.name[: NAME_CHARS_MAX - 6]}-drill", "id": os.urandom(4).hex()}
        self._written_bytes = 0
        self._offsets = [0, 0]
        self._output = b""  # the beginning of a line
        self._errors = b""  # the end of standard error
        self._latest = Message("preparing")
        self._waiting = ""  # why no node has taken it

    def _call(self, route: str, **arguments: Any) -> Any:
        return self._fleet.call(route, retry_s=RETRY_S, **self._session, **arguments)

    def open(self) -> str:
        """Submit the task, and return its bucket."""
        return str(self._call("db.drill", constraints=self._spec.constraints, tolerates=self._spec.tolerates))

    def start(self, request: Request) -> DrillReport | None:
        """Wait until the task is ready for its objects. Return its report if it gives up before that."""
        while not (reply := self._read()).get("is_running") and "output" not in reply:
            pass
        self._write(msgspec.json.encode(request) + b"\n")
        while self._latest.step != READY and self._latest.report is None:
            self._read()
        return self._latest.report

    def keep(self) -> None:
        """Keep the task from ending for lack of a client."""
        self._write(b"")

    def finish(self) -> DrillReport:
        """Let the task restore and check the objects, and return its report."""
        self._write(b"", is_last=True)
        while self._latest.report is None:
            self._read()
        return self._latest.report

    def close(self) -> None:
        """Remove the task. If that fails, its node ends it."""
        with suppress(LoggosError):
            self._fleet.call("exec.close", **self._session)

    def _write(self, data: bytes, *, is_last: bool = False) -> None:
        while not self._call("exec.write", offset=self._written_bytes, data=data, is_last=is_last):
            self._read()  # which raises if it has ended
        self._written_bytes += len(data)

    def _read(self) -> dict[str, Any]:
        reply: dict[str, Any] = self._call("exec.read", offsets=self._offsets)
        output, errors = map(b64decode, reply.get("output", ("", "")))
        self._offsets = [self._offsets[0] + len(output), self._offsets[1] + len(errors)]
        *lines, self._output = (self._output + output).split(b"\n")
        self._errors = (self._errors + errors)[-1_000:]
        for line in lines:
            with suppress(msgspec.DecodeError):
                self._latest = msgspec.json.decode(line, type=Message)
        if self._latest.step not in ("", READY):
            self._progress(self._latest.step, self._latest.done_bytes, self._latest.total_bytes)
        note = reply.get("note", "").replace("the command", "its task")
        if reply.get("exit_code") is None:
            self._waiting = note.partition("). ")[2] or self._waiting
            return reply
        if "found no node" in note:
            raise _UnfinishedError(f"there is no room for the copy on any node. {self._waiting}".rstrip(". "))
        last_line = self._errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise _UnfinishedError(note or f"its task has exited with code {reply['exit_code']}: {last_line}")


def _digest(database: str) -> str:
    """Return what stands for a database in the name of a mark, which the store sees even if it is encrypted."""
    return hashlib.sha256(database.encode()).hexdigest()[:16]


def drilled_backups(repository: Repository) -> set[str]:
    """Return the last backup that has passed a drill, for each database that the newest backup has. Raises StoreError."""
    names = repository.names()
    marks = (mark.rpartition(".") for mark in sorted(repository.entries("drilled")))
    last = {digest: backup for backup, _, digest in marks if backup in names}
    if set(last.values()) <= set(names[-1:]):
        return set(last.values())
    try:
        present = set(map(_digest, BackupDrills(repository, names[-1]).databases))
    except StoreError:
        raise
    except BackupError:  # The newest one is damaged.
        present = set(last)
    return {backup for digest, backup in last.items() if digest in present}
