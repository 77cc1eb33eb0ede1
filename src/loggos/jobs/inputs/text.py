"""Reads text files in chunks of whole lines, with any compression, encoding and line ends.

As in Hadoop, a line belongs to the byte range in which it begins. A file is splittable only if it need not be decompressed or
transcoded from its start.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from io import BytesIO
from typing import IO, cast

from loggos.base.errors import InputError
from loggos.base.tabular.encoding import encoding_of
from loggos.base.tabular.streams import decoded, decompressed, has_cr_line_ends, split_lines
from loggos.jobs.directories import resolve_url
from loggos.jobs.limits import BLOCK_BYTES, HEAD_BYTES, RECORD_BYTES_MAX
from loggos.jobs.records import FetchedRange, InputRange


def is_splittable(head: bytes, encoding: str) -> bool:
    """Return whether a reader can start in the middle of a file that begins with `head`. `encoding` is the user's, or ""."""
    return encoding_of(head, encoding)[0] == "utf-8" and not has_cr_line_ends(head)


def open_file(input_range: InputRange) -> IO[bytes]:
    """Open the whole file of a range."""
    if isinstance(input_range, FetchedRange):
        return BytesIO(input_range.content)
    return cast("IO[bytes]", resolve_url(input_range.url)[0].open(input_range.path, "rb"))


@contextmanager
def open_decompressed(input_range: InputRange) -> Iterator[tuple[IO[bytes], bytes]]:
    """Open an input file, decompressing it if necessary, as a context manager.

    It yields the file object and the first decompressed bytes, which have already been read from it.
    """
    with open_file(input_range) as file, decompressed(file, input_range.path, HEAD_BYTES) as opened:
        yield opened


def _whole(file: IO[bytes], head: bytes) -> Iterator[bytes]:
    yield head
    while block := file.read(BLOCK_BYTES):
        yield block


def _read_range(file: IO[bytes], input_range: InputRange, bom_bytes: int) -> Iterator[bytes]:
    """Yield the bytes of the lines that begin in a byte range of a file. The last line may extend beyond the range's end."""
    at = max(input_range.start - 1, bom_bytes)
    is_skipping_first_line = input_range.start > 0
    file.seek(at)
    while block := file.read(min(BLOCK_BYTES, max(input_range.end - at, 0) + HEAD_BYTES)):
        last = block.find(b"\n", max(input_range.end - 1 - at, 0))
        at += len(block)
        block = block if last < 0 else block[: last + 1]
        if is_skipping_first_line:
            _, end, block = block.partition(b"\n")
            is_skipping_first_line = not end
        yield block
        if last >= 0 or (is_skipping_first_line and at >= input_range.end):
            return


def _utf8_blocks(file: IO[bytes], head: bytes, input_range: InputRange, named: str) -> Iterator[bytes]:
    """Yield a range in UTF-8. A file that should be UTF-8 already is not decoded, and its records are checked when parsed."""
    encoding, bom_bytes = encoding_of(head, named)
    if encoding != "utf-8":
        return (text.encode() for text in decoded(_whole(file, head), input_range.path, named))
    if input_range.end - input_range.start == input_range.size:
        return _whole(file, head[bom_bytes:])
    return _read_range(file, input_range, bom_bytes)


def _too_long(input_range: InputRange) -> InputError:
    return InputError(f"{input_range.path} has a line of more than {RECORD_BYTES_MAX >> 20} MiB: is its --format right?")


def exact_lines(input_range: InputRange, encoding: str) -> Iterator[str]:
    """Yield the lines of a whole file with their original line ends, because a line end inside a quoted CSV field is data."""
    with open_decompressed(input_range) as (file, head):
        yield from split_lines(decoded(_whole(file, head), input_range.path, encoding), input_range.path, RECORD_BYTES_MAX)


def lines(input_range: InputRange, encoding: str, *, is_text: bool = True) -> Iterator[bytes]:
    """Yield the input in chunks of whole UTF-8 lines, each ending in a line feed.

    With `is_text`, a file that has a zero byte in its head raises InputError.
    """
    with open_decompressed(input_range) as (file, head):
        if is_text and b"\0" in head:
            next(decoded([head], input_range.path, encoding))  # raises, unless a mark or the user names the encoding
        has_cr = has_cr_line_ends(head)
        rest = bytearray()
        for block in _utf8_blocks(file, head, input_range, encoding):
            block = block.replace(b"\r", b"\n") if has_cr else block
            if end := block.rfind(b"\n") + 1:
                whole = b"".join((rest, memoryview(block)[:end]))
                rest = bytearray(block[end:])
                yield whole.replace(b"\r\n", b"\n") if b"\r" in whole else whole
            else:
                rest += block
                if len(rest) > RECORD_BYTES_MAX:
                    raise _too_long(input_range)
        if rest:
            yield bytes(rest).removesuffix(b"\r") + b"\n"


def fixed_size_records(input_range: InputRange, size: int) -> Iterator[bytes]:
    """Yield the input in chunks of whole records of `size` bytes each. Raises InputError if the file ends inside a record."""
    with open_decompressed(input_range) as (file, head):
        start = input_range.start + -input_range.start % size
        end = input_range.end + -input_range.end % size
        blocks = _whole(file, head)
        rest = b""
        if input_range.end - input_range.start < input_range.size:
            file.seek(start)
            blocks = (file.read(min(BLOCK_BYTES, end - at)) for at in range(start, end, BLOCK_BYTES))
        for block in blocks:
            block = rest + block
            whole = len(block) - len(block) % size
            rest = block[whole:]
            if whole:
                yield block[:whole]
        if rest:
            raise InputError(
                f"{input_range.path} ends with {len(rest)} bytes of a record of {size}: check the size, and the file"
            )
