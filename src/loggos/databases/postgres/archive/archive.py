"""A database's archive: the bucket with its base backups and its WAL. This code runs in the database's task.

The tools of Barman Cloud take and restore the base backups. A generation is *founded* once it may have accepted commits.

The bucket has a folder for each generation, which is what Barman calls a server:

    GENERATION/base/ID/     a base backup; backup.info says DONE only once the WAL that it needs is archived
                            contents.json has the sizes of its tars, which Barman does not record, and the result of its check
    GENERATION/wals/        WAL segments and timeline histories, written by uploader.py

`Contents` judges a listing of the bucket, and `Archive` acts on the bucket. A segment's name is alphanumeric, and a history's
name has a dot, so `str.isalnum` tells them apart. Barman is licensed under the GPL, so it is run and never imported.
"""

from __future__ import annotations

import math
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from loggos.databases.postgres.archive.archive_client import ATTEMPTS, READ_TIMEOUT_S, ArchiveClient, S3Error
from loggos.databases.postgres.archive.wal import SEGMENT_BYTES, reaches, replay_path, wal_keys
from loggos.databases.postgres.instance.programs import DatabaseError, UnavailableError
from loggos.fleet.managed.postgres.rules import ARCHIVE_TIMEOUT_S

FETCH_ATTEMPTS: Final = 10  # The download of a WAL segment is tried this often, 3 s apart, to outlast a node's restart.
FETCH_AHEAD: Final = 16  # A recovery downloads this many segments at a time.
# Barman keeps prefetched segments in this folder of the data directory. Any user could put files into its default folder.
SPOOL: Final = "barman-spool"
# A gzip file ends with the length of its content, so every complete compressed segment ends with these bytes.
_SEGMENT_END: Final = SEGMENT_BYTES.to_bytes(4, "little")
_FRAME_BYTES_MAX: Final = 80_000  # No frame of Snappy's framing format is longer.
_FRAME_BYTES_MIN: Final = 9  # a header, a checksum, and one byte of data
_FRAME_HEADER_BYTES: Final = 4
# This runs before each of Barman's programs. It makes the slowest import, and waits for a word on its input, which is empty if
# the caller has ended. Python has no variables for the other settings.
_BARMAN_SETUP: Final = """import multiprocessing.util, os, sys
if os.environ.pop("LOGGOS_BARMAN_WAITS", ""):
    import boto3
    if not sys.stdin.read():
        os._exit(1)
if sys.platform == "linux":
    multiprocessing.set_start_method("fork")  # or each worker would import boto3 again
    multiprocessing.util.get_temp_dir()  # or Barman would delete its manager's socket, and wait a second for that process to end
"""
_MANIFEST: Final = "contents.json"
# These two files are in the launcher's working directory. The program is a copy of archive_command.py.
UPLOAD_SOCKET: Final = "upload.sock"
UPLOAD_PROGRAM: Final = "archive_command.py"


class BaseBackup(NamedTuple):
    """A base backup. `end_ms` is the Unix time at which it ended, or 0 if it is unfinished. Backups sort from old to recent."""

    generation: int
    id: str
    end_ms: int = 0
    first_segment: str = ""  # The backup needs the WAL from this segment to `last_segment` to become consistent.
    last_segment: str = ""
    size_bytes: int = 0  # This is the size of the database, not of the compressed tars.
    defect: str = ""  # This says which of the backup's files is missing or incomplete, or is "".
    damage: str | None = None  # This names the files with damaged pages. It is "" if none has any, and None before a check.

    @property
    def is_sound(self) -> bool:
        """Whether nothing is known to be wrong with it."""
        return not self.defect and not self.damage


class _Manifest(msgspec.Struct, frozen=True):
    """The content of a base backup's contents.json."""

    sizes: dict[str, int] = {}
    damage: str | None = None


