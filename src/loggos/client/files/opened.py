"""Open files: a reader of one version, a writer that publishes when it is closed, and an appender whose flush is hflush."""

from __future__ import annotations

import dis
import errno
import io
import logging
import os
import sys
import traceback
from tempfile import SpooledTemporaryFile
from typing import Any

from fsspec.spec import AbstractBufferedFile

from loggos.client.files.connections import Body
from loggos.client.files.draft import Draft, body_of
from loggos.client.files.limits import LINE_BYTES, MEMORY_BYTES
from loggos.client.files.refusals import failure
from loggos.client.files.webhdfs import WebHdfs

_logger = logging.getLogger("loggos.client")


class Reader(AbstractBufferedFile):  # type: ignore[misc]
    """The file as long as it was when it was opened, behind any of fsspec's caches."""

    def __init__(self, fs: Any, path: str, **options: Any) -> None:
        self.details = fs.info(path)
        if self.details["type"] == "directory":
            raise failure(errno.EISDIR, path)
        super().__init__(fs, path, "rb", **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        return b"".join(self.fs.api.read(self.path, self.details["ino"], start, min(end, self.size)))

    def readline(self, size: int | None = -1) -> bytes:
        """fsspec's own copies a whole block for each line."""
        line = bytearray()
        most = self.size if size is None or size < 0 else size
        while piece := self.read(min(LINE_BYTES, most - len(line))):
            head, end, rest = piece.partition(b"\n")
            line += head + end
            if end:
                self.loc -= len(rest)
                break
        return bytes(line)

    def readlines(self) -> list[bytes]:
        return io.BytesIO(self.read()).readlines()


class _Output(io.BufferedIOBase):
    """One that belongs to the process that opened it: a forked child that ends leaves it alone."""

    def __init__(self, path: str, position: int = 0) -> None:
        self.path, self._position, self._process = path, position, os.getpid()

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def _bytes_of(self, data: Any) -> memoryview:
        if self.closed or self._process != os.getpid():
            raise ValueError(f"{self.path} is closed, or was opened by another process")
        view = memoryview(data)
        return view.cast("B") if view.c_contiguous and view.nbytes else memoryview(view.tobytes())


class Writer(_Output):
    """`autocommit`: closing publishes it; otherwise `commit` does, as fsspec's transactions want."""

    mode = "wb"

    def __init__(self, path: str, draft: Draft, part_bytes: int, autocommit: bool) -> None:
        super().__init__(path)
        self._draft, self._part_bytes, self._autocommit = draft, part_bytes, autocommit
        self._part = SpooledTemporaryFile(MEMORY_BYTES)  # noqa: SIM115 (closed with the writer)
        self._error_before = sys.exception()
        self._is_decided = False

    def write(self, data: Any) -> int:
        rest = view = self._bytes_of(data)
        try:
            while rest:
                rest = rest[self._part.write(rest[: self._part_bytes - self._part.tell()]) :]
                if self._part.tell() == self._part_bytes:
                    self._send()
        except BaseException:
            self.discard()
            raise
        self._position += len(view)
        return len(view)

    def _send(self) -> None:
        self._draft.add(body_of(self._part, self._part.tell()))
        self._part.seek(0)

    def close(self) -> None:
        if self.closed:
            return
        if self._process != os.getpid() or (sys.exception() is not self._error_before and _is_with_failing()):
            self.discard()
            return
        try:
            self._send()
        except BaseException:
            self.discard()
            raise
        self._part.close()
        super().close()
        if self._autocommit:
            self.commit()

    def commit(self) -> None:
        self.close()
        if not self._is_decided:
            self._is_decided = True
            self._draft.publish()

    def discard(self) -> None:
        """Close it, and leave its path as it was."""
        self._is_decided = True
        super().close()
        if self._process == os.getpid():
            self._draft.discard()
            self._part.close()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.close()
        else:
            self.discard()

    def __del__(self) -> None:
        if not self.closed and self._process == os.getpid():
            _logger.warning("%r was never closed, so it was not written: use `with`, or call close()", self.path)
            self.discard()


def _is_with_failing() -> bool:
    """Is a caller's `with` being left by an exception? Text wrappers, `fsspec.open` and pandas do not pass that on: they just
    close. That an exception is being handled is not enough, since `except StopIteration: file.close()` means to keep the file.
    """
    leaving = dis.opmap["WITH_EXCEPT_START"]
    return any(frame.f_code.co_code[frame.f_lasti] == leaving for frame, _ in traceback.walk_stack(sys._getframe()))


class Appender(_Output):
    """When `flush` returns, every reader that opens the file sees what was written. One `write` is never split.

    A flush that fails closes it: what followed would stand behind a gap.
    """

    mode = "ab"

    def __init__(self, path: str, api: WebHdfs, length: int) -> None:
        super().__init__(path, length)
        self._api, self._waiting = api, bytearray()

    def write(self, data: Any) -> int:
        view = self._bytes_of(data)
        self._waiting += view
        self._position += len(view)
        if len(self._waiting) >= MEMORY_BYTES:
            self.flush()
        return len(view)

    def flush(self) -> None:
        data, self._waiting = bytes(self._waiting), bytearray()
        if data and self._process == os.getpid():
            try:
                self._api.once("APPEND", self.path, Body(len(data), lambda: [data]))
            except BaseException:
                self.close()
                raise


class Compressing(_Output):
    """Closes the file beneath a compressor too, which most of them leave to the garbage collector."""

    def __init__(self, compressor: Any, file: Writer | Appender) -> None:
        super().__init__(file.path)
        self._compressor, self._file = compressor, file

    def write(self, data: Any) -> int:
        view = self._bytes_of(data)
        self._compressor.write(view)
        self._position += len(view)
        return len(view)

    def flush(self) -> None:
        if isinstance(self._file, Appender) and not self._file.closed:
            self._compressor.flush()
            self._file.flush()

    def close(self) -> None:
        super().close()
        if not self._file.closed:
            with self._file:
                self._compressor.close()

    def __del__(self) -> None:
        """What becomes of one that is dropped is the file's to say."""
