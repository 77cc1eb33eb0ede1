"""Finds the records of one key in a partition's files, and rewrites segments without them.

Unlike compaction, this changes nothing else, and keeps every batch, if necessary without records. Producer state and transactions
thus stay as they are, so neither an open transaction nor min.compaction.lag.ms holds it back. A *bare* tombstone has no headers.
It holds nothing but the key, and is left to compaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple

from loggos.base.interfaces import Buffer
from loggos.base.limits import COMPACTED_RECORDS, STREAMS_READ_BYTES
from loggos.streams.log.batch_header import BatchHeader, batches
from loggos.streams.log.compaction import Compaction, rewritten_batch
from loggos.streams.log.file_cache import FileCache
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.record_codec import BatchRecord, has_headers, records_of
from loggos.streams.log.segment import Segment
from loggos.streams.log.segment_manager import SegmentManager
from loggos.streams.log.writer import PartitionWriter


class KeySearch(NamedTuple):
    """The result of searching a partition's log for the records of one key, apart from tombstones without headers.

    `segments` have such a record before the search's end offset, or will once the write-ahead journal is flushed to them.
    `has_later` means that there is one at or after that offset.
    """

    segments: list[Segment]
    has_later: bool


def _holds_data(record: BatchRecord, key: bytes) -> bool:
    return record.key == key and (not record.is_tombstone or has_headers(record))


def _may_hold(data: Buffer, at: int, batch: BatchHeader, key: bytes) -> bool:
    """Return False if the batch has no record of the key, as far as that is known without decoding it."""
    return not batch.is_control and (batch.codec != 0 or key in bytes(memoryview(data)[at : at + batch.size]))


async def search(log: PartitionLog, key: bytes, end: int) -> KeySearch:
    """Search all stored batches for the key, also aborted ones and those below the log start offset.

    Raises CorruptRecordsError if a batch cannot be decoded, and FileNotFoundError if a segment is deleted meanwhile.
    """
    found: dict[Segment, None] = {}
    has_later = False
    seen = 0
    async for segment, data in _stored(log):
        for at, batch in batches(data):
            size_max = log.settings.max_decompressed_message_bytes
            for record in records_of(data, batch, size_max, at) if _may_hold(data, at, batch, key) else ():
                if _holds_data(record, key):
                    if batch.base + record.offset < end and segment is not None:
                        found[segment] = None
                    else:
                        has_later = True
                seen += 1
                if seen % COMPACTED_RECORDS == 0:
                    await asyncio.sleep(0)
    return KeySearch(list(found), has_later)


async def _stored(log: PartitionLog) -> AsyncIterator[tuple[Segment | None, Buffer]]:
    """Yield all record batches of a partition's log, from disk and then from memory, as (segment, buffer) pairs.

    The segment is the one that holds or will hold the batches. It is None for those that the disk writer has not taken yet.
    """
    segments = list(log.segments)
    filed = log.filed
    unfiled = [(segments[-1] if each.end <= log.submitted else None, each.records) for each in log.recent if each.base >= filed]
    for segment in segments:
        offset = segment.base
        while True:
            found = await log.reader.read(segment, offset, STREAMS_READ_BYTES, filed)
            if not found.chunks:
                break
            yield segment, found.chunks[0]
            offset = found.end
    for each in unfiled:
        yield each


class KeyRemoval(Compaction):
    """A job that erases one record key from a partition, by rewriting closed segments without its records before offset `end`.

    Tombstones without headers stay, because they hold nothing but the key.
    """

    def __init__(
        self, files: FileCache, segments: SegmentManager, writer: PartitionWriter, log: PartitionLog, key: bytes, end: int
    ) -> None:
        super().__init__(files, segments, writer, log, 0)
        self._key = key
        self._end = end

    async def run(self, segments: Sequence[Segment]) -> None:
        """Rewrite each of `segments` without the records of the key that is being erased.

        Raises CorruptRecordsError, OutOfSpaceError, or FileNotFoundError if the log changes meanwhile or a running backup forbids
        removing records.
        """
        for segment in segments:
            if segment not in self._ends:
                raise FileNotFoundError(segment.path)
            await self._replace([segment])

    async def _write(self, run: Sequence[Segment], compacted: Segment, written: str) -> None:
        await super()._write(run, compacted, written)
        self._is_changed = True  # the file may differ only by the truncated bytes at its end

    async def _filter_batch(self, data: Buffer, at: int, batch: BatchHeader, *, is_boundary: bool) -> Buffer:
        whole = memoryview(data)[at : at + batch.size]
        if batch.base >= self._end or not _may_hold(data, at, batch, self._key):
            return whole
        kept = [record async for record in self._records(data, at, batch) if not self._is_erased(batch, record)]
        return whole if len(kept) == batch.records else rewritten_batch(batch, kept)

    def _is_erased(self, batch: BatchHeader, record: BatchRecord) -> bool:
        return batch.base + record.offset < self._end and _holds_data(record, self._key)
