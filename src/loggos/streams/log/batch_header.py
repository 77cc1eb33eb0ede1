"""Record batches of format 2, the only format on the wire and on disk. Records are stored as the producer wrote them.

    base offset i64, length i32 (of what follows), leader epoch i32, magic i8, crc u32 (CRC-32C of what follows), attributes i16,
    last offset delta i32, first and max timestamp i64, producer id i64, producer epoch i16, base sequence i32, record count i32,
    records

The leader sets the base offset and the leader epoch, which the checksum does not cover. Source: DefaultRecordBatch of Apache
Kafka.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

import msgspec
from crc32c import crc32c
from msgspec.structs import replace

from loggos.base.interfaces import Buffer

HEADER: Final = struct.Struct(">qiibIhiqqqhii")
HEADER_BYTES: Final = HEADER.size
LENGTH_AT: Final = 8
PREFIX: Final = 12  # base offset and length
_CHECKED_AT: Final = 21  # the checksum covers the bytes from here on
_BASE: Final = struct.Struct(">q")
_EPOCH: Final = struct.Struct(">i")
_EPOCH_AT: Final = 12
_CRC: Final = struct.Struct(">I")
MAGIC: Final = 2
LOG_TIME, TRANSACTIONAL, CONTROL = 0x08, 0x10, 0x20  # attributes
CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")


class CorruptRecordsError(Exception):
    """The bytes are not valid record batches."""


class BatchHeader(msgspec.Struct, frozen=True, gc=False):
    """The header of a record batch. `last_ms` is its max timestamp."""

    base: int
    length: int
    epoch: int
    magic: int
    crc: int
    attributes: int
    last_delta: int
    first_ms: int
    last_ms: int
    producer: int  # -1 if there is none
    producer_epoch: int
    sequence: int  # of the first record; -1 if there is none
    records: int

    def packed(self) -> bytes:
        """Encode the header. The checksum is not computed again."""
        return HEADER.pack(*msgspec.structs.astuple(self))

    @property
    def size(self) -> int:
        """The size of the whole batch in bytes."""
        return self.length + PREFIX

    @property
    def end(self) -> int:
        """The offset after the batch's last record."""
        return self.base + self.last_delta + 1

    @property
    def codec(self) -> int:
        """The compression codec, as an index into CODECS."""
        return self.attributes & 7

    @property
    def has_log_time(self) -> bool:
        """Whether all records have the log append time, `last_ms`, as their timestamp."""
        return bool(self.attributes & LOG_TIME)

    @property
    def is_transactional(self) -> bool:
        """Whether the batch belongs to a transaction."""
        return bool(self.attributes & TRANSACTIONAL)

    @property
    def is_control(self) -> bool:
        """Whether this is a control batch, such as a transaction marker."""
        return bool(self.attributes & CONTROL)


def header(records: Buffer, at: int = 0) -> BatchHeader:
    """Parse the header of the batch at position `at`. Raises CorruptRecordsError if there is no complete batch."""
    if len(records) - at < HEADER_BYTES:
        raise CorruptRecordsError(f"{len(records) - at} bytes are too few for a record batch")
    batch = BatchHeader(*HEADER.unpack_from(records, at))
    if batch.magic != MAGIC:
        raise CorruptRecordsError(f"the records have format {batch.magic}; this broker accepts only format {MAGIC}")
    if batch.length < HEADER_BYTES - PREFIX or batch.last_delta < 0 or at + PREFIX + batch.length > len(records):
        raise CorruptRecordsError(f"a batch declares {batch.size} bytes, and {len(records) - at} are available")
    return batch


def batches(records: Buffer) -> Iterator[tuple[int, BatchHeader]]:
    """Yield the position and header of each batch. Raises CorruptRecordsError if invalid bytes follow."""
    at = 0
    while at < len(records):
        batch = header(records, at)
        yield at, batch
        at += PREFIX + batch.length


def verified_batches(records: memoryview) -> list[tuple[memoryview, BatchHeader]]:
    """Return the bytes and header of each batch. Raises CorruptRecordsError if one is incomplete or fails its checksum."""
    found = []
    while records:
        batch = header(records)
        check_crc(records, 0, batch)
        size = PREFIX + batch.length
        found.append((records[:size], batch))
        records = records[size:]
    return found


def check_crc(records: Buffer, at: int, batch: BatchHeader) -> None:
    """Raise CorruptRecordsError if the batch fails its checksum."""
    if crc32c(memoryview(records)[at + _CHECKED_AT : at + PREFIX + batch.length]) != batch.crc:
        raise CorruptRecordsError(f"a batch of {batch.size} bytes fails its checksum")


def write_crc(batch: memoryview | bytearray) -> None:
    """Compute and store the checksum of a batch that the broker has created or changed."""
    _CRC.pack_into(batch, _CHECKED_AT - _CRC.size, crc32c(memoryview(batch)[_CHECKED_AT:]))


def set_log_append_time(records: memoryview | bytearray, batch: BatchHeader, now_ms: int) -> BatchHeader:
    """Give a single batch the log append time `now_ms` in place, and return its header."""
    records[:HEADER_BYTES] = replace(batch, attributes=batch.attributes | LOG_TIME, last_ms=now_ms).packed()
    write_crc(records)
    return header(records)


def set_offset_and_epoch(records: memoryview | bytearray, at: int, base: int, epoch: int) -> None:
    """Set the base offset and leader epoch of the batch at position `at`."""
    _BASE.pack_into(records, at, base)
    _EPOCH.pack_into(records, at + _EPOCH_AT, epoch)
