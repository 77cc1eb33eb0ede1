"""The lines of standard input as records, for `loggos topic send`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from io import BufferedIOBase
from itertools import chain
from typing import IO, Final, cast

from loggos.base.errors import InputError
from loggos.base.limits import KAFKA_RECORD_BYTES_MAX
from loggos.base.tabular.encoding import decode

_BLOCK_BYTES: Final = 64 << 10  # read at once
_ADVICE: Final = "convert it to UTF-8, or pass --raw to send its bytes as they are"


class InputLines:
    """Yields each line without its line feed, as soon as it has arrived. It is in UTF-8, or unchanged with `is_raw`.

    Input is faulty if it is not text although it must be, or has a line that no broker accepts. Reading stops at the fault.
    A faulty text file yields nothing, and other input yields the lines before the fault. The iteration then ends without an
    exception, so that the sender can wait for those lines and count them, and `failure` has the error.
    """

    def __init__(self, stream: IO[bytes], *, is_raw: bool = False) -> None:
        self.failure: InputError | None = None
        self._stream = cast("BufferedIOBase", stream)
        self._is_raw = is_raw

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._checked_batches())

    def _checked_batches(self) -> Iterator[list[bytes]]:
        try:
            if self._stream.seekable() and not self._is_raw:
                start = self._stream.tell()
                for _ in self._batches():
                    pass
                self._stream.seek(start)
            yield from self._batches()
        except InputError as error:
            self.failure = error

    def _blocks(self) -> Iterator[bytes]:
        """Yield the input as it arrives. The first block is a line, so that it has all of a byte-order mark."""
        first = self._stream.readline(_BLOCK_BYTES)
        if first:
            yield first
            yield from iter(partial(self._stream.read1, _BLOCK_BYTES), b"")

    def _batches(self) -> Iterator[list[bytes]]:
        """Yield the lines that each block completes. Raises InputError."""
        blocks = self._blocks()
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
