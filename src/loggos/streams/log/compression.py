"""Compresses and decompresses the records of a batch, in the formats that all Kafka clients read."""

from __future__ import annotations

import zlib
from functools import cache
from typing import Any, Final

from loggos.base.extras import are_installed, install_advice
from loggos.base.interfaces import Buffer
from loggos.streams.log.batch_header import CODECS, CorruptRecordsError

XERIAL_MAGIC: Final = b"\x82SNAPPY\x00"  # Java's Snappy framing: two i32 versions follow, then blocks with an i32 length
XERIAL_HEADER_BYTES: Final = 16
_LZ4_HEAD: Final = b"\x04\x22\x4d\x18\x60\x40\x82"  # a frame of independent blocks; Java's clients reject others
_LZ4_BLOCK_BYTES: Final = 64 << 10
_LZ4_PLAIN: Final = 1 << 31  # this bit in a block's size marks it as uncompressed
_ZSTD_LEVEL: Final = 3
_LZ4_FLAGS_AT: Final = 4
_LZ4_INDEPENDENT_BLOCKS: Final = 0x20
_MAGIC: Final = {"gzip": b"\x1f\x8b", "lz4": _LZ4_HEAD[:_LZ4_FLAGS_AT], "zstd": b"\x28\xb5\x2f\xfd"}  # raw Snappy has none


class DecompressedTooLarge(CorruptRecordsError):
    """A batch decompresses to more bytes than the caller allows."""


def check_magic(body: memoryview, codec: int) -> None:
    """Raise CorruptRecordsError unless the data starts as its codec's format does. This needs no compression library."""
    magic = _MAGIC.get(CODECS[codec], b"")
    if body[: len(magic)] != magic:
        raise CorruptRecordsError(f"the batch is marked as {CODECS[codec]}, but its records are not in that format")


def has_linked_blocks(body: memoryview, codec: int) -> bool:
    """Return whether this is an LZ4 frame whose blocks depend on each other, which Java's consumer cannot decode."""
    return CODECS[codec] == "lz4" and len(body) > _LZ4_FLAGS_AT and not body[_LZ4_FLAGS_AT] & _LZ4_INDEPENDENT_BLOCKS


@cache
def has_codecs() -> bool:
    """Return whether the compression library, cramjam, is installed.

    It is a dependency, but belonged to the extra `streams` up to 0.23.0. A checkout that was updated without pip may lack it.
    """
    return are_installed("cramjam")


def missing_codecs(what: str) -> str:
    """Return the message that `what` needs the compression library. Its command works with the metadata of any release."""
    return f"{what} needs the library cramjam. {install_advice('loggos[streams]')}"


def _codecs() -> Any:
    try:
        import cramjam
    except ImportError:
        raise CorruptRecordsError(missing_codecs("decoding compressed records")) from None
    return cramjam


def decompress(body: memoryview, codec: int, size_max: int) -> Buffer:
    """Decompress a batch's records.

    Raises DecompressedTooLarge beyond `size_max` bytes, and CorruptRecordsError if the data is damaged or the library is missing.
    """
    if CODECS[codec] == "gzip" and not has_codecs():  # so that every broker can look up a time in a topic of logs
        return _gunzip(body, size_max)
    cramjam = _codecs()
    try:
        name = CODECS[codec]
        if name != "snappy":
            found: Buffer = getattr(cramjam, name).decompress(body, max_output_size=size_max)
            return found
        if bytes(body[: len(XERIAL_MAGIC)]) != XERIAL_MAGIC:
            return bytes(cramjam.snappy.decompress_raw(body, max_output_size=size_max))
        blocks = []
        at = XERIAL_HEADER_BYTES
        left = size_max
        while at < len(body):
            end = at + 4 + int.from_bytes(body[at : at + 4], "big")
            blocks.append(bytes(cramjam.snappy.decompress_raw(body[at + 4 : end], max_output_size=left)))
            at = end
            left = left - len(blocks[-1])
        return b"".join(blocks)
    except cramjam.OutputLimitExceededError:
        raise DecompressedTooLarge(f"a batch decompresses to more than {size_max} bytes") from None
    except (cramjam.DecompressionError, IndexError) as error:
        raise CorruptRecordsError(f"a batch cannot be decompressed: {error}") from None


def _gunzip(body: memoryview, size_max: int) -> bytes:
    stream = zlib.decompressobj(16 + zlib.MAX_WBITS)
    try:
        found = stream.decompress(body, size_max + 1)
    except zlib.error as error:
        raise CorruptRecordsError(f"a batch cannot be decompressed: {error}") from None
    if len(found) > size_max:
        raise DecompressedTooLarge(f"a batch decompresses to more than {size_max} bytes")
    if not stream.eof or stream.unused_data:
        raise CorruptRecordsError("a batch cannot be decompressed: it is not one whole gzip member")
    return found


def compress(body: Buffer, codec: int, level: int | None = None) -> bytes:
    """Compress a batch's records. `level` applies to gzip and zstd; None is the codec's default."""
    cramjam = _codecs()
    name = CODECS[codec]
    if name == "lz4":
        return _lz4(cramjam, memoryview(body))
    if name == "snappy":
        return bytes(cramjam.snappy.compress_raw(body))
    if name == "zstd":
        return bytes(cramjam.zstd.compress(body, level=_ZSTD_LEVEL if level is None else level))
    return bytes(cramjam.gzip.compress(body, level=level))


def _lz4(cramjam: Any, body: memoryview) -> bytes:
    pieces: list[Buffer] = [_LZ4_HEAD]
    for start in range(0, len(body), _LZ4_BLOCK_BYTES):
        plain = body[start : start + _LZ4_BLOCK_BYTES]
        packed = bytes(cramjam.lz4.compress_block(plain, store_size=False))
        is_smaller = len(packed) < len(plain)
        size = len(packed) if is_smaller else len(plain) | _LZ4_PLAIN
        pieces += [size.to_bytes(4, "little"), packed if is_smaller else plain]
    return b"".join([*pieces, bytes(4)])
