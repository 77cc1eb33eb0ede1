"""Record batches, format 2: the only form in which records travel and lie on disk. Their records stay as the producer wrote them.

    base offset i64, length i32 (of what follows), leader epoch i32, magic i8, crc u32 (CRC-32C of what follows), attributes i16,
    last offset delta i32, first and last time i64, producer id i64, producer epoch i16, first sequence i32, records i32, and
    those

The leader writes base offset and leader epoch, which no checksum covers. Pure. Source: DefaultRecordBatch of Apache Kafka.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from crc32c import crc32c

from loggos.base.interfaces import Buffer

HEADER: Final = struct.Struct(">qiibIhiqqqhii")
HEADER_BYTES: Final = HEADER.size
LENGTH_AT: Final = 8
PREFIX: Final = 12  # base offset and length
_CHECKED_AT: Final = 21  # where what the checksum covers begins
_BASE: Final = struct.Struct(">q")
_EPOCH: Final = struct.Struct(">i")
_EPOCH_AT: Final = 12
_CRC: Final = struct.Struct(">I")
MAGIC: Final = 2
LOG_TIME, TRANSACTIONAL, CONTROL = 0x08, 0x10, 0x20  # attributes
CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")


class CorruptRecordsError(Exception):
    """Bytes that are no batches of records, or damaged ones."""


class BatchHeader(NamedTuple):
    """The header of a batch."""

    base: int
    length: int
    epoch: int
    magic: int
    crc: int
    attributes: int
    last_delta: int
    first_ms: int
    last_ms: int
    producer: int  # -1: none
    producer_epoch: int
    sequence: int  # of the first record; -1: none
    records: int

    @property
    def size(self) -> int:
        """Of the whole batch, in bytes."""
        return self.length + PREFIX

    @property
    def end(self) -> int:
        """The offset after its last record."""
        return self.base + self.last_delta + 1

    @property
    def codec(self) -> int:
        return self.attributes & 7

    @property
    def has_log_time(self) -> bool:
        """Have all its records the time at which the log got it, `last_ms`?"""
        return bool(self.attributes & LOG_TIME)

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & TRANSACTIONAL)

    @property
    def is_control(self) -> bool:
        return bool(self.attributes & CONTROL)


def header(records: Buffer, at: int = 0) -> BatchHeader:
    """Of the batch that begins there. BadRecords: there is no whole one."""
    if len(records) - at < HEADER_BYTES:
        raise CorruptRecordsError(f"{len(records) - at} bytes are no batch of records")
    batch = BatchHeader(*HEADER.unpack_from(records, at))
    if batch.magic != MAGIC:
        raise CorruptRecordsError(f"records of format {batch.magic}; this broker takes format {MAGIC}")
    if batch.length < HEADER_BYTES - PREFIX or batch.last_delta < 0 or at + batch.size > len(records):
        raise CorruptRecordsError(f"a batch says that it has {batch.size} bytes; {len(records) - at} are there")
    return batch


def batches(records: Buffer) -> Iterator[tuple[int, BatchHeader]]:
    """Where each batch begins, and its header. BadRecords: bytes are left that are none."""
    at = 0
    while at < len(records):
        batch = header(records, at)
        yield at, batch
        at += batch.size


def check_crc(records: Buffer, at: int, batch: BatchHeader) -> None:
    """BadRecords: the batch is not as its producer wrote it."""
    if crc32c(memoryview(records)[at + _CHECKED_AT : at + batch.size]) != batch.crc:
        raise CorruptRecordsError(f"a batch of {batch.size} bytes fails its checksum")


def write_crc(batch: memoryview | bytearray) -> None:
    """Write the checksum of a batch that was made or changed here."""
    _CRC.pack_into(batch, _CHECKED_AT - _CRC.size, crc32c(memoryview(batch)[_CHECKED_AT:]))


def set_log_append_time(records: memoryview | bytearray, batch: BatchHeader, now_ms: int) -> BatchHeader:
    """Give all records of the one batch that is there this time, in place of their own."""
    HEADER.pack_into(records, 0, *batch._replace(attributes=batch.attributes | LOG_TIME, last_ms=now_ms))
    write_crc(records)
    return header(records)


def set_offset_and_epoch(records: memoryview | bytearray, at: int, base: int, epoch: int) -> None:
    """Give the batch that begins there its place in the log."""
    _BASE.pack_into(records, at, base)
    _EPOCH.pack_into(records, at + _EPOCH_AT, epoch)
