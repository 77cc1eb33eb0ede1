"""Encodes and decodes transaction markers, the control batches that end a producer's transaction in a partition.

A marker has one record. Its key is a version (i16) and the outcome (i16, 1 for commit). Its value is a version (i16) and the
transaction's number (i32), where Apache Kafka stores the coordinator epoch. Source: EndTransactionMarker of Apache Kafka 4.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from loggos.base.interfaces import Buffer
from loggos.streams.log.batch_header import (
    CONTROL,
    HEADER,
    HEADER_BYTES,
    LENGTH_AT,
    MAGIC,
    TRANSACTIONAL,
    CorruptRecordsError,
    write_crc,
)

_RECORD: Final = struct.Struct(">bbbbbhhbhib")  # length, attributes, time, offset, key with length, value with length, headers
MARKER_NUMBERS: Final = 1 << 31


class Marker(NamedTuple):
    """The contents of a transaction marker: commit or abort, and the transaction's number among those of its transactional id."""

    is_commit: bool
    number: int  # counts the producer's transactions, modulo MARKER_NUMBERS


def marker_batch(producer: int, epoch: int, marker: Marker, now_ms: int) -> bytearray:
    """Return a control batch with this transaction marker. Its base offset and leader epoch are not set yet."""
    record = _RECORD.pack(2 * (_RECORD.size - 1), 0, 0, 0, 2 * 4, 0, marker.is_commit, 2 * 6, 0, marker.number, 0)
    length = HEADER_BYTES + len(record) - LENGTH_AT - 4
    head = HEADER.pack(0, length, 0, MAGIC, 0, TRANSACTIONAL | CONTROL, 0, now_ms, now_ms, producer, epoch, -1, 1)
    batch = bytearray(head + record)
    write_crc(batch)
    return batch


def marker_of(records: Buffer, at: int) -> Marker | None:
    """Return the marker in the control batch at position `at`, or None for another kind of control batch.

    Raises CorruptRecordsError if the batch is truncated.
    """
    try:
        _, _, _, _, _, _, kind, _, _, number, _ = _RECORD.unpack_from(records, at + HEADER_BYTES)
    except struct.error:
        raise CorruptRecordsError("a transaction marker is truncated") from None
    return Marker(kind == 1, number) if kind in (0, 1) else None
