"""A database's archive: a bucket with one Barman server for each generation (generations.py). This runs in the task.

    GENERATION/base/ID/     a base backup; backup.info says DONE only once the WAL that it needs is archived
    GENERATION/wals/

Barman is licensed under the GPL, so it is run and never imported.
"""

from __future__ import annotations

import gzip
import math
import os
import re
import shlex
import subprocess
import tempfile
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

from loggos.fleet.postgres.programs import DatabaseError

ARCHIVE_TIMEOUT_S: Final = 60  # the longest that a commit waits for its WAL segment to be closed
READ_TIMEOUT_S: Final = 30
FETCH_ATTEMPTS: Final = 10  # for one WAL segment, 3 s apart: enough for a node's restart
FETCH_AHEAD: Final = 16
SPOOL: Final = "barman-spool"  # in the data directory; any user could fill the default one
_WAL_FILE: Final = re.compile(r"/([0-9A-F]{24}|[0-9A-F]{8}\.history)\.gz$")
_FORK: Final = re.compile(rb"(?m)^(\d+)\t([0-9A-F]+)/([0-9A-F]+)")  # in a history: an ancestor, and the LSN at which it ends
SEGMENT_BYTES: Final = 16 << 20
_SEGMENT_HEADER_BYTES: Final = 40
_SEGMENTS_PER_LOG: Final = 256


class BaseBackup(NamedTuple):
    """A base backup. `end_ms` is 0 unless it is complete."""

    generation: int
    id: str
    end_ms: int = 0
    first_segment: str = ""


