"""The proxy decodes field blocks exactly as hpack does, also damaged ones."""

import random

import pytest
from hpack import Decoder, Encoder, HPACKError
from hpack.table import HeaderTable

from loggos.proxy.http2.blocks import decode_block

BYTES_MAX = 1500


def random_block(dice, encoder):
    if dice.random() < 0.05:
        encoder.header_table_size = dice.choice([0, 100, 4096, 4096, 4096, 4097])
    names = [b":path", b"cookie", b"accept", b"www-authenticate", b"", b"x-%d" % dice.randrange(40), b"n" * 130]
    values = [b"", b"/", b"%d" % dice.randrange(5), b"1", dice.randbytes(dice.choice([3, 3, 3, 127, 600]))]
    fields = [(dice.choice(names), dice.choice(values), dice.random() < 0.1) for _ in range(dice.randrange(12))]
    block = bytearray(encoder.encode(fields, huffman=dice.random() < 0.5))
    if dice.random() < 0.1:
        at = dice.randint(0, len(block))
        block[at : dice.choice([at, at + 1, None])] = dice.choice([b"", b"\x80", b"\xff\x00", b"\x20", dice.randbytes(2)])
    return bytes(block)


def outcome(decode, *arguments):
    try:
        return [tuple(field) for field in decode(*arguments)]
    except HPACKError:
        return None


@pytest.mark.parametrize("connections", [2, pytest.param(500, marks=pytest.mark.slow)])
def test_blocks_decode_as_with_hpack(connections):
    for seed in range(connections):
        dice, encoder, decoder, table = random.Random(seed), Encoder(), Decoder(BYTES_MAX), HeaderTable()
        for _ in range(50):
            block = random_block(dice, encoder)
            expected = outcome(decoder.decode, block, True)
            assert outcome(decode_block, block, table, BYTES_MAX) == expected, seed
            if expected is None:
                break
            assert table.dynamic_entries == decoder.header_table.dynamic_entries, seed


def test_an_index_may_need_a_second_byte():
    encoder, table = Encoder(), HeaderTable()
    fields = [(b"a", b"%d" % number) for number in range(100)]
    for _ in range(2):
        assert decode_block(encoder.encode(fields), table, 1 << 16) == fields
