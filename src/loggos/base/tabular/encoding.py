"""Turns bytes into text. A file is UTF-8, unless a byte-order mark or the user names another encoding. Nothing is guessed."""

from __future__ import annotations

import codecs
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from loggos.base.errors import InputError

SAVE_AS_UTF8: Final = "save it as UTF-8"
# UTF-32 comes first, because its little-endian mark begins with that of UTF-16.
_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


class EncodingError(InputError):
    """Input is not text in its encoding. `cause` is the message without the input's name and the advice."""

    cause = ""


def encoding_of(head: bytes, named: str = "") -> tuple[str, int]:
    """Return the encoding of a file that begins with `head`, and the size of its byte-order mark, which overrides `named`.

    Raises InputError if `named` is no text encoding.
    """
    try:
        "a".encode(named or "utf-8")  # Unlike a lookup, this rejects codecs such as base64.
    except (LookupError, ValueError):
        raise InputError(f"there is no encoding {named!r}: give one that Python knows, such as cp1252") from None
    marked = ((encoding, len(mark)) for mark, encoding in _MARKS if head.startswith(mark))
    return next(marked, (codecs.lookup(named or "utf-8").name, 0))


def decode(
    blocks: Iterable[bytes], source: str, named: str = "", advice: str = SAVE_AS_UTF8, *, up_to_fault: bool = False
) -> Iterator[str]:
    """Yield the text of each block of a file. Raises EncodingError, which names `source`, the line and the byte.

    A zero byte is an error unless the user has named the encoding, since UTF-16 without a mark can be valid UTF-8.
    With `up_to_fault`, the text that precedes the fault in its block is yielded before the error.
    """
    blocks = iter(blocks)
    head = next(blocks, b"")
    encoding, mark_bytes = encoding_of(head, named)
    decoder = codecs.getincrementaldecoder(encoding)()
    line_feeds = 0
    carriage_returns = 0  # which end the lines of a file that has no line feed
    for block in chain([head[mark_bytes:]], blocks, [None]):
        fault = ""
        try:
            text = decoder.decode(block or b"", final=block is None)
        except UnicodeDecodeError as error:
            text = error.object[: error.start].decode(encoding, "replace")
            fault = f"the byte 0x{error.object[error.start]:02X}"
        except UnicodeError:  # from the codecs utf-16 and utf-32
            text = ""
            fault = "no byte-order mark"
        if not named and "\0" in text:
            text = text.partition("\0")[0]
            fault = "a zero byte, as in binary data or in UTF-16 without a byte-order mark"
        line_feeds += text.count("\n")
        if not line_feeds:
            carriage_returns += text.count("\r")
        if fault and up_to_fault:
            yield text
        if fault:
            line = 1 + (line_feeds or carriage_returns)
            cause = f"not text in {encoding.upper()} (line {line} has {fault})"
            failure = EncodingError(f"{source} is {cause}: {advice}")
            failure.cause = cause
            raise failure
        yield text
