"""Matches regular expressions against a whole file on all cores, for the proofs that a CSV or JSON file is regular.

A *chunk* is about CHUNK_BYTES of whole lines. RE2 reads it in place, without Python's lock.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice
from typing import Any, Final

import re2

CHUNK_BYTES: Final = 512 << 10  # It stays in a core's cache for all expressions.
LINE_BYTES_MAX: Final = 512 << 10  # A line of twice this length is still below DuckDB's limits.
_THREADS_MAX: Final = 8  # One thread reads the file, and cannot supply more.

# ISO 8601, as far as DuckDB and our own conversions are sure to agree.
_DAY: Final = r"(?:0[1-9]|1[0-2])-(?:0[1-9]|1\d|2[0-8])|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31"
DATE: Final = rf"(?:[12]\d{{3}}-(?:{_DAY})|(?:[12]\d(?:0[48]|[2468][048]|[13579][26])|2000)-02-29)"
TIMESTAMP: Final = rf"{DATE}[T ](?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.\d{{1,6}})?"
TIMESTAMPTZ: Final = rf"{TIMESTAMP}(?:Z|[-+](?:0\d|1[0-4])(?::[0-5]\d)?)"


class Irregular(Exception):
    """The proof fails, so the file needs the careful reader, which also reports any error in it."""


def _compiled(pattern: str, is_unicode: bool) -> Any:
    """Return an expression from RE2's cache. Raises Irregular if it is too large, as with hundreds of columns."""
    options = re2.Options()
    options.encoding = re2.Options.Encoding.UTF8 if is_unicode else re2.Options.Encoding.LATIN1
    options.log_errors = False
    options.never_capture = True
    try:
        return re2.compile(pattern.encode(), options)
    except re2.error:
        raise Irregular from None


def search_each(texts: Iterable[bytes], pattern: str, *, is_unicode: bool = False) -> Iterator[bool]:
    """Yield for each text whether the pattern occurs in it. Unless it `is_unicode`, the pattern stands for bytes."""
    return (found is not None for found in map(_compiled(pattern, is_unicode).search, texts))


def search(text: bytes, pattern: str) -> bool:
    """Return whether the pattern occurs in a text."""
    return _compiled(pattern, False).search(text) is not None


def whole_lines(pieces: Iterator[bytes], line_end: bytes) -> Iterator[bytes]:
    """Yield a file's pieces so that each ends with a line. Raises Irregular for a long line, or for text that is not UTF-8."""
    rest = b""
    for piece in pieces:
        if end := piece.rfind(b"\n") + 1:
            yield _checked(b"".join((rest, memoryview(piece)[:end])))
            rest = b""
        rest += piece[end:]
        if len(rest) > LINE_BYTES_MAX:
            raise Irregular
    if rest:
        yield _checked(rest + line_end)


def _checked(chunk: bytes) -> bytes:
    if any(chunk.find(b"\n", start, start + LINE_BYTES_MAX) < 0 for start in range(0, len(chunk), LINE_BYTES_MAX)):
        raise Irregular
    try:
        if not chunk.isascii():
            chunk.decode()
    except UnicodeDecodeError:
        raise Irregular from None
    return chunk


def unusual(chunks: Iterator[bytes], is_usual: Callable[[bytes], bool]) -> Iterator[bytes]:
    """Yield the first chunk, and then in their order those for which `is_usual` is false.

    `is_usual` runs in other threads, a few chunks ahead of the caller. What it has accepted must therefore stay acceptable,
    whatever the caller learns from an earlier chunk.
    """
    yield from islice(chunks, 1)
    threads = min(os.process_cpu_count() or 1, _THREADS_MAX)
    pending: deque[tuple[bytes, Future[bool]]] = deque()
    with ThreadPoolExecutor(threads) as pool:
        while True:
            pending.extend((chunk, pool.submit(is_usual, chunk)) for chunk in islice(chunks, 2 * threads - len(pending)))
            if not pending:
                return
            chunk, verdict = pending.popleft()
            if not verdict.result():
                yield chunk