class Archive:
    """The archive in `bucket`. `variables` have the S3 endpoint and key, and Barman on their PATH. Raises DatabaseError."""

    def __init__(self, bucket: str, variables: Mapping[str, str] = os.environ) -> None:
        self.bucket = bucket
        self._variables = variables

    def settings(self, generation: int) -> dict[str, str]:
        """Return the settings with which PostgreSQL archives its WAL."""
        upload = shlex.join(self._barman("wal-archive", generation, "%p", "--gzip", "--compression-level=1"))
        return {
            # With "on", a promoted standby would skip the segments that its primary had completed but not yet archived.
            "archive_mode": "always",
            "archive_timeout": f"{ARCHIVE_TIMEOUT_S}s",
            # No recovery reads the skipped files. PostgreSQL itself retries, and waits for that when it shuts down.
            "archive_command": f"case %f in *.backup|*.partial) ;; *) AWS_MAX_ATTEMPTS=1 {upload};; esac",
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
        fetch = shlex.join(self._barman("wal-restore", generation, "%f", "%p", *options))
        keep = f"case %f in *.history|'{newest}') cp %p {SPOOL}/%f;; esac"  # these are asked for several times
        command = (
            f"grep -qxF %f {SPOOL}/names || exit 1; for attempt in $(seq {FETCH_ATTEMPTS}); do "
            f"if mv {SPOOL}/%f %p 2>/dev/null || {fetch}; then {keep}; exit 0; fi; sleep 3; done; exit 255"
        )
        return command, newest

    def back_up(self, generation: int, login: Mapping[str, str]) -> None:
        """Take a base backup of the server that libpq's variables `login` name."""
        # Each job is a process, and a part's size follows from the archive's. Both count against the database's memory.
        # Barman's gzip for base backups is fixed at its slowest level.
        options = ("--snappy", "--immediate-checkpoint", "--jobs=1", "--max-archive-size=20GB")
        self._run(self._barman("backup", generation, *options), login)

    def download(self, backup: BaseBackup, directory: Path) -> None:
        """Unpack a base backup into an empty directory."""
        self._run(self._barman("restore", backup.generation, backup.id, str(directory)), {})

    def backups(self) -> list[BaseBackup]:
        """Return the complete base backups of all generations, the oldest first."""
        return [backup for backup in self._catalog() if backup.end_ms]

    def segments(self, generation: int) -> list[str]:
        """Return the names of a generation's complete WAL segments, in order."""
        return list(filter(str.isalnum, self.wal_files(generation)))

    def prune(self, generation: int, since_ms: int) -> None:
        """Delete what no recovery to a time from `since_ms` on needs. `generation` is the caller's, which takes no backup."""
        catalog = self._catalog()
        kept = needed_backups([backup for backup in catalog if backup.end_ms], since_ms)
        generations = {backup.generation for backup in kept}
        if generation not in generations:
            return
        with self._client() as s3:
            for unneeded in self._generations(s3):
                if unneeded < generation and unneeded not in generations:
                    self._delete(s3, f"{unneeded}/")
            for failed in catalog:
                if not failed.end_ms and failed < kept[-1]:
                    self._delete(s3, f"{failed.generation}/base/{failed.id}/")
        for backup in catalog:
            if backup.end_ms and backup not in kept and backup.generation in generations:
                self._run(self._barman("backup-delete", backup.generation, f"--backup-id={backup.id}"), {})

    def last_generation(self) -> int:
        """Return the highest generation that has stored anything, or 0."""
        with self._client() as s3:
            return max(self._generations(s3), default=0)

    def wal_files(self, generation: int) -> list[str]:
        """Return the names of a generation's complete WAL segments and timeline histories."""
        with self._client() as s3:
            return list(_wal_files(self._keys(s3, f"{generation}/wals/")))

    def is_recoverable(self, generation: int) -> bool:
        """Return whether a generation's newest base backup leads to its newest WAL."""
        with self._client() as s3:
            return is_recoverable(self._keys(s3, f"{generation}/"), lambda key: self._read(s3, key))

    def _read(self, s3: Any, key: str) -> bytes:
        return bytes(s3.get_object(Bucket=self.bucket, Key=key)["Body"].read())

    def _catalog(self) -> list[BaseBackup]:
        with self._client() as s3:
            keys = [key for each in self._generations(s3) for key in self._keys(s3, f"{each}/base/") if key.endswith(".info")]
            return sorted(_parse_backup(key, self._read(s3, key)) for key in keys)

    def _generations(self, s3: Any) -> list[int]:
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Delimiter="/")
        names = [each["Prefix"][:-1] for page in pages for each in page.get("CommonPrefixes", ())]
        return [int(name) for name in names if name.isdecimal()]

    def _keys(self, s3: Any, prefix: str) -> list[str]:
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Prefix=prefix)
        return [each["Key"] for page in pages for each in page.get("Contents", ())]

    def _delete(self, s3: Any, prefix: str) -> None:
        for key in self._keys(s3, prefix):  # backup.info sorts before the data that it promises
            s3.delete_object(Bucket=self.bucket, Key=key)

    @contextmanager
    def _client(self) -> Iterator[Any]:
        from botocore.exceptions import BotoCoreError, ClientError
        from botocore.session import Session

        try:
            client = Session().create_client(
                "s3",
                endpoint_url=self._variables["AWS_ENDPOINT_URL"],
                aws_access_key_id=self._variables["AWS_ACCESS_KEY_ID"],
                aws_secret_access_key=self._variables["AWS_SECRET_ACCESS_KEY"],
                verify=self._variables.get("AWS_CA_BUNDLE"),
            )
            with closing(client):
                yield client
        except (BotoCoreError, ClientError) as error:
            raise DatabaseError(f"the archive /{self.bucket} is not available: {error}") from None

    def _barman(self, verb: str, generation: int, *arguments: str) -> list[str]:
        options = (f"--endpoint-url={self._variables['AWS_ENDPOINT_URL']}", f"--read-timeout={READ_TIMEOUT_S}")
        return [f"barman-cloud-{verb}", *options, f"s3://{self.bucket}", str(generation), *arguments]

    def _run(self, command: Sequence[str], login: Mapping[str, str]) -> None:
        # Barman binds a socket below $TMPDIR, whose path may have 107 bytes. It names backups by the local time.
        short = "/proc/self/cwd" if os.path.exists("/proc/self/cwd") else "/tmp"
        variables = {**self._variables, **login, "TMPDIR": short, "TZ": "UTC"}
        # A pipe would stay open in the workers of a Barman that was killed.
        with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryFile("w+", errors="replace") as output:
            if code := subprocess.call(command, env=variables, cwd=scratch, stdout=output, stderr=output):
                output.seek(0)
                raise DatabaseError(f"{command[0]} failed: {last_error(output.read()) or f'exit code {code}'}")


