"""Decodes the compressed request headers (*field blocks*) of the reverse proxy's HTTP/2 clients (HPACK, RFC 7541), without I/O.

The tables and the Huffman code come from the library hpack. Its `Decoder` is not used, because its calls, objects and log records
for each field took a third of the CPU time of a browser's request. Nearly all of a browser's fields are a one-byte index into a
table, which needs only a lookup here.
"""

from __future__ import annotations

from typing import Final

from hpack import HPACKDecodingError
from hpack.hpack import decode_integer
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

Field = tuple[bytes, bytes]

_STATIC: Final = HeaderTable.STATIC_TABLE
_FIELD_OVERHEAD_BYTES: Final = 32  # Each field counts this much more towards the size limit (RFC 9113, section 6.5.2).
# The lowest first byte of each representation (section 6). Below these are the literals that are not added to the table.
_INDEXED: Final = 0x80
_ADDED_LITERAL: Final = 0x40
_SIZE_UPDATE: Final = 0x20
# How many bits of that first byte begin a number (section 5.1).
_INDEXED_BITS: Final = 7
_ADDED_LITERAL_BITS: Final = 6
_SIZE_UPDATE_BITS: Final = 5
_OTHER_LITERAL_BITS: Final = 4
_STRING_SIZE_BITS: Final = 7
_HUFFMAN: Final = 0x80  # This bit of a string's first byte is set if the string is Huffman-coded.
_FIRST_DYNAMIC: Final = _INDEXED + len(_STATIC) + 1  # the byte that refers to the dynamic table's first entry; indexes begin at 1
_LONG_INDEX: Final = 0xFF  # This byte begins an index that continues in the next byte.


def decode_block(block: bytes, table: HeaderTable, bytes_max: int) -> list[Field]:
    """Return a block's fields, and update its connection's `table`. Raises HPACKError, also if they exceed `bytes_max`."""
    fields: list[Field] = []
    dynamic = table.dynamic_entries
    at = 0
    end = len(block)
    try:
        while at < end:
            first = block[at]
            if _FIRST_DYNAMIC <= first < _LONG_INDEX:
                field = dynamic[first - _FIRST_DYNAMIC]
                at += 1
            elif _INDEXED < first < _FIRST_DYNAMIC:
                field = _STATIC[first - _INDEXED - 1]
                at += 1
            elif _SIZE_UPDATE <= first < _ADDED_LITERAL:
                size_bytes, at = _read_number(block, at, _SIZE_UPDATE_BITS)
                if fields or size_bytes > HeaderTable.DEFAULT_SIZE:
                    raise HPACKDecodingError("the table's size is too large, or is changed after a field")
                table.maxsize = size_bytes
                continue
            else:
                field, at = _read_field(block, at, table)
            fields.append(field)
            bytes_max -= len(field[0]) + len(field[1]) + _FIELD_OVERHEAD_BYTES
            if bytes_max < 0:
                raise HPACKDecodingError("the fields are too long")
    except IndexError:
        raise HPACKDecodingError("the block is incomplete, or refers to a field that is not in the table") from None
    return fields


def _read_field(block: bytes, at: int, table: HeaderTable) -> tuple[Field, int]:
    """Return the field at an offset, and the offset after it."""
    first = block[at]
    if first >= _INDEXED:
        index, at = _read_number(block, at, _INDEXED_BITS)
        return table.get_by_index(index), at
    is_added = first >= _ADDED_LITERAL
    index, at = _read_number(block, at, _ADDED_LITERAL_BITS if is_added else _OTHER_LITERAL_BITS)
    if index:  # The index gives the field's name. With 0, the name follows as a string.
        name, _ = table.get_by_index(index)
    else:
        name, at = _read_string(block, at)
    value, at = _read_string(block, at)
    if is_added:
        table.add(name, value)
    return (name, value), at


def _read_number(block: bytes, at: int, prefix_bits: int) -> tuple[int, int]:
    """Return the number that begins in the lowest `prefix_bits` at an offset, and the offset after it."""
    mask = (1 << prefix_bits) - 1
    if block[at] & mask < mask:
        return block[at] & mask, at + 1
    number, size_bytes = decode_integer(memoryview(block)[at:], prefix_bits)
    return number, at + size_bytes


def _read_string(block: bytes, at: int) -> tuple[bytes, int]:
    """Return the string at an offset, and the offset after it."""
    size_bytes, start = _read_number(block, at, _STRING_SIZE_BITS)
    text = block[start : start + size_bytes]
    if len(text) < size_bytes:
        raise HPACKDecodingError("the block is incomplete")
    if block[at] & _HUFFMAN:
        text = decode_huffman(text)
    return text, start + size_bytes
