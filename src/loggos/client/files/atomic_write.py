"""Atomic file writes. A file is written under a hidden name in its target directory, and published by one rename.

A large file is uploaded in parts. Each part is uploaded under a unique name and then concatenated to the first part. No file is
therefore open on the server between two parts, however long the pause. A part whose response is lost is sent again under another
name, so a late first request is harmless. Only standard WebHDFS operations are needed.
"""

from __future__ import annotations

import errno
import os
import posixpath
import re
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from threading import Thread, current_thread
from typing import IO, Any, Final
from weakref import WeakKeyDictionary

from loggos.base.file_modes import ALL_BITS, bits_of_readers
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.client.files.connections import RequestBody
from loggos.client.files.limits import LOST_RESPONSES_MAX, PIECE_BYTES
from loggos.client.files.webhdfs import WebHdfs

_HIDDEN: Final = re.compile(r"\.loggos-[0-9a-f]{24}\._COPYING_")
_local_drafts: Final = WeakKeyDictionary[Thread, str]()  # the last one of each thread


def temporary_path(path: str) -> str:
    """Return a unique hidden path in the same directory as `path`."""
    return posixpath.join(posixpath.dirname(path), f".loggos-{secrets.token_hex(12)}._COPYING_")


def is_temporary(path: str) -> bool:
    """Return whether `path` names the hidden temporary file of an unfinished atomic write."""
    return _HIDDEN.fullmatch(posixpath.basename(path)) is not None


def create_local_draft(path: str, allowed: int) -> IO[bytes]:
    """Create a local file that has at most the `allowed` permission bits from its first moment. Raises FileExistsError."""
    _local_drafts[current_thread()] = path
    return open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o666 & allowed))


def remove_local_draft(thread: Thread) -> None:
    """Remove the draft of a thread that nobody waits for any longer, unless it has been published."""
    if path := _local_drafts.get(thread):
        with suppress(FileNotFoundError):
            os.remove(path)