def last_error(output: str) -> str:
    """Return the line of Barman's or PostgreSQL's output that best says why it failed, or ""."""
    fatal = re.findall(r"(?:FATAL|PANIC): +(?!the database system is)(.*(?:\n.*DETAIL: .*)?)", output)
    lines = fatal or re.findall(r"ERROR: +(.*)", output) or output.strip().splitlines() or [""]
    return re.sub(r"\n.*DETAIL: +", ": ", lines[-1])


def _parse_backup(key: str, info: bytes) -> BaseBackup:
    generation, _, name, *_ = key.split("/")
    fields = dict(re.findall(r"(?m)^(\w+)=(.*)$", info.decode(errors="replace")))
    if fields.get("status") != "DONE":
        return BaseBackup(int(generation), name)
    end_ms = math.ceil(datetime.fromisoformat(fields["end_time"]).timestamp()) * 1000
    return BaseBackup(int(generation), name, end_ms, fields["begin_wal"])


def _wal_files(keys: Collection[str]) -> dict[str, str]:
    """Return the keys of the segments and histories among `keys`, by PostgreSQL's names."""
    return {found[1]: key for key in keys if (found := _WAL_FILE.search(key))}


def is_recoverable(keys: Collection[str], read: Callable[[str], bytes]) -> bool:
    """Return whether the objects of one generation have a complete base backup, and all WAL from there to their newest."""
    backups = (_parse_backup(key, read(key)) for key in sorted(keys, reverse=True) if key.endswith(".info"))
    newest = next((backup for backup in backups if backup.end_ms), None)
    files = _wal_files(keys)
    try:
        return newest is not None and not has_gap(files, newest.first_segment, lambda name: gzip.decompress(read(files[name])))
    except (EOFError, gzip.BadGzipFile, zlib.error):
        return False


def reaches(keys: Collection[str], lsn: int) -> bool:
    """Return whether the newest segment among a generation's objects has the last record before `lsn`, or is a later one.

    A clean shutdown archives everything but its own checkpoint, which is the first record of the next segment.
    """
    newest = max(filter(str.isalnum, _wal_files(keys)), default="")
    return bool(newest) and lsn <= (_position(newest) + 1) * SEGMENT_BYTES + _SEGMENT_HEADER_BYTES


def needed_backups(backups: Sequence[BaseBackup], since_ms: int) -> Sequence[BaseBackup]:
    """Return the backups from the last one that had ended by `since_ms` on."""
    return backups[max((at for at, backup in enumerate(backups) if backup.end_ms <= since_ms), default=0) :]


def _position(segment: str) -> int:
    return int(segment[8:16], 16) * _SEGMENTS_PER_LOG + int(segment[16:], 16)


def has_gap(files: Collection[str], first: str, read: Callable[[str], bytes]) -> bool:
    """Return whether a replay from the segment `first` would miss the newest one. `read` returns a history file's text."""
    segments = set(filter(str.isalnum, files))
    newest = max([first, *segments])
    timeline = int(first[:8], 16)
    histories = [f"{each + 1:08X}.history" for each in range(timeline, int(newest[:8], 16))]
    # After a crash, Patroni clears the queue of files to archive. PostgreSQL queues the segments again, but no history.
    if any(name not in files for name in histories):
        return True
    # The segment of a fork belongs to the later timeline. A deposed primary may archive its own, and further ones.
    forks = _FORK.findall(read(histories[-1])) if histories else ()
    ends = {int(parent): int(log, 16) * _SEGMENTS_PER_LOG + int(offset, 16) // SEGMENT_BYTES for parent, log, offset in forks}
    ends[int(newest[:8], 16)] = _position(newest) + 1
    if ends.get(timeline, 0) <= _position(first):
        return True
    archived = {(int(name[:8], 16), _position(name)) for name in segments}
    positions = range(_position(first), _position(newest) + 1)
    return any((min(each for each, end in ends.items() if at < end), at) not in archived for at in positions)
