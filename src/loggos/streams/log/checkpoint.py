"""What this node remembers of its partitions' files, so that the next start need not read them: one small file for all.

    crc u32 of what follows, then MessagePack: format, clean?, and of each partition its name and what is remembered of it

Rules:
- What it says of a partition was true once, and of files that only grow it stays true. Before a cut, a deletion or a replacement
  the partition is struck out, on the disk: a start that finds it so reads its files from their beginning.
- After a clean stop it says all, and nothing else is read.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec
from crc32c import crc32c

from loggos.base.errors import OutOfSpaceError
from loggos.base.interfaces import Disk
from loggos.streams.log.aborted import Spilled
from loggos.streams.log.segment import CompactionPass, SegmentName, SegmentSummary, WriteTimes
from loggos.streams.replicas.rules import LeaderEpoch

FORMAT: Final = 1
SPILLED_FORMAT: Final = 2  # once a partition has `spilled`: release 0.1 then ignores the checkpoint, and reads all segments
_CRC_BYTES: Final = 4


class PartitionCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """`until`: the offset after the last batch that it covers. `producers`: as they were then. No `segments`: nothing but `start`
    is known. `written`: the write times of segments without timestamps; a release that lacks the field ignores it.
    `spilled`: the aborted transactions that are in a file of their own instead of `producers`. `sparse_end`: see
    PartitionLog."""

    start: int
    until: int
    epochs: tuple[LeaderEpoch, ...]
    segments: tuple[SegmentSummary, ...]
    producers: bytes
    compacted: tuple[CompactionPass, ...] = ()
    written: tuple[tuple[SegmentName, WriteTimes], ...] = ()
    spilled: Spilled | None = None
    sparse_end: int = 0


class _Content(msgspec.Struct, frozen=True, array_like=True):
    format: int
    is_clean: bool
    journal: int
    partitions: dict[str, bytes]


class CheckpointFile:
    """`await read()` first."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk, self._directory = disk, directory
        self._path = f"{directory}/checkpoint"
        self._partitions: dict[str, bytes] = {}
        self._writing = asyncio.Lock()
        self._format = FORMAT
        self.is_clean = False
        self.journal = 0  # so many blocks had been written to the journal

    def __contains__(self, name: str) -> bool:
        return name in self._partitions

    async def read(self) -> None:
        """What an earlier life remembered; nothing, if that is not whole."""
        try:
            file = await self._disk.open(self._path)
        except FileNotFoundError:
            return
        data = await file.read(0, await file.size())
        await file.close()
        if len(data) < _CRC_BYTES or int.from_bytes(data[:_CRC_BYTES], "big") != crc32c(data[_CRC_BYTES:]):
            return
        try:
            content = msgspec.msgpack.decode(memoryview(data)[_CRC_BYTES:], type=_Content)
        except msgspec.MsgspecError:  # of another format
            return
        if content.format in (FORMAT, SPILLED_FORMAT):
            self._format = content.format
            self.is_clean, self.journal, self._partitions = content.is_clean, content.journal, dict(content.partitions)

    def get(self, name: str) -> PartitionCheckpoint | None:
        found = self._partitions.get(name)
        return msgspec.msgpack.decode(found, type=PartitionCheckpoint) if found is not None else None

    def put(self, name: str, saved: PartitionCheckpoint) -> None:
        """Counts from the next `write` on."""
        if saved.spilled is not None:
            self._format = SPILLED_FORMAT
        self._partitions[name] = msgspec.msgpack.encode(saved)

    def drop(self, name: str) -> None:
        """Forget a partition whose files are removed. This counts from the next `write` on."""
        self._partitions.pop(name, None)

    def retain(self, names: Iterable[str]) -> None:
        """Only these are there."""
        self._partitions = {name: self._partitions[name] for name in names if name in self._partitions}

    async def invalidate(self, starts: Mapping[str, int]) -> None:
        """Nothing is remembered of these any more but where they start, on the disk too."""
        known = [name for name in starts if name in self._partitions]
        for name in known:
            self.put(name, PartitionCheckpoint(starts[name], 0, (), (), b""))
        if known:
            await self.write()

    async def write(self, *, is_clean: bool = False) -> None:
        """Put it in the place of the last one."""
        async with self._writing:
            disk, temporary = self._disk, f"{self._path}.new"
            body = msgspec.msgpack.encode(_Content(self._format, is_clean, self.journal, self._partitions))
            with suppress(FileNotFoundError):
                await disk.remove(temporary)
            file = await disk.open(temporary, create=True)
            try:
                await file.write(0, [crc32c(body).to_bytes(_CRC_BYTES, "big"), body])
                await file.sync()
            except OutOfSpaceError:
                await file.close()
                raise
            await file.close()
            await disk.rename(temporary, self._path)
            await disk.sync_dir(self._directory)
            self.is_clean = is_clean
