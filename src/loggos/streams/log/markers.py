"""Batches that brokers write themselves: the marker that ends a producer's transaction in a partition. Pure.

One record, whose key says how it ended (version i16, 1 for a commit i16), and whose value which one it was (version i16, number
i32; Apache Kafka has its coordinator's epoch there). Source: EndTransactionMarker of Apache Kafka 4.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from loggos.base.interfaces import Buffer
from loggos.streams.log.batch import (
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
    is_commit: bool
    number: int  # of the producer's transactions, modulo MARKER_NUMBERS


def marker_batch(producer: int, epoch: int, marker: Marker, now_ms: int) -> bytearray:
    """Without its place in the log."""
    record = _RECORD.pack(2 * (_RECORD.size - 1), 0, 0, 0, 2 * 4, 0, marker.is_commit, 2 * 6, 0, marker.number, 0)
    length = HEADER_BYTES + len(record) - LENGTH_AT - 4
    head = HEADER.pack(0, length, 0, MAGIC, 0, TRANSACTIONAL | CONTROL, 0, now_ms, now_ms, producer, epoch, -1, 1)
    batch = bytearray(head + record)
    write_crc(batch)
    return batch


def marker_of(records: Buffer, at: int) -> Marker | None:
    """What the control batch that begins there says; None: it ends no transaction. BadRecords: it cannot be read."""
    try:
        _, _, _, _, _, _, kind, _, _, number, _ = _RECORD.unpack_from(records, at + HEADER_BYTES)
    except struct.error:
        raise CorruptRecordsError("a marker that is cut off") from None
    return Marker(kind == 1, number) if kind in (0, 1) else None
