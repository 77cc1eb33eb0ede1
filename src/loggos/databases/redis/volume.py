"""An instance's volume: Redis's append-only file (AOF), and the record of its term and position.

The *term* names the primary that the instance last knew, and the *position* says how recent the volume's data is. After all
replicas have restarted, the one with the highest position becomes the primary (election.py). So a position must never claim more
than the AOF holds.
"""

from __future__ import annotations

import logging
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from loggos.databases.redis.election import EMPTY, Position, Term
from loggos.fleet.managed.redis.names import SNAPSHOT

logger = logging.getLogger("loggos.redis")

RECORD: Final = "position.json"
DUMP: Final = "dump.rdb"
_AOF: Final = "appendonly.aof"  # of Redis 6.2. Later versions move it into their folder, and all accept an RDB file as one
_RECORD_BYTES: Final = 512  # one sector, which is overwritten in place: atomically, and also on a full disk
_AOF_FOLDER: Final = "appendonlydir"
_CHECKSUM_BYTES: Final = 8  # at the end of an RDB file. They may be zeros
_CHUNK_BYTES: Final = 1 << 20
_UNRECORDED: Final = Position(0, 1)  # of data from elsewhere


class Record(msgspec.Struct):
    """What an instance remembers."""

    term: Term = Term()
    position: Position = EMPTY
    witnessed_ms: int = 0  # the revision under which it was last a primary or a standby


def read_record(folder: Path) -> Record | None:
    """Return the record in a volume or a snapshot, if it has one."""
    with suppress(FileNotFoundError, msgspec.DecodeError):
        return msgspec.json.decode((folder / RECORD).read_bytes(), type=Record)
    return None


class Volume:
    """Opening it makes its files fit for Redis to load, if that is possible without losing data."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.is_damaged = False
        self.is_synced = False  # no record was written since the last `sync` began
        self._written = b""
        self.record = read_record(folder) or Record(position=_UNRECORDED)
        self._file = os.open(folder / RECORD, os.O_WRONLY | os.O_CREAT, 0o600)
        for abandoned in (*folder.glob("temp-*.rdb"), *folder.glob("temp-*.aof")):  # by a Redis that was killed
            abandoned.unlink()
        if (folder / _AOF).exists() or any(folder.glob(f"{_AOF_FOLDER}/*.manifest")):
            self._cut_zeros()
        elif self.record.witnessed_ms:
            logger.error("%s has lost its append-only file, or the manifest that lists its parts", folder)
            self.is_damaged = True
        elif (folder / SNAPSHOT / DUMP).exists():
            snapshot = read_record(folder / SNAPSHOT) or Record(position=_UNRECORDED)
            self._begin_with(folder / SNAPSHOT / DUMP, snapshot.position)
        elif self.record.position == _UNRECORDED and (folder / DUMP).exists():
            self._begin_with(folder / DUMP, _UNRECORDED)
        else:
            self.record = Record(self.record.term)
        self.write()
        self.sync()

    def write(self) -> None:
        """Store the record, without waiting for the disk."""
        data = msgspec.json.encode(self.record)
        if data != self._written:
            os.pwrite(self._file, data.ljust(_RECORD_BYTES), 0)
            self._written = data
            self.is_synced = False

    def sync(self) -> None:
        """Wait until the stored record is durable."""
        self.is_synced = True
        os.fsync(self._file)

    def clear(self) -> None:
        """Delete the AOF, and record that the volume is empty."""
        self.record = Record(self.record.term)
        self.write()
        self.sync()
        (self._folder / _AOF).unlink(missing_ok=True)
        with suppress(FileNotFoundError):
            shutil.rmtree(self._folder / _AOF_FOLDER)
        self.is_damaged = False

    def _begin_with(self, dump: Path, position: Position) -> None:
        """Make a snapshot the AOF. With an AOF configured, Redis would ignore it, and start empty."""
        logger.info("the data comes from %s", dump)
        self.record = Record(self.record.term, position)
        self.write()
        self.sync()
        dump.rename(self._folder / _AOF)

    def _cut_zeros(self) -> None:
        """Cut off the zeros that a power cut leaves in place of the last writes. Redis itself cuts off an unfinished command."""
        increments = self._folder.glob(f"{_AOF_FOLDER}/*.incr.aof")
        last = max(increments, key=_increment_number, default=self._folder / _AOF)
        if not last.exists():
            return
        size = last.stat().st_size
        cut = _final_zeros(last)
        harmless_zeros = _CHECKSUM_BYTES if last.name == _AOF else 0
        if cut > harmless_zeros:
            logger.warning("the last %d bytes of %s are zeros, as after a power cut, and are cut off", cut, last)
            os.truncate(last, size - cut)
            position = self.record.position
            if position.epoch:
                self.record.position = Position(position.epoch, position.offset - cut)


def _increment_number(path: Path) -> int:
    """Return the number in a name such as appendonly.aof.7.incr.aof."""
    return int(path.name.split(".")[-3])


def _final_zeros(path: Path) -> int:
    """Return how many bytes at the end of a file are zeros."""
    with path.open("rb") as file:
        size = file.seek(0, os.SEEK_END)
        for start in reversed(range(0, size, _CHUNK_BYTES)):
            if data := os.pread(file.fileno(), _CHUNK_BYTES, start).rstrip(b"\0"):
                return size - start - len(data)
    return size
