"""An instance's volume: Redis's append-only file (AOF), and the record of its term and position."""

from __future__ import annotations

import logging
import os
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from loggos.fleet.redis.election import EMPTY, Position, Term
from loggos.fleet.redis.names import SNAPSHOT

logger = logging.getLogger("loggos.redis")

RECORD: Final = "position.json"
DUMP: Final = "dump.rdb"
_AOF: Final = "appendonly.aof"  # of Redis 6.2. Later versions move it into their folder, and all accept an RDB file as one
_RECORD_BYTES: Final = 512  # one sector, which is overwritten in place: atomically, and also on a full disk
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
    """Opening it makes its files fit for Redis to load. `program` is the server's path."""

    def __init__(self, folder: Path, program: str) -> None:
        self._folder = folder
        found = read_record(folder)
        self.record = found or Record(position=_UNRECORDED)
        self._file = os.open(folder / RECORD, os.O_WRONLY | os.O_CREAT, 0o600)
        if (folder / _AOF).exists() or any(folder.glob("appendonlydir/*.manifest")):
            self._repair(program)
        elif (folder / SNAPSHOT / DUMP).exists():
            self._begin_with(folder / SNAPSHOT / DUMP, (read_record(folder / SNAPSHOT) or Record(position=_UNRECORDED)).position)
        elif found is None and (folder / DUMP).exists():
            self._begin_with(folder / DUMP, _UNRECORDED)
        else:
            self.record = Record(self.record.term)
        self.write()
        self.sync()

    def write(self) -> None:
        """Store the record, without waiting for the disk."""
        os.pwrite(self._file, msgspec.json.encode(self.record).ljust(_RECORD_BYTES), 0)

    def sync(self) -> None:
        """Wait until the stored record is durable."""
        os.fsync(self._file)

    def _begin_with(self, dump: Path, position: Position) -> None:
        """Make a snapshot the AOF. With an AOF configured, Redis would ignore it, and start empty."""
        logger.info("the data comes from %s", dump)
        self.record = Record(self.record.term, position)
        self.write()
        self.sync()
        dump.rename(self._folder / _AOF)

    def _repair(self, program: str) -> None:
        """Cut off what a power cut has left of the last writes. Redis itself accepts only a file that is too short."""
        increments = self._folder.glob("appendonlydir/*.incr.aof")
        last = max(increments, key=lambda each: int(each.name.split(".")[-3]), default=self._folder / _AOF)
        check = program.removesuffix("server") + "check-aof"
        if not last.exists() or not subprocess.run([check, last], capture_output=True, check=False).returncode:
            return
        size = last.stat().st_size
        kept = shutil.copyfile(last, self._folder / "damaged.aof")
        subprocess.run([check, "--fix", last], input=b"y\n", capture_output=True, check=False)
        if cut := size - last.stat().st_size:
            logger.warning("the last %d bytes of %s were unreadable, and are cut off; %s has the whole file", cut, last, kept)
            if (position := self.record.position).epoch:
                self.record.position = Position(position.epoch, position.offset - cut)
