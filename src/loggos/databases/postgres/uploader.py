"""Archives an instance's WAL from a thread of its launcher, in Barman's layout.

Barman's own command starts Python with boto3 for each segment, which takes more CPU than PostgreSQL needs to fill one. Here
`archive_command` only names the file on a socket. It succeeds once the archive has confirmed that it stores the file.
"""

from __future__ import annotations

import os
import socket
import struct
import threading
import time
import zlib
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

from loggos.databases.postgres.archive import UPLOAD_SOCKET, Archive
from loggos.databases.postgres.archive_client import ArchiveClient, S3Error

UPLOADS: Final = 3  # at once. With one, a bulk load that waits for nothing outruns the archive
STANDBY_WAIT_S: Final = 3.0  # for the primary's upload of the same segment
POLL_S: Final = 0.3
TRAILER_BYTES: Final = 8  # at the end of a gzip file: the CRC-32 and the length of its content
REQUEST_BYTES_MAX: Final = 8_192  # a request is a generation, a space and a path
_ANY_SEGMENT: Final = "?" * 24  # as a glob pattern
CHUNK_BYTES: Final = 256 << 10  # whole segments would stay in the process's heap, which counts against the database's memory


class Uploader:
    """Serves the `archive_command` of `Archive.settings`."""

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._pool = ThreadPoolExecutor(UPLOADS)
        self._uploads: dict[tuple[str, Path], Future[None]] = {}  # those begun ahead of their requests, by generation and file
        self._s3: ArchiveClient | None = None

    def start(self) -> None:
        """Listen in the working directory until the process ends."""
        Path(UPLOAD_SOCKET).unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(UPLOAD_SOCKET)
        listener.listen()
        threading.Thread(target=self._serve, args=(listener,), daemon=True).start()

    def _serve(self, listener: socket.socket) -> None:
        while True:
            with suppress(OSError), listener.accept()[0] as connection:
                generation, _, path = os.fsdecode(connection.recv(REQUEST_BYTES_MAX)).partition(" ")
                try:
                    self.store(generation, Path(path))
                    connection.sendall(b"ok")
                except Exception as error:  # PostgreSQL logs it, and tries again
                    self._s3 = None  # the cluster's CA may have changed
                    self._uploads = {}
                    connection.sendall(f"the archive /{self._archive.bucket} has not stored {path}: {error}".encode())

    def store(self, generation: str, path: Path) -> None:
        """Return once the archive has a WAL file, and begin with the segments that PostgreSQL will ask for next."""
        self._s3 = self._s3 or self._archive.connect(attempts=1)
        markers = path.parent.glob(f"archive_status/{_ANY_SEGMENT}.ready")
        following = sorted(marker.stem for marker in markers if marker.stem > path.name)
        uploads = {}
        for name in (path.name, *following[: UPLOADS - 1]):
            file = path.with_name(name)
            begun = self._uploads.get((generation, file))
            uploads[generation, file] = begun or self._pool.submit(self._upload, self._s3, generation, file)
        self._uploads = uploads
        self._uploads.pop((generation, path)).result()

    def _upload(self, s3: ArchiveClient, generation: str, path: Path) -> None:
        """Store a file unless the archive has the same content. A standby first gives its primary time to store it."""
        folder = "" if path.suffix else f"{path.name[:16]}/"
        key = f"{generation}/wals/{folder}{path.name}.gz"
        trailer = _gzip_trailer(path)
        is_standby = (path.parent.parent / "standby.signal").exists()
        deadline_s = time.monotonic() + (STANDBY_WAIT_S if is_standby else 0)
        while _stored_trailer(s3, key) != trailer:
            if time.monotonic() >= deadline_s:
                s3.write(key, _compressed(path, trailer))
                return
            time.sleep(POLL_S)


def _stored_trailer(s3: ArchiveClient, key: str) -> bytes:
    """Return the gzip trailer of an object, or b"" if the server returns an error. Raises S3Error if it does not answer."""
    try:
        return s3.read(key, -TRAILER_BYTES)
    except S3Error as error:
        if not error.status:
            raise
        return b""


def _chunks(path: Path) -> Iterator[bytes]:
    with path.open("rb", buffering=0) as file:
        while chunk := file.read(CHUNK_BYTES):
            yield chunk


def _gzip_trailer(path: Path) -> bytes:
    """Return the last bytes of a file's gzip form (RFC 1952)."""
    checksum = 0
    size = 0
    for chunk in _chunks(path):
        checksum = zlib.crc32(chunk, checksum)
        size += len(chunk)
    return struct.pack("<II", checksum, size)


def _compressed(path: Path, trailer: bytes) -> bytes:
    import cramjam  # Barman's dependency, whose gzip takes half the time of zlib's

    compressor = cramjam.gzip.Compressor(level=1)
    for chunk in _chunks(path):
        compressor.compress(chunk)
    content = bytes(compressor.finish())
    if not content.endswith(trailer):  # A later attempt has stored it, and PostgreSQL has reused the file.
        raise OSError(f"{path.name} has changed")
    return content
