"""Reads text files in chunks of whole lines, with any compression, encoding and line ends.

As in Hadoop, a line belongs to the byte range in which it begins. A file is splittable only if it need not be decompressed or
transcoded from its start.
"""

from __future__ import annotations

import codecs
import io
import lzma
import re
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import IO, Final, NamedTuple

from fsspec.compression import compr

from loggos.base.errors import InputError
from loggos.jobs.directories import resolve_url
from loggos.jobs.limits import BLOCK_BYTES, HEAD_BYTES, RECORD_BYTES_MAX
from loggos.jobs.records import InputRange
from loggos.lib.tabular.encoding import encoding_of, has_cr_line_ends

_COMPRESSED: Final = re.compile(
    rb"(?P<gzip>\x1f\x8b\x08[\x00-\x1f])|(?P<bz2>BZh[1-9](?:1AY&SY|\x17rE8P))|(?P<xz>\xfd7zXZ\x00)|(?P<zip>PK\x03\x04)"
    rb"|(?P<zstd>\x28\xb5\x2f\xfd)|(?P<lz4>\x04\x22\x4d\x18)"
)


def compression_of(head: bytes) -> str:
    """Return the compression of a file that begins with these bytes, or "" if it has none."""
    match = _COMPRESSED.match(head)
    return match.lastgroup or "" if match else ""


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
    with ExitStack() as stack:
        file = stack.enter_context(resolve_url(input_range.url)[0].open(input_range.path, "rb"))
        compression = compression_of(head := file.read(HEAD_BYTES))
        try:
            if compression:
                file.seek(0)
                file = stack.enter_context(_decompress(file, compression, input_range.path))
                head = file.read(HEAD_BYTES)
            yield file, head
        except (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile) as error:
            raise InputError(
                f"{input_range.path} is a {compression} file that is damaged or cut off ({error}): get it again"
            ) from None


def _decompress(file: IO[bytes], compression: str, path: str) -> IO[bytes]:
    if compression == "zip":
        archive = zipfile.ZipFile(file)
        names = [name for name in archive.namelist() if not name.endswith("/") and not name.startswith("__MACOSX")]
        if len(names) != 1:
            raise InputError(f"{path} is a zip archive or workbook of {len(names)} files: unpack it, or save it as CSV")
        return archive.open(names[0])
    if compression not in compr:
        package = {"zstd": "backports.zstd"}.get(compression, compression)
        raise InputError(f"{path} is compressed by {compression}: pip install {package}, or unpack it")
    unpacked: IO[bytes] = compr[compression](file, mode="rb")
    return unpacked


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


def _recoded(blocks: Iterator[bytes], encoding: str, path: str) -> Iterator[bytes]:
    try:
        for text in codecs.iterdecode(blocks, encoding):
            yield text.encode()
    except UnicodeError as error:
        raise InputError(f"{path} is not in {encoding} ({error}): name its encoding with --encoding") from None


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
    return _recoded(blocks, layout.encoding, input_range.path) if layout.encoding else blocks


def _too_long(input_range: InputRange) -> InputError:
    return InputError(f"{input_range.path} has a line of more than {RECORD_BYTES_MAX >> 20} MiB: is its --format right?")


def exact_lines(input_range: InputRange, encoding: str) -> Iterator[str]:
    """Yield the lines of a whole file with their original line ends, because a line end inside a quoted CSV field is data."""
    with open_decompressed(input_range) as (file, head):
        rest = ""
        try:
            for text in codecs.iterdecode(_utf8_blocks(file, head, input_range, layout_of(head, encoding)), "utf-8"):
                # The last line is held back: it may be incomplete, or end between a carriage return and a line feed.
                *complete, rest = io.StringIO(rest + text, newline="").readlines()
                yield from complete
                if len(rest) > RECORD_BYTES_MAX:
                    raise _too_long(input_range)
        except UnicodeDecodeError:
            raise InputError(f"{input_range.path} is not UTF-8: name its encoding, as with --encoding cp1252") from None
        if rest:
            yield rest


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
            elif len(rest := rest + block) > RECORD_BYTES_MAX:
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