class Contents:
    """Decides what can be recovered from an archive. `sizes` has each object's size, and `read(key, offset)` reads an object.

    `verified` has the keys and sizes of the segments that were found complete, so that each is read only once.
    """

    def __init__(
        self, sizes: Mapping[str, int], read: Callable[[str, int], bytes], verified: set[tuple[str, int]] | None = None
    ) -> None:
        self.sizes = sizes
        self._read = read
        self._verified = set() if verified is None else verified

    def generations(self) -> list[int]:
        """Return the generations that have stored anything, in order."""
        folders = {key.partition("/")[0] for key in self.sizes}
        return sorted(int(name) for name in folders if name.isdecimal())

    def of(self, generation: int) -> Contents:
        """Return the objects of one generation."""
        return Contents({key: size for key, size in self.sizes.items() if key.startswith(f"{generation}/")}, self._read)

    def backups(self) -> list[BaseBackup]:
        """Return all base backups, also those that were never finished, the oldest first."""
        return [self._backup(key) for key in sorted(self.sizes) if key.endswith("/backup.info")]

    def is_recoverable(self, lsn: int = 0) -> bool:
        """Return whether the objects of one generation have a whole base backup, and all WAL from there to at least `lsn`."""
        whole = [backup for backup in self.backups() if backup.end_ms and not backup.defect]
        return bool(whole) and self.has_wal_from(whole[-1]) and reaches(self.sizes, lsn)

    def wal_from(self, backup: BaseBackup, earlier: Sequence[str] = ()) -> Sequence[str]:
        """Return the WAL segments and timeline histories that follow from a base backup's start without a gap.

        The result is empty if that WAL does not reach the backup's end. `earlier` is the result for an earlier base backup of the
        generation. If it includes this backup's first segment, it is reused instead of searching again.
        """
        if backup.first_segment in earlier:
            path = earlier[earlier.index(backup.first_segment) :]
        else:
            prefix = f"{backup.generation}/"
            keys = {key.removeprefix(prefix) for key in self.sizes if key.startswith(prefix)}
            path = replay_path(keys, backup.first_segment, lambda key: self._read(prefix + key, 0))
        # The path starts elsewhere if a deposed primary took the backup after another timeline had forked off.
        starts_there = backup.first_segment in path[:1]
        return path if starts_there and path[-1] >= backup.last_segment else []

    def has_wal_from(self, backup: BaseBackup) -> bool:
        """Return whether one generation's WAL leads from a base backup to the newest segment, and each segment is whole."""
        keys = wal_keys(self.sizes)
        self._verified &= self.sizes.items()  # Forget the segments that were deleted, or have another size.
        segments = list(filter(str.isalnum, self.wal_from(backup)))
        if not segments or segments[-1] != max(filter(str.isalnum, keys)):
            return False
        return all(self._is_whole_segment(keys[name]) for name in segments)

    def _tail(self, key: str, length: int) -> bytes:
        """Return the last `length` bytes of an object."""
        return self._read(key, max(self.sizes[key] - length, 0)) if self.sizes[key] else b""

    def _is_whole_segment(self, key: str) -> bool:
        entry = (key, self.sizes[key])
        if entry not in self._verified and self._tail(key, len(_SEGMENT_END)) == _SEGMENT_END:
            self._verified.add(entry)
        return entry in self._verified

    def _backup(self, key: str) -> BaseBackup:
        """Return the base backup whose backup.info is at `key`, with its first tar that is missing or incomplete as a defect."""
        info = self._tail(key, self.sizes[key])
        backup = parse_backup(key, info)
        if not backup.end_ms:
            return backup
        folder = key.removesuffix("backup.info")
        manifest = _Manifest()
        with suppress(KeyError, msgspec.MsgspecError):  # Release 0.15 wrote none.
            manifest = msgspec.json.decode(self._tail(folder + _MANIFEST, self.sizes[folder + _MANIFEST]), type=_Manifest)
        # Barman writes a tar for the data directory, and one for each tablespace. backup.info lists each tablespace as (name,
        # OID, location), and its tar is named by the OID.
        tablespaces_line = "".join(re.findall(r"(?m)^tablespaces=.*", info.decode(errors="replace")))
        tablespace_ids = re.findall(r", (\d+), ", tablespaces_line)
        tars = {f"{stem}.tar.snappy" for stem in ("data", *tablespace_ids)}
        for name in sorted({*tars, *manifest.sizes}):
            size = self.sizes.get(folder + name)
            if size is None or size != manifest.sizes.get(name, size) or not self._ends_with_frame(folder + name):
                return backup._replace(defect=f"{name} is {'missing' if size is None else 'incomplete'}")
        return backup._replace(damage=manifest.damage)

    def _ends_with_frame(self, key: str) -> bool:
        """Return whether a compressed tar ends with a whole frame of Snappy, which one that was cut short hardly ever does.

        A frame has a byte for its type, 0 or 1, and three for the length of the rest, which begins with a checksum.
        """
        tail = self._tail(key, _FRAME_BYTES_MAX)
        for start in range(len(tail) - _FRAME_BYTES_MIN, -1, -1):
            if tail[start] in (0, 1):
                body_at = start + _FRAME_HEADER_BYTES
                if body_at + int.from_bytes(tail[start + 1 : body_at], "little") == len(tail):
                    return True
        return False


