"""The checkpoint: one small file that summarises all partitions, so that a restart need not read their segments.

    crc u32 of what follows, then MessagePack: format, clean flag, journal block count, and each partition's name and summary

- A partition's summary stays true while its files only grow. Before a truncation or a removal it is invalidated on disk, and a
  restart then reads that partition's files from the beginning.
- After a clean shutdown the checkpoint is complete, and no segment is read.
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
from loggos.streams.replicas.watermark_and_truncation import LeaderEpoch

FORMAT: Final = 1
SPILLED_FORMAT: Final = 2  # once a partition has `spilled`: release 0.1 then ignores the checkpoint, and reads all segments
_CRC_BYTES: Final = 4


class PartitionCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """The saved state of one partition's log, from which a restart continues without reading the segments that it covers.

    - `start` is the log start offset. If `segments` is empty, no other field is valid.
    - `until` is the offset after the last batch that is covered, and `producers` is the encoded producer state at that offset.
    - `written` has the write times of segments whose records have no timestamps. A release that lacks the field ignores it.
    - `spilled` describes the older aborted transactions, which are in a file of their own instead of in `producers`.
    - `sparse_end` is the offset up to which compaction on any replica may have left gaps in the log.
    """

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
    """The file that saves the state of all partitions of a node for a quick restart. Call `await read()` before anything else."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self._path = f"{directory}/checkpoint"
        self._partitions: dict[str, bytes] = {}
        self._writing = asyncio.Lock()
        self._format = FORMAT
        self.is_clean = False
        self.journal = 0  # how many blocks had been written to the journal

    def __contains__(self, name: str) -> bool:
        return name in self._partitions

    async def read(self) -> None:
        """Load the checkpoint file. A missing or damaged one counts as empty."""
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
        except msgspec.MsgspecError:  # it has another format
            return
        if content.format in (FORMAT, SPILLED_FORMAT):
            self._format = content.format
            self.is_clean = content.is_clean
            self.journal = content.journal
            self._partitions = dict(content.partitions)

    def get(self, name: str) -> PartitionCheckpoint | None:
        """Return a partition's checkpoint, or None."""
        found = self._partitions.get(name)
        return msgspec.msgpack.decode(found, type=PartitionCheckpoint) if found is not None else None

    def put(self, name: str, saved: PartitionCheckpoint) -> None:
        """Set a partition's checkpoint. It becomes durable with the next `write`."""
        if saved.spilled is not None:
            self._format = SPILLED_FORMAT
        self._partitions[name] = msgspec.msgpack.encode(saved)

    def drop(self, name: str) -> None:
        """Remove the recovery checkpoint of the deleted partition `name`. The removal becomes durable with the next `write`."""
        self._partitions.pop(name, None)

    def retain(self, names: Iterable[str]) -> None:
        """Drop the checkpoints of all partitions that are not in `names`."""
        self._partitions = {name: self._partitions[name] for name in names if name in self._partitions}

    async def invalidate(self, starts: Mapping[str, int]) -> None:
        """Durably discard the recovery checkpoints of some partitions, so that a restart reads their segment files in full.

        `starts` maps the name of each such partition to its log start offset, which is all that stays saved for it.
        """
        known = [name for name in starts if name in self._partitions]
        for name in known:
            self.put(name, PartitionCheckpoint(starts[name], 0, (), (), b""))
        if known:
            await self.write()

    async def write(self, *, is_clean: bool = False) -> None:
        """Replace the checkpoint file atomically.

        `is_clean` marks a clean shutdown. Raises OutOfSpaceError if the disk is full.
        """
        async with self._writing:
            disk = self._disk
            temporary = f"{self._path}.new"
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
