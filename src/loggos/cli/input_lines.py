"""The lines of standard input as records, for `loggos topic send`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from io import BufferedIOBase
from typing import IO, Final, cast

from loggos.base.errors import InputError
from loggos.base.limits import KAFKA_RECORD_BYTES_MAX
from loggos.base.tabular.encoding import decode

_BLOCK_BYTES: Final = 64 << 10  # read at once
_ADVICE: Final = "convert it to UTF-8, or pass --raw to send its bytes as they are"


class InputLines:
    """Yields lists of lines without their line feeds, as soon as they have arrived. They are UTF-8, or unchanged with `is_raw`.

    Input is faulty if it is not text although it must be, or has a line that no broker accepts. Reading stops at the fault.
    A faulty text file yields nothing, and other input yields the lines before the fault. The iteration then ends without an
    exception, so that the sender can wait for those lines and count them, and `failure` has the error.

    `on_progress` receives the bytes that have been read, and their total if the input is a text file.
    """

    def __init__(
        self, stream: IO[bytes], *, is_raw: bool = False, on_progress: Callable[[int, int | None], None] = lambda *_: None
    ) -> None:
        self._on_progress = on_progress
        self.failure: InputError | None = None
        self._stream = cast("BufferedIOBase", stream)
        self._is_raw = is_raw

    def __iter__(self) -> Iterator[list[bytes]]:
        try:
            size = self._check_file() if self._stream.seekable() and not self._is_raw else None
            yield from self._batches(self._counted(self._blocks(), size))
        except InputError as error:
            self.failure = error

    def _check_file(self) -> int:
        """Read the rest of a text file without consuming it, and return its size. Raises InputError if it is faulty."""
        start = self._stream.tell()
        for _ in self._batches(self._blocks()):
            pass
        end = self._stream.tell()
        return end - self._stream.seek(start)

    def _counted(self, blocks: Iterator[bytes], size: int | None) -> Iterator[bytes]:
        done = 0
        for block in blocks:
            done += len(block)
            self._on_progress(done, size)
            yield block

    def _blocks(self) -> Iterator[bytes]:
        """Yield the input as it arrives. The first block is a line, so that it has all of a byte-order mark."""
        first = self._stream.readline(_BLOCK_BYTES)
        if first:
            yield first
            yield from iter(partial(self._stream.read1, _BLOCK_BYTES), b"")

    def _batches(self, blocks: Iterator[bytes]) -> Iterator[list[bytes]]:
        """Yield the lines that each block completes. Raises InputError."""
        if not self._is_raw:
            blocks = map(str.encode, decode(blocks, "standard input", advice=_ADVICE, up_to_fault=True))
        number = 1
        begun = bytearray()  # the part of line `number` that was in earlier blocks
        for block in blocks:
            *lines, rest = block.split(b"\n")
            if begun and lines:
                begun += lines[0]
                lines[0] = bytes(begun)
                begun.clear()
            yield lines
            number += len(lines)
            begun += rest
            if len(begun) > KAFKA_RECORD_BYTES_MAX:
                cause = f"line {number} is too large: no broker accepts a record of more than {KAFKA_RECORD_BYTES_MAX:,} bytes"
                raise InputError(f"{cause}: put each record on a line of its own, as `jq -c '.[]'` does with a JSON array")
        if begun:
            yield [bytes(begun)]