class Archive:
    """The archive in `bucket`. Its methods block, and raise DatabaseError.

    `variables` are environment variables with the S3 endpoint and key, and with Barman's programs on their PATH.
    """

    def __init__(self, bucket: str, variables: Mapping[str, str] = os.environ) -> None:
        self.bucket = bucket
        self._variables = variables
        self._verified: set[tuple[str, int]] = set()

    def settings(self, generation: int) -> dict[str, str]:
        """Return the settings with which PostgreSQL archives its WAL, through this process's upload thread."""
        home = Path.cwd()
        words = [sys.executable, "-IS", str(home / UPLOAD_PROGRAM), str(home), UPLOAD_SOCKET, str(generation)]
        upload = shlex.join(words).replace("%", "%%")
        return {
            # With "on", a promoted standby would skip the segments that its primary had completed but not yet archived.
            "archive_mode": "always",
            "archive_timeout": f"{ARCHIVE_TIMEOUT_S}s",
            # No recovery reads *.backup or *.partial, so they are skipped. The command does not retry a failed upload:
            # PostgreSQL retries by itself, and waits for the command when it shuts down.
            "archive_command": f"case %f in *.backup|*.partial) ;; *) {upload} %p;; esac",
        }

    def prepare_replay(self, generation: int, directory: Path) -> tuple[str, str]:
        """Return the `restore_command` for a data directory, and the newest segment. The caller removes SPOOL afterwards.

        The command sees the archive as it is at present. PostgreSQL takes any exit code up to 125 for the end of the WAL, so a
        failed download must not give one. Barman fetches ahead, because its start takes longer than a download.
        """
        names = self.wal_files(generation)
        newest = max(filter(str.isalnum, names), default="")
        (directory / SPOOL).mkdir()
        (directory / SPOOL / "names").write_text("\n".join(names))
        options = (f"--spool-dir={SPOOL}", f"--parallel={FETCH_AHEAD}", "--no-partial")
        # Barman has a thread for each segment. Without cgroups that share the CPU, those would starve the live databases.
        fetch = shlex.join(["nice", "-n", "19", *self._barman("wal-restore", generation, "%f", "%p", *options)])
        # PostgreSQL asks several times for histories and for the newest segment, so a copy of each stays in the spool.
        keep = f"case %f in *.history|'{newest}') cp %p {SPOOL}/%f;; esac"
        # Exit code 1 means that the archive lacks the file, and so ends the WAL. 255 aborts the recovery after failed downloads.
        command = (
            f"grep -qxF %f {SPOOL}/names || exit 1; for attempt in $(seq {FETCH_ATTEMPTS}); do "
            f"if mv {SPOOL}/%f %p 2>/dev/null || {fetch}; then {keep}; exit 0; fi; sleep 3; done; exit 255"
        )
        return command, newest

    def back_up(self, generation: int, login: Mapping[str, str]) -> None:
        """Take a base backup of the server that libpq's variables `login` name."""
        with self.loading_backup(generation, login) as back_up:
            back_up()

    @contextmanager
    def loading_backup(self, generation: int, login: Mapping[str, str]) -> Iterator[Callable[[], None]]:
        """Yield a function that does what `back_up` does. Barman loads meanwhile, so the block can first start the server."""
        # Each job is a process, and the size of an upload's parts follows from --max-archive-size. Both count against the
        # database's memory, so both are kept low. Snappy is used because Barman runs gzip only at its slowest level.
        options = ("--snappy", "--immediate-checkpoint", "--jobs=1", "--max-archive-size=20GB")

        def back_up() -> None:
            run()
            if of_generation := [backup for backup in self.backups() if backup.generation == generation]:
                taken = of_generation[-1]
                self.record(taken, taken.damage)

        with self._loading(self._barman("backup", generation, *options), login) as run:
            yield back_up

    def record(self, backup: BaseBackup, damage: str | None) -> None:
        """Write a base backup's contents.json, with the present sizes of its tars, and `damage` as in `BaseBackup.damage`."""
        folder = f"{backup.generation}/base/{backup.id}/"
        with self._client() as s3:
            sizes = {key.removeprefix(folder): size for key, size in s3.sizes(folder).items() if ".tar" in key}
            s3.write(folder + _MANIFEST, msgspec.json.encode(_Manifest(sizes, damage)))

    def abandon(self, generations: Container[int]) -> None:
        """Delete the base backups of these generations, which were never founded, so that no restore chooses them."""
        with self._client() as s3:
            for generation in self._generations(s3):
                if generation in generations:
                    self._delete(s3, f"{generation}/base/")

    def download(self, backup: BaseBackup, directory: Path) -> None:
        """Unpack a base backup into an empty directory."""
        self._run(self._barman("restore", backup.generation, backup.id, str(directory)))

    def backups(self, founded: float = math.inf) -> list[BaseBackup]:
        """Return the complete base backups of all generations up to `founded`, the oldest first."""
        return [backup for backup in self._catalog() if backup.end_ms and backup.generation <= founded]

    @contextmanager
    def contents(self) -> Iterator[Contents]:
        """Yield the objects of all generations, which can be read until the block ends."""
        with self._client() as s3:
            yield self._contents(s3, "")

    def segments(self, generation: int) -> list[str]:
        """Return the names of a generation's complete WAL segments, in order."""
        return list(filter(str.isalnum, self.wal_files(generation)))

    def prune(self, generation: int, since_ms: int) -> None:
        """Delete what no recovery to a time from `since_ms` on needs.

        That is whole generations, base backups that were never finished, and old ones together with their WAL. `generation` is
        the caller's own, and must not be taking a base backup meanwhile.
        """
        catalog = [backup for backup in self._catalog() if backup.generation <= generation]
        kept = needed_backups([backup for backup in catalog if backup.end_ms], since_ms)
        generations = {backup.generation for backup in kept}
        # Nothing is deleted until the caller's generation has a complete base backup.
        if generation not in generations:
            return
        with self._client() as s3:
            for unneeded in self._generations(s3):
                if unneeded < generation and unneeded not in generations:
                    self._delete(s3, f"{unneeded}/")
            for failed in catalog:
                # An unfinished backup has failed for good if a later one is complete.
                if not failed.end_ms and failed < kept[-1]:
                    self._delete(s3, f"{failed.generation}/base/{failed.id}/")
        for backup in catalog:
            if backup.end_ms and backup not in kept and backup.generation in generations:
                self._run(self._barman("backup-delete", backup.generation, f"--backup-id={backup.id}"))
                with self._client() as s3:
                    self._delete(s3, f"{backup.generation}/base/{backup.id}/")

    def last_generation(self) -> int:
        """Return the highest generation that has stored anything, or 0."""
        with self._client() as s3:
            return max(self._generations(s3), default=0)

    def wal_files(self, generation: int) -> list[str]:
        """Return the names of a generation's complete WAL segments and timeline histories."""
        with self._client() as s3:
            return list(wal_keys(s3.sizes(f"{generation}/wals/")))

    def is_recoverable(self, generation: int, lsn: int = 0) -> bool:
        """Return whether a generation has a whole base backup, and all WAL from there to at least `lsn`."""
        with self._client() as s3:
            return self._contents(s3, f"{generation}/").is_recoverable(lsn)

    def _contents(self, s3: ArchiveClient, prefix: str) -> Contents:
        return Contents(s3.sizes(prefix), s3.read, self._verified)

    def _catalog(self) -> list[BaseBackup]:
        """Return the base backups of all generations, including the unfinished ones, the oldest first."""
        with self._client() as s3:
            generations = sorted(self._generations(s3))
            return [backup for generation in generations for backup in self._contents(s3, f"{generation}/base/").backups()]

    def _generations(self, s3: ArchiveClient) -> list[int]:
        return [int(name) for name in s3.folders() if name.isdecimal()]

    def _delete(self, s3: ArchiveClient, prefix: str) -> None:
        for key in s3.sizes(prefix):  # backup.info sorts first, so an interrupted deletion leaves no backup that looks complete.
            s3.delete(key)

    def connect(self, attempts: int = ATTEMPTS) -> ArchiveClient:
        """Return a client of the bucket, which raises S3Error."""
        return ArchiveClient(self.bucket, self._variables, attempts)

    @contextmanager
    def _client(self) -> Iterator[ArchiveClient]:
        try:
            with closing(self.connect()) as client:
                yield client
        except S3Error as error:
            raise UnavailableError(f"the archive /{self.bucket} is not available: {error}") from None

    def _barman(self, verb: str, generation: int, *arguments: str) -> list[str]:
        options = (f"--endpoint-url={self._variables['AWS_ENDPOINT_URL']}", f"--read-timeout={READ_TIMEOUT_S}")
        return [f"barman-cloud-{verb}", *options, f"s3://{self.bucket}", str(generation), *arguments]

    def _run(self, command: Sequence[str]) -> None:
        with self._loading(command, {}) as run:
            run()

    @contextmanager
    def _loading(self, command: Sequence[str], login: Mapping[str, str]) -> Iterator[Callable[[], None]]:
        """Load a program of Barman, with libpq's variables `login`, and yield the function that runs it.

        That function raises DatabaseError with the cause from the program's output.
        """

        def run() -> None:
            barman.communicate(b"run")
            if barman.returncode:
                output.seek(0)
                raise DatabaseError(f"{command[0]} failed: {last_error(output.read()) or f'exit code {barman.returncode}'}")

        # Barman binds a socket below $TMPDIR, and a socket's path may have only 107 bytes, so $TMPDIR gets a short name. Barman
        # names backups by the local time, so its time zone is fixed.
        short = "/proc/self/cwd" if os.path.exists("/proc/self/cwd") else "/tmp"
        variables = {**self._variables, **login, "TMPDIR": short, "TZ": "UTC", "LOGGOS_BARMAN_WAITS": "1"}
        # The output goes to a file, because the workers of a killed Barman would keep a pipe open.
        with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryFile("w+", errors="replace") as output:
            Path(scratch, "sitecustomize.py").write_text(_BARMAN_SETUP)
            variables["PYTHONPATH"] = os.pathsep.join(filter(None, (scratch, variables.get("PYTHONPATH"))))
            barman = subprocess.Popen(command, env=variables, cwd=scratch, stdin=subprocess.PIPE, stdout=output, stderr=output)
            with barman:
                try:
                    yield run
                finally:
                    barman.kill()


