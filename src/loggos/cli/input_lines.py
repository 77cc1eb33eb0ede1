"""The lines of standard input as records, for `loggos topic send`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import IO, Final

from loggos.lib.tabular.encoding import EncodingError, decode

_ADVICE: Final = "convert it to UTF-8, or pass --raw to send its bytes as they are"


class InputLines:
    """Yields each line in UTF-8 and without its line feed, as soon as it has arrived.

    A file that is not text yields nothing, and a pipe yields the lines before the fault. The iteration then ends without an
    exception, so that the sender can wait for those lines and count them, and `failure` has the error.
    """

    def __init__(self, stream: IO[bytes]) -> None:
        self.failure: EncodingError | None = None
        self._stream = stream

    def __iter__(self) -> Iterator[bytes]:
        try:
            if self._stream.seekable():
                start = self._stream.tell()
                for _ in self._texts():
                    pass
                self._stream.seek(start)
            rest = ""
            for text in self._texts():
                *lines, rest = (rest + text).split("\n")
                yield from map(str.encode, lines)
            if rest:
                yield rest.encode()
        except EncodingError as error:
            self.failure = error

    def _texts(self) -> Iterator[str]:
        return decode(self._stream, "standard input", advice=_ADVICE)
