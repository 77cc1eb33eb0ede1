"""Record batches of format 2, written from Kafka's specification. No code is shared with the broker."""

from __future__ import annotations

import gzip
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import cramjam
import lz4.frame
from crc32c import crc32c

CODECS = ("uncompressed", "gzip", "snappy", "lz4", "zstd")
ZSTD = CODECS.index("zstd")
HEADER_BYTES = 61
LOG_APPEND_TIME, TRANSACTIONAL, CONTROL = 0x08, 0x10, 0x20  # attribute bits
ABORT_KEY, COMMIT_KEY = b"\0\0\0\0", b"\0\0\0\1"  # of a transaction marker
_PREFIX = struct.Struct(">qiibI")  # base offset, length, leader epoch, magic, checksum
_CHECKED = struct.Struct(">hiqqqhii")  # attributes, last offset delta, two timestamps, producer id and epoch, sequence, count
_XERIAL = b"\x82SNAPPY\0\0\0\0\1\0\0\0\1"  # the framing that Java's clients put around snappy blocks


class Record(NamedTuple):
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[bytes, bytes | None], ...] = ()


class Identity(NamedTuple):
    """The producer fields of a batch."""

    id: int = -1
    epoch: int = -1
    sequence: int = -1
    is_transactional: bool = False


@dataclass(frozen=True)
class Fetched:
    """A batch from a Fetch response. `records` maps offsets to records."""

    base: int
    last: int
    size: int
    attributes: int
    producer: Identity
    records: dict[int, Record]


def encode(records: Sequence[Record], producer: Identity, codec: int = 0, level: int = 1, flaw: str = "") -> bytes:
    """Encode one record batch. `flaw` names a deliberate violation of the specification."""
    first_ms = records[0].timestamp
    bodies = [_record(record, delta, first_ms) for delta, record in enumerate(records)]
    payload = _compress(_spoiled(bodies, flaw), codec, level)
    if flaw == "not compressed":
        payload = b"these bytes are no compressed stream"
    attributes = codec | TRANSACTIONAL * producer.is_transactional | CONTROL * (flaw == "control")
    newest_ms = max(record.timestamp for record in records)
    max_ms = {"no max timestamp": -1, "low max timestamp": first_ms}.get(flaw, newest_ms)
    count = len(records) + (flaw == "record missing")
    last_delta = count - 1 + (flaw == "offset range")
    checked = _CHECKED.pack(attributes, last_delta, first_ms, max_ms, *producer[:3], count) + payload
    checksum = crc32c(checked) ^ (flaw == "checksum")
    batch = _PREFIX.pack(7 if flaw == "base offset" else 0, len(checked) + 9, -1, 2, checksum) + checked
    return batch * 2 if flaw == "two batches" else batch


def _spoiled(bodies: list[bytes], flaw: str) -> bytes:
    if flaw == "record cut short":
        return b"".join(bodies)[:-2]
    if flaw == "record too many":
        return b"".join([*bodies, bodies[-1]])
    return b"".join(bodies)


def _record(record: Record, delta: int, first_ms: int) -> bytes:
    parts = [b"\0", _varint(record.timestamp - first_ms), _varint(delta), _sized(record.key), _sized(record.value)]
    parts.append(_varint(len(record.headers)))
    parts += [_sized(name) + _sized(value) for name, value in record.headers]
    return _sized(b"".join(parts))


def _sized(data: bytes | None) -> bytes:
    return _varint(-1) if data is None else _varint(len(data)) + data


def _varint(number: int) -> bytes:
    rest = (number << 1) ^ (number >> 63)
    out = bytearray()
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*out, rest])


def _compress(data: bytes, codec: int, level: int) -> bytes:
    """Compress the records of a batch. Snappy has no levels, so a level above 1 selects the framing of Java clients."""
    match CODECS[codec]:
        case "gzip":
            return gzip.compress(data, level, mtime=0)
        case "snappy":
            block = bytes(cramjam.snappy.compress_raw(data))
            return block if level == 1 else _XERIAL + len(block).to_bytes(4, "big") + block
        case "lz4":
            return bytes(lz4.frame.compress(data, compression_level=level, block_linked=False, store_size=False))
        case "zstd":
            return bytes(cramjam.zstd.compress(data, level))
    return data


def _decompress(data: bytes, codec: int) -> bytes:
    match CODECS[codec]:
        case "gzip":
            return gzip.decompress(data)
        case "snappy" if data.startswith(_XERIAL[:8]):
            source = _Source(data[len(_XERIAL) :])
            blocks = []
            while not source.is_done:
                blocks.append(bytes(cramjam.snappy.decompress_raw(source.take(int.from_bytes(source.take(4), "big")))))
            return b"".join(blocks)
        case "snappy":
            return bytes(cramjam.snappy.decompress_raw(data))
        case "lz4":
            return bytes(lz4.frame.decompress(data))
        case "zstd":
            return bytes(cramjam.zstd.decompress(data))
    return data


def decode(data: bytes) -> Iterator[Fetched]:
    """Yield the complete batches of a response, ignoring a partial one at its end. Raises ValueError for a corrupt batch."""
    at = 0
    while at + HEADER_BYTES <= len(data):
        base, length, _, magic, checksum = _PREFIX.unpack_from(data, at)
        end = at + 12 + length
        if end > len(data):
            return
        if magic != 2 or crc32c(data[at + _PREFIX.size : end]) != checksum:
            raise ValueError(f"the batch at offset {base} has a wrong magic byte or checksum")
        attributes, last_delta, first_ms, max_ms, *producer, count = _CHECKED.unpack_from(data, at + _PREFIX.size)
        source = _Source(_decompress(data[at + HEADER_BYTES : end], attributes & 7) if count else b"")
        records = {}
        for _ in range(count):
            delta, record = _read_record(_Source(source.take(source.varint())), first_ms)
            records[base + delta] = record._replace(timestamp=max_ms) if attributes & LOG_APPEND_TIME else record
        identity = Identity(*producer, is_transactional=bool(attributes & TRANSACTIONAL))
        yield Fetched(base, base + last_delta, end - at, attributes, identity, records)
        at = end


def _read_record(source: _Source, first_ms: int) -> tuple[int, Record]:
    source.take(1)
    timestamp = first_ms + source.varint()
    delta = source.varint()
    key = source.sized()
    value = source.sized()
    headers = tuple((source.sized() or b"", source.sized()) for _ in range(source.varint()))
    return delta, Record(timestamp, key, value, headers)


class _Source:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    @property
    def is_done(self) -> bool:
        return self._at == len(self._data)

    def take(self, size: int) -> bytes:
        if not 0 <= size <= len(self._data) - self._at:
            raise ValueError("a record reaches past the end of its batch")
        self._at += size
        return self._data[self._at - size : self._at]

    def varint(self) -> int:
        number = shift = 0
        while (byte := self.take(1)[0]) & 0x80:
            number |= (byte & 0x7F) << shift
            shift += 7
        number |= byte << shift
        return (number >> 1) ^ -(number & 1)

    def sized(self) -> bytes | None:
        size = self.varint()
        return None if size < 0 else self.take(size)