def last_error(output: str) -> str:
    """Return the line of Barman's or PostgreSQL's output that best says why it failed, or ""."""
    # Prefer the last FATAL or PANIC with its DETAIL line, except for "the database system is starting up" and the like.
    fatal = re.findall(r"(?:FATAL|PANIC): +(?!the database system is)(.*(?:\n.*DETAIL: .*)?)", output)
    lines = fatal or re.findall(r"ERROR: +(.*)", output) or output.strip().splitlines() or [""]
    return re.sub(r"\n.*DETAIL: +", ": ", lines[-1])


def parse_backup(key: str, info: bytes) -> BaseBackup:
    """Return the base backup whose backup.info has this key and content. A truncated file means an unfinished backup."""
    generation, _, name, *_ = key.split("/")
    fields = dict(re.findall(r"(?m)^(\w+)=(.*)$", info.decode(errors="replace")))
    if fields.get("status") == "DONE":
        with suppress(KeyError, ValueError):
            end_ms = math.ceil(datetime.fromisoformat(fields["end_time"]).timestamp()) * 1000
            size = next(filter(str.isdecimal, (fields.get("cluster_size", ""), fields.get("size", ""))), 0)
            return BaseBackup(int(generation), name, end_ms, fields["begin_wal"], fields.get("end_wal", ""), int(size))
    return BaseBackup(int(generation), name)


def needed_backups(backups: Sequence[BaseBackup], since_ms: int) -> Sequence[BaseBackup]:
    """Return the base backups that a recovery to any time from `since_ms` on needs.

    They begin with the last one without a defect that had ended by then. If that one has damaged pages, the last sound one before
    it is kept too.
    """
    first = max((at for at, backup in enumerate(backups) if backup.end_ms <= since_ms and not backup.defect), default=0)
    sound = [backup for backup in backups[: first + 1] if backup.is_sound]
    return [*sound[-1:], *(backup for backup in backups[first:] if backup not in sound)]
