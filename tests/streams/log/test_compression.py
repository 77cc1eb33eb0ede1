"""What a broker packs can be read by every client."""

from __future__ import annotations

import random

import pytest
from kafka.codec import gzip_decode, lz4_decode, snappy_decode, zstd_decode

from loggos.streams.log.batch_header import CorruptRecordsError
from loggos.streams.log.compression import compress, decompress

DECODED = (gzip_decode, snappy_decode, lz4_decode, zstd_decode)
BODIES = (b"", b"x", b"one of many records " * 20_000, random.Random(7).randbytes(200_000))
INDEPENDENT = 0x20  # in the fifth byte of a frame


@pytest.mark.parametrize("body", BODIES, ids=["nothing", "little", "much", "noise"])
@pytest.mark.parametrize("codec", [1, 2, 3, 4])
def test_others_unpack_what_was_packed_here(codec: int, body: bytes) -> None:
    packed = compress(body, codec)
    assert DECODED[codec - 1](packed) == body
    assert bytes(decompress(memoryview(packed), codec, len(body) + 1)) == body
    assert len(packed) < len(body) + 200


def test_blocks_of_lz4_stand_alone_for_javas_clients_refuse_others() -> None:
    assert compress(b"abc" * 100_000, 3)[4] & INDEPENDENT


def test_decompression_beyond_the_size_limit_is_rejected() -> None:
    for codec in (1, 2, 3, 4):
        with pytest.raises(CorruptRecordsError):
            decompress(memoryview(compress(bytes(10_000), codec)), codec, 9_000)
