"""The project's encoding detector: how a text file is stored, judged by its first bytes.

A byte-order mark decides first, then an encoding that the user named. UTF-16 without a mark is recognised by its zero bytes.
Everything else is assumed to be UTF-8; the caller decides what to do with bytes that turn out not to be.
"""

from __future__ import annotations

import codecs
from typing import Final

# UTF-32 comes first, because its little-endian mark begins with that of UTF-16.
_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_SAMPLE_BYTES: Final = 4096
_PARQUET: Final = b"PAR1\x15"  # a Parquet file of text columns has too few zero bytes to be recognised by them


def encoding_of(begin: bytes, named: str = "") -> tuple[str, int]:
    """Return the text encoding of a file that begins with these bytes ("" if it is binary) and the size of its byte-order mark.

    `named` is the encoding that the user specified, which applies unless there is a byte-order mark.
    """
    for mark, encoding in _MARKS:
        if begin.startswith(mark):
            return encoding, len(mark)
    if begin.startswith(_PARQUET):
        return "", 0
    if named:
        return codecs.lookup(named).name, 0
    sample = begin[:_SAMPLE_BYTES]
    for encoding, high, low in (("utf-16-le", sample[1::2], sample[::2]), ("utf-16-be", sample[::2], sample[1::2])):
        if len(sample) >= 4 and high.count(0) > 0.9 * len(high) and low.count(0) < 0.1 * len(low):
            return encoding, 0
    is_binary = sample.count(0) > len(sample) // 100 + 1
    return ("" if is_binary else "utf-8"), 0


def has_cr_line_ends(begin: bytes, encoding: str) -> bool:
    """Return whether lines end with a lone carriage return, as on the classic Mac OS."""
    text = begin.decode(encoding, "ignore") if encoding.startswith(("utf-16-", "utf-32-")) else begin.decode("latin-1")
    return "\r" in text and "\n" not in text