@contextmanager
def atomic_local_file(path: str, allowed: int = ALL_BITS) -> Iterator[IO[bytes]]:
    """Open a local file for writing, so that it appears completely or not at all. A pipe or a device is written directly.

    A new file has at most the `allowed` permission bits. A replaced one keeps its mode for those whom these bits let read.
    """
    if os.path.exists(path) and not os.path.isfile(path):
        with open(path, "wb") as file:
            yield file
        return
    path = os.path.realpath(path)
    temporary = temporary_path(path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    is_replacing = os.path.exists(path)
    if is_replacing:
        allowed = os.stat(path).st_mode & bits_of_readers(allowed)
    try:
        with create_local_draft(temporary, allowed) as file:
            if is_replacing:  # whose mode the umask must not narrow
                os.chmod(temporary, allowed)
            yield file
        os.replace(temporary, path)
    finally:
        with suppress(FileNotFoundError):
            os.remove(temporary)


def body_of(source: IO[bytes], size: int, on_progress: Callable[[int], object] = lambda _: None) -> RequestBody:
    """Return an HTTP request body with the first `size` bytes of a seekable file, which can be sent again on a retry.

    `on_progress` receives the number of bytes sent so far.
    """

    def pieces() -> Iterator[bytes]:
        sent = source.seek(0)
        while sent < size:
            if not (piece := source.read(min(PIECE_BYTES, size - sent))):
                raise OSError(errno.EIO, f"{source.name} became shorter while it was being sent: send it again")
            yield piece
            sent += len(piece)
            on_progress(sent)

    return RequestBody(size, pieces)


class AtomicUpload:
    """Uploads one file in parts under a temporary name, until `publish` renames it to `path`. Any error discards the upload.

    `creation` holds the parameters of WebHDFS's CREATE, such as the replication factor.
    """

    def __init__(self, api: WebHdfs, path: str, overwrite: bool, creation: dict[str, Any]) -> None:
        self._api = api
        self._path = path
        self._overwrite = overwrite
        self._creation = creation
        self._first = ""
        self._first_id: int | None = None  # its file id, if the server has returned it
        self._final_permission: str | None = None  # set while the owner has more rights, to join parts
        self._names: list[str] = []  # the temporary files that may exist

    def add(self, body: RequestBody) -> None:
        """Upload `body` as the next part of the file, at the end of the temporary file."""
        with self._discard_on_error():
            if self._first and body.size:
                self._allow_joining()
            if not self._first:
                if self._overwrite and body.size > PIECE_BYTES:  # Fail before a long upload. The rename makes the final check.
                    self._api.check_writable(self._path)
                self._first, self._first_id = self._upload(body)
            elif body.size and "," in self._first:  # CONCAT cannot take a path with a comma.
                self._api.once("APPEND", self._first, body)
            elif body.size:
                part, _ = self._upload(body)
                self._api.concat(self._first, [part])
                self._names.pop()

    def _allow_joining(self) -> None:
        """Give the owner read and write permission on an upload's temporary file, so that further parts can be appended.

        WebHDFS's CONCAT and APPEND need both. The permission that the user requested is restored when the upload completes.
        """
        mode = int(self._creation.get("permission") or "600", 8)
        if mode & 0o600 != 0o600:
            self._final_permission = self._api.status(self._first)["permission"]
            self._creation = {**self._creation, "permission": f"{mode | 0o600:o}"}
            self._api.set("SETPERMISSION", self._first, permission=self._creation["permission"])

    def read_back(self) -> bytes:
        """Return what has been uploaded so far, as the cluster has stored it."""
        with self._discard_on_error():
            return self._api.content(self._first)

    def publish(self, modified_ms: int | None = None) -> None:
        """Rename the uploaded file to its final path. It appears with the modification time `modified_ms`, if that is given."""
        assert self._first, self._path
        with self._discard_on_error():
            if modified_ms is not None:
                self._api.set("SETTIMES", self._first, modificationtime=modified_ms)
            if self._final_permission is not None:
                self._api.set("SETPERMISSION", self._first, permission=self._final_permission)
            if self._overwrite:
                self._api.overwrite(self._first, self._path, self._first_id)
            else:
                self._api.rename(self._first, self._path, file_id=self._first_id)
        self._names.remove(self._first)
        self.discard()

    def discard(self) -> None:
        """Delete the upload's temporary files, if the cluster is reachable.

        The deletes carry no fencing token, so they succeed even if the upload was fenced by a lock that has been lost.
        """
        names = self._names
        self._names = []
        with suppress(OSError, ConnectError, OutcomeUnknown):
            for name in names:
                replace(self._api, lock=None).set("DELETE", name)

    def _upload(self, body: RequestBody) -> tuple[str, int | None]:
        """Create a temporary file, and return its path and, from Loggos 0.25.0, its file id."""
        for _ in range(LOST_RESPONSES_MAX):
            self._names.append(temporary_path(self._path))
            try:
                file_id = self._api.once("CREATE", self._names[-1], body, fileid=True, **self._creation)
                return self._names[-1], file_id
            except OutcomeUnknown as error:
                cause = error.__cause__
        raise ConnectError(f"{self._path} was not written, every upload was interrupted ({cause}): see the logs of the nodes")

    @contextmanager
    def _discard_on_error(self) -> Iterator[None]:
        try:
            yield
        except ConnectError:  # Cleaning up would wait for the unreachable cluster a second time.
            self._names.clear()
            raise
        except BaseException as error:
            self.discard()
            if isinstance(error, OSError) and error.strerror and is_temporary(str(error.filename)):
                if isinstance(error, PermissionError):  # A grant on the final path would not cover the temporary one.
                    error.strerror = error.strerror.replace(f" on {error.filename}", f" on {posixpath.dirname(self._path)}")
                error.strerror = error.strerror.replace(error.filename, self._path)
                error.filename = self._path
            raise
