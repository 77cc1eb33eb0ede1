"""Reads text files in chunks of whole lines, with any compression, encoding and line ends.

As in Hadoop, a line belongs to the byte range in which it begins. A file is splittable only if it need not be decompressed or
transcoded from its start.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, NamedTuple

from loggos.base.errors import InputError
from loggos.jobs.directories import resolve_url
from loggos.jobs.limits import BLOCK_BYTES, HEAD_BYTES, RECORD_BYTES_MAX
from loggos.jobs.records import InputRange
from loggos.lib.tabular.encoding import encoding_of, has_cr_line_ends
from loggos.lib.tabular.streams import decompressed, recoded, split_lines


class TextLayout(NamedTuple):
    """A text file's encoding and line ends, as detected from its first bytes.

    `encoding` is "" unless the file must be transcoded to UTF-8. `bom_bytes` is the size of its byte-order mark.
    """

    encoding: str
    bom_bytes: int
    has_cr_line_ends: bool
    is_binary: bool

    @property
    def is_splittable(self) -> bool:
        """Whether a reader can start in the middle of the file."""
        return not self.encoding and not self.has_cr_line_ends


def layout_of(head: bytes, configured: str) -> TextLayout:
    """Detect a text file's encoding and line ends from its first bytes.

    `configured` is the encoding that the user named, or "".
    """
    encoding, bom_bytes = encoding_of(head, configured)
    return TextLayout("" if encoding == "utf-8" else encoding, bom_bytes, has_cr_line_ends(head, encoding), not encoding)


@contextmanager
def open_decompressed(input_range: InputRange) -> Iterator[tuple[IO[bytes], bytes]]:
    """Open an input file, decompressing it if necessary, as a context manager.

    It yields the file object and the first decompressed bytes, which have already been read from it.
    """
    with (
        resolve_url(input_range.url)[0].open(input_range.path, "rb") as file,
        decompressed(file, input_range.path, HEAD_BYTES) as opened,
    ):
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


def _utf8_blocks(
    file: IO[bytes], head: bytes, input_range: InputRange, layout: TextLayout, *, is_text: bool = True
) -> Iterator[bytes]:
    if layout.is_binary and is_text:
        advice = "name its --format (parquet, records:SIZE, bytes) or its --encoding, or leave it out"
        raise InputError(f"{input_range.path} is not text: {advice}")
    blocks = (
        _whole(file, head[layout.bom_bytes :])
        if input_range.end - input_range.start == input_range.size
        else _read_range(file, input_range, layout.bom_bytes)
    )
    return recoded(blocks, layout.encoding, input_range.path) if layout.encoding else blocks


def _too_long(input_range: InputRange) -> InputError:
    return InputError(f"{input_range.path} has a line of more than {RECORD_BYTES_MAX >> 20} MiB: is its --format right?")


def exact_lines(input_range: InputRange, encoding: str) -> Iterator[str]:
    """Yield the lines of a whole file with their original line ends, because a line end inside a quoted CSV field is data."""
    with open_decompressed(input_range) as (file, head):
        blocks = _utf8_blocks(file, head, input_range, layout_of(head, encoding))
        yield from split_lines(blocks, input_range.path, RECORD_BYTES_MAX)


def lines(input_range: InputRange, encoding: str, *, is_text: bool = True) -> Iterator[bytes]:
    """Yield the input in chunks of whole UTF-8 lines, each ending in a line feed.

    With `is_text`, a binary file raises InputError.
    """
    with open_decompressed(input_range) as (file, head):
        layout = layout_of(head, encoding)
        rest = b""
        for block in _utf8_blocks(file, head, input_range, layout, is_text=is_text):
            block = block.replace(b"\r", b"\n") if layout.has_cr_line_ends else block
            if end := block.rfind(b"\n") + 1:
                whole = b"".join((rest, memoryview(block)[:end]))
                rest = block[end:]
                yield whole.replace(b"\r\n", b"\n") if b"\r" in whole else whole
            else:
                rest += block
                if len(rest) > RECORD_BYTES_MAX:
                    raise _too_long(input_range)
        if rest:
            yield rest.removesuffix(b"\r") + b"\n"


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
