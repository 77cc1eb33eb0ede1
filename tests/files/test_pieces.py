"""The format of a block."""

from hypothesis import given
from hypothesis import strategies as st

from loggos.files.store.block_format import count, encode, verify


def used(size):
    return memoryview(bytearray(b"?") * size)


@given(st.lists(st.binary(max_size=50), max_size=8), st.integers(0, 1 << 40), st.integers(0, 1000))
def test_pieces_give_back_their_bytes_however_those_came_and_only_in_their_place(chunks, block, first):
    whole = b"".join(chunks)
    stored, pieces = encode(block, 16, first, chunks, used), count(len(whole), 16)
    assert b"".join(verify(block, 16, first, pieces, stored)) == whole.ljust(12 * pieces, b"\0")
    assert not any(verify(block + 1, 16, first, pieces, stored) + verify(block, 16, first + 1, pieces, stored))


def test_any_bit_spoils_its_piece_and_no_other():
    stored = encode(7, 16, 0, [bytes(range(30))], used)
    for bit in range(8 * len(stored)):
        flipped = bytearray(stored)
        flipped[bit // 8] ^= 1 << bit % 8
        assert [each is None for each in verify(7, 16, 0, 3, flipped)] == [piece == bit // 128 for piece in range(3)]
    assert verify(7, 16, 0, 3, stored[:-1])[2] is None


def test_the_first_piece_of_block_zero_has_the_plain_crc32c():
    assert encode(0, 13, 0, [b"123456789"], used) == b"123456789" + bytes.fromhex("e3069283")
