"""Decompresses and decodes an open file as it is read. Jobs and SQL read their text files through this."""

from __future__ import annotations

import io
import lzma
import re
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import IO, Final

from loggos.base.errors import InputError
from loggos.base.extras import install_advice
from loggos.base.tabular.encoding import decode

NAME_THE_ENCODING: Final = "save it as UTF-8, check its --format, or name its encoding, as with --encoding cp1252"
_COMPRESSED: Final = re.compile(
    rb"(?P<gzip>\x1f\x8b\x08[\x00-\x1f])|(?P<bz2>BZh[1-9](?:1AY&SY|\x17rE8P))|(?P<xz>\xfd7zXZ\x00)|(?P<zip>PK\x03\x04)"
    rb"|(?P<zstd>\x28\xb5\x2f\xfd)|(?P<lz4>\x04\x22\x4d\x18)"
)


def compression_of(head: bytes) -> str:
    """Return the compression of a file that begins with these bytes, or "" if it has none."""
    match = _COMPRESSED.match(head)
    return match.lastgroup or "" if match else ""


@contextmanager
def decompressed(file: IO[bytes], path: str, head_bytes: int) -> Iterator[tuple[IO[bytes], bytes]]:
    """Provide a file's decompressed content, and its first `head_bytes`, which have already been read. Raises InputError."""
    with ExitStack() as stack:
        head = file.read(head_bytes)
        compression = compression_of(head)
        try:
            if compression:
                file.seek(0)
                file = stack.enter_context(_decompress(file, compression, path))
                head = file.read(head_bytes)
            yield file, head
        except (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile) as error:
            raise InputError(f"{path} is a {compression} file that is damaged or cut off ({error}): get it again") from None


def _decompress(file: IO[bytes], compression: str, path: str) -> IO[bytes]:
    from fsspec.compression import compr  # Importing fsspec takes as long as reading a small file.

    if compression == "zip":
        archive = zipfile.ZipFile(file)
        names = [name for name in archive.namelist() if not name.endswith("/") and not name.startswith("__MACOSX")]
        if len(names) != 1:
            raise InputError(f"{path} is a zip archive or workbook of {len(names)} files: unpack it, or save it as CSV")
        return archive.open(names[0])
    if compression not in compr:
        advice = install_advice(compression)
        raise InputError(f"{path} is compressed by {compression}, so unpack it, or add {compression}. {advice}")
    unpacked: IO[bytes] = compr[compression](file, mode="rb")
    return unpacked


def has_cr_line_ends(head: bytes) -> bool:
    """Return whether the lines of a file that begins with `head` end with a lone carriage return, as on the classic Mac OS."""
    return b"\r" in head and b"\n" not in head


def decoded(blocks: Iterable[bytes], path: str, encoding: str) -> Iterator[str]:
    """Yield the text of a file's blocks. `encoding` is the one that the user named, or "". Raises InputError."""
    return decode(blocks, path, encoding, NAME_THE_ENCODING)


def split_lines(texts: Iterable[str], path: str, line_chars_max: int) -> Iterator[str]:
    """Yield the lines in the pieces of a text, with their original line ends. Raises InputError."""
    held: list[str] = []  # the pieces of the last line, which may be incomplete, or end between a CR and a line feed
    held_chars = 0
    for text in filter(None, texts):
        if held and held[-1].endswith("\r") and not text.startswith("\n"):
            yield "".join(held)
            held, held_chars = [], 0
        *complete, rest = io.StringIO(text, newline="").readlines()
        held_chars += len(complete[0] if complete else rest)
        if held_chars > line_chars_max:
            raise InputError(f"{path} has a line of more than {line_chars_max >> 20} MiB: is its format right?")
        if complete:
            complete[0] = "".join([*held, complete[0]])
            held, held_chars = [], len(rest)
            yield from complete
        held.append(rest)
        if rest.endswith("\n"):
            yield "".join(held)
            held, held_chars = [], 0
    if held:
        yield "".join(held)
