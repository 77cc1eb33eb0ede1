"""Turns a partition of a backup into batches that a producer may send: committed records only, with consecutive offsets."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from loggos.backups.partial_restore.source import BackupReader
from loggos.backups.repository.manifest import BatchPiece, PartitionEntry
from loggos.streams.log.batch_header import BatchHeader, batches, check_crc
from loggos.streams.log.compression import has_codecs
from loggos.streams.log.markers import marker_of
from loggos.streams.log.record_codec import BatchBuilder, records_of
from loggos.streams.topics.settings import TopicSettings

MERGED_BYTES: Final = 512 << 10  # small batches are merged up to this size, because each request waits for a disk sync
LARGE_BYTES: Final = 64 << 10  # a batch of this size is not decoded unless it must be


class _AbortedRanges:
    """The offsets at which each producer's aborted transactions begin and end, in turn. An undecided one has no end."""

    def __init__(self, backup: BackupReader, pieces: Iterable[BatchPiece], committing: Collection[int]) -> None:
        self._bounds: dict[int, array[int]] = defaultdict(lambda: array("q"))
        begun: dict[int, int] = {}
        for data in map(backup.read, pieces):
            for at, batch in batches(data):
                if batch.is_transactional and not batch.is_control:
                    begun.setdefault(batch.producer, batch.base)
                elif batch.is_control and batch.records and batch.producer in begun:
                    marker = marker_of(data, at)
                    if not marker:
                        continue
                    first = begun.pop(batch.producer)
                    if not marker.is_commit:
                        self._bounds[batch.producer].extend((first, batch.base))
        for producer in begun.keys() - set(committing):
            self._bounds[producer].append(begun[producer])

    def __contains__(self, batch: BatchHeader) -> bool:
        return bisect_right(self._bounds.get(batch.producer, ()), batch.base) % 2 == 1


def committed_batches(
    backup: BackupReader, partition: PartitionEntry, committing: Collection[int]
) -> Iterator[tuple[BatchHeader, memoryview]]:
    """Yield the batches with committed records. `committing` are the producers whose commit marker was not yet written."""
    aborted = None
    for position, piece in enumerate(partition.pieces):
        data = memoryview(backup.read(piece))
        for at, batch in batches(data):
            if batch.is_control or not batch.records or batch.end <= partition.start:
                continue
            if batch.is_transactional:
                # A transaction may be too large for memory, so its outcome is found by reading ahead.
                aborted = aborted or _AbortedRanges(backup, partition.pieces[position:], committing)
                if batch in aborted:
                    continue
            check_crc(data, at, batch)
            yield batch, data[at : at + batch.size]
        backup.advance(piece.size)


def repack(found: Iterable[tuple[BatchHeader, memoryview]], start: int, settings: TopicSettings) -> Iterator[bytearray]:
    """Yield batches with the records from offset `start` on, without gaps, and with each timestamp in its record."""
    size_max = min(MERGED_BYTES, settings.max_message_bytes, settings.max_decompressed_message_bytes)
    decoded_max = max(settings.max_decompressed_message_bytes, TopicSettings().max_decompressed_message_bytes)
    merged = BatchBuilder(0)
    for batch, data in found:
        is_whole = batch.records == batch.last_delta + 1 and batch.base >= start and not batch.has_log_time
        is_kept = is_whole and (batch.size >= LARGE_BYTES or (batch.codec and not has_codecs()))
        if is_kept or batch.codec != merged.codec:
            if merged.count:
                yield merged.build()
            merged = BatchBuilder(batch.codec)
        if is_kept:
            yield bytearray(data)
            continue
        for record in records_of(data, batch, decoded_max):
            if merged.count and merged.size_with(record) > size_max:
                yield merged.build()
                merged = BatchBuilder(batch.codec)
            if batch.base + record.offset >= start:
                merged.add(record, batch.last_ms if batch.has_log_time else batch.first_ms + record.time)
    if merged.count:
        yield merged.build()
