"""The WebHDFS operations for one user on absolute paths, and the handling of lost responses.

- A read is retried. A download resumes at the offset reached, as long as the path still has the same file id.
- An idempotent change is retried.
- After a rename, delete, concat or snapshot change, the client checks whether it took effect, and retries it if not. If the first
  request arrives late, only one of the two can succeed.
- Any other change, in particular an append, is never sent twice and raises OutcomeUnknown.
"""

from __future__ import annotations

import errno
import json
import posixpath
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from loggos.client.errors import ConnectError, LockLost, OutcomeUnknown
from loggos.client.files.connections import RequestBody
from loggos.client.files.errors import UnencodableName, os_error
from loggos.client.files.failover import NodeSelector, WebHdfsRequest, read_all
from loggos.client.files.limits import LOST_RESPONSES_MAX, PIECE_BYTES, SCAN_TIMEOUTS, STREAM_PIN_S, UPLOAD_TIMEOUTS

FileStatus = dict[str, Any]  # WebHDFS's FileStatus object

_METHODS: Final = {
    **dict.fromkeys(("APPEND", "CONCAT", "TRUNCATE"), "POST"),
    **dict.fromkeys(("DELETE", "DELETESNAPSHOT", "DELETEOBJECT"), "DELETE"),
}
_REDIRECTED: Final = ("CREATE", "APPEND", "OPEN", "GETFILECHECKSUM", "PUTOBJECT")
_SCANS: Final = ("GETFILECHECKSUM", "GETSNAPSHOTDIFF", "FSCK")
_LOGGOS_ONLY: Final = ("FSCK", "GETNODES", "GETSTORAGE", "GETREPLICAS", "SETNODE", "SCRUB", "BALANCE")


class Fetched(NamedTuple):
    """A readable file's status and, if the file is small, the content that it had with this status."""

    status: FileStatus
    content: bytes | None


def with_paths(directory: str, entries: Iterable[FileStatus]) -> Iterator[tuple[str, FileStatus]]:
    """Yield the path and status of each entry in the listing of a directory. Raises OSError for an invalid name."""
    for status in entries:
        name = status["pathSuffix"]
        if "/" in name or name in (".", ".."):  # A download would escape from its target directory.
            raise os_error(errno.EPROTO, directory, f"the server lists {name!r}, which is not a valid name")
        yield posixpath.join(directory, name) if name else directory, status


@dataclass(frozen=True, slots=True)
class WebHdfs:
    """A WebHDFS client. If `lock` is given, as (lock znode path, fencing token), writes succeed only while that lock is held."""

    nodes: NodeSelector
    user: str
    lock: tuple[str, int] | None = None
    task: int = 0  # the fleet's task that this process belongs to, whose end fences the writes

    def _request(
        self, method: str, op: str, path: str, options: dict[str, Any], body: RequestBody | None = None
    ) -> WebHdfsRequest:
        query: dict[str, Any] = {"op": op, "user.name": self.user, **options}
        if op in _LOGGOS_ONLY and not self.nodes.is_loggos:
            raise os_error(errno.ENOTSUP, path, f"only Loggos answers {op}, and this server is not Loggos: use its own tools")
        if self.lock is not None and method != "GET":
            if not self.nodes.is_loggos:  # it would ignore the lock
                raise os_error(errno.ENOTSUP, path, "only Loggos enforces a lock on files, and this server is not Loggos")
            query["lock"], query["locktoken"] = self.lock
        if self.task and method != "GET":
            query["task"] = self.task
        if op in _REDIRECTED and self.nodes.is_loggos:
            query["data"] = True
        texts = {name: _text(value) for name, value in query.items() if value is not None}
        if op in _SCANS:
            return WebHdfsRequest(method, path, texts, body, SCAN_TIMEOUTS)
        return WebHdfsRequest(method, path, texts, body, UPLOAD_TIMEOUTS if body else 1)

    # --- reading ---------------------------------------------------------------------------------------------------------------

    def get(self, op: str, path: str = "/", **options: Any) -> Any:
        """Send the WebHDFS read operation `op`, and return its JSON response without the outer object, such as {"FileStatus": …}.

        Keyword arguments become query parameters, except those that are None.
        """
        return _value(self.nodes.send(self._request("GET", op, path, options), read_all), path)

    def status(self, path: str, **options: Any) -> FileStatus:
        """Return the status of a path. Raises FileNotFoundError."""
        if (found := self.look(path, **options)) is None:
            raise os_error(errno.ENOENT, path)
        return found

    def look(self, path: str, **options: Any) -> FileStatus | None:
        """Return the status of a path, or None if it does not exist."""
        try:
            return dict(self.get("GETFILESTATUS", path, **options))
        except (FileNotFoundError, NotADirectoryError, UnencodableName):
            return None

    def versioned_status(self, path: str, pin_s: int | None = None) -> FileStatus:
        """Return a file's FileStatus, with which a later `read` can detect that the file was replaced or truncated meanwhile.

        For that purpose a Loggos server includes a count of the file's truncations, and keeps this version readable for `pin_s`
        seconds. Apache HDFS does neither.
        """
        return self.status(path, truncations=True, pin=pin_s)

    def _file_id(self, path: str) -> int | None:
        return (self.look(path) or {}).get("fileId")

    def listing(self, path: str) -> Iterator[tuple[str, FileStatus]]:
        """Yield the path and status of each entry of a directory, fetching page by page. For a file, yield the file itself."""
        last = None
        while True:
            page = self.get("LISTSTATUS_BATCH", path, startafter=last)
            entries = page["partialListing"]["FileStatuses"]["FileStatus"]
            yield from with_paths(path, entries)
            if not entries or not page["remainingEntries"]:
                return
            last = entries[-1]["pathSuffix"]

    def list_directories(self, paths: Sequence[str]) -> list[list[FileStatus] | None]:
        """List several small directories with one request, and return an entry for each of the first paths, at least for one.

        An entry is None if its path cannot be listed in this way, for any reason. Only Loggos from 0.25.0 has the operation.
        """
        listings = []
        if len(paths) > 1 and self.nodes.is_loggos and not any("\n" in path for path in paths):
            with suppress(OSError):
                listings = self.get("LISTDIRECTORIES", paths="\n".join(paths))
        return listings or [None] * len(paths)

    def content(self, path: str, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes of a file from offset `start` to `end`.

        They are read in a single request if possible, and never mix two versions of a file that is replaced meanwhile.
        """
        request = self._request("GET", "OPEN", path, {"offset": start, "length": None if end is None else max(end - start, 0)})
        try:
            with self.nodes.send(request, lambda reply: reply) as reply:
                return reply.read()
        except OutcomeUnknown:
            self.nodes.avoid(reply.origin)
        except OSError as error:
            if not str(error.strerror).startswith(f"Offset={start} out of the range"):
                raise
            return b""
        status = self.versioned_status(path, STREAM_PIN_S)
        return b"".join(self.read(path, status, *slice(start, end).indices(status["length"])[:2]))

    def open_files(self, paths: Sequence[str]) -> list[Fetched | None]:
        """Read several small files with one request, and return an entry for each of the first paths, at least for one.

        An entry is None if its path cannot be read in this way, for any reason. Only Loggos from 0.25.0 has the operation.
        """
        unread: list[Fetched | None] = [None] * len(paths)
        if not self.nodes.is_loggos or any("\n" in path for path in paths):
            return unread
        try:
            body = self.nodes.send(self._request("GET", "OPENFILES", "/", {"paths": "\n".join(paths)}), read_all)
        except OSError:
            return unread
        head, _, contents = body.partition(b"\n")
        found: list[Fetched | None] = []
        end = 0
        for status in _value(head, paths[0]):
            content = None
            if status is not None and status["hasContent"]:
                content = contents[end : end + status["length"]]
                end += status["length"]
            found.append(None if status is None else Fetched(status, content))
        return found if found and end == len(contents) else unread

    def size_and_crc(self, path: str) -> tuple[int, int] | None:
        """Have a node read a whole file, and return its size and CRC-32C, or None if the server has no such checksum."""
        checksum = self.get("GETFILECHECKSUM", path, crc32c=True) if self.nodes.is_loggos else {}
        return (checksum["fileLength"], int(checksum["bytes"], 16)) if checksum.get("algorithm") == "CRC32C" else None

    def read(self, path: str, version: FileStatus, start: int, end: int, pin_s: int | None = None) -> Iterator[bytes]:
        """Yield the bytes of a file from offset `start` to `end` in chunks, resuming on another node if a response is cut off.

        `version` is the file's status from when it was opened, and `pin_s` extends its pin. Raises OSError with ESTALE if the
        file was replaced or truncated since, and the server has not kept that version.
        """
        name = f"{version['fileId']}.{version['truncations']}" if "truncations" in version else None
        cut_off_responses = 0
        while start < end:
            request = self._request("GET", "OPEN", path, {"offset": start, "length": end - start, "version": name, "pin": pin_s})
            try:
                with self.nodes.send(request, lambda reply: reply) as reply:
                    if "X-Loggos-Version" not in reply.headers:
                        self._check_same(path, version, end)  # Only at this point has the server chosen which file it sends.
                    while piece := reply.read(PIECE_BYTES):
                        start += len(piece)
                        cut_off_responses = 0
                        yield piece
            except OutcomeUnknown:
                self.nodes.avoid(reply.origin)
            except OSError:
                self._check_same(path, version, end)
                raise
            if (cut_off_responses := cut_off_responses + 1) > LOST_RESPONSES_MAX:
                raise os_error(errno.EIO, path, f"every response is cut off at byte {start:,}: check the file with fsck")

    def _check_same(self, path: str, version: FileStatus, length: int) -> None:
        status = self.versioned_status(path)
        was_truncated = status["length"] < length or status.get("truncations", 0) > version.get("truncations", float("inf"))
        if status["fileId"] != version["fileId"] or was_truncated:
            raise os_error(errno.ESTALE, path, "it was replaced or truncated during the read: open it again, or read a snapshot")

    # --- changing --------------------------------------------------------------------------------------------------------------

    def once(self, op: str, path: str, body: RequestBody | None = None, **options: Any) -> Any:
        """Send a WebHDFS write operation that is not safe to repeat, such as APPEND.

        Raises OutcomeUnknown if its response is lost.
        """
        try:
            return _value(self.nodes.send(self._request(_METHODS.get(op, "PUT"), op, path, options, body), read_all), path)
        except OutcomeUnknown as error:
            raise OutcomeUnknown(f"{op} of {path} may or may not have been done ({error}): check before you retry") from error

    def set(self, op: str, path: str = "/", **options: Any) -> Any:
        """Send an idempotent WebHDFS write operation, such as SETPERMISSION, and retry it if its response is lost."""
        return self.send_and_verify(op, path, lambda: False, **options)

    def send_and_verify(self, op: str, path: str, is_done: Callable[[], bool | None], **options: Any) -> Any:
        """Send a WebHDFS write operation. If its response is lost, call `is_done()` to decide whether to retry it.

        `is_done` returns whether the operation took effect, or None if that cannot be determined, which raises OutcomeUnknown.
        """
        try:
            return self.once(op, path, **options)
        except OutcomeUnknown as error:
            unknown_outcome = error
        try:
            for _ in range(LOST_RESPONSES_MAX):
                if (took_effect := is_done()) is None:
                    break
                try:
                    return took_effect or self.once(op, path, **options)
                except OutcomeUnknown:
                    continue
                except (OSError, LockLost):
                    if (took_effect := is_done()) is False:
                        raise
                    if took_effect:  # The first request arrived late and succeeded.
                        return True
        except ConnectError as error:
            raise unknown_outcome from error
        raise unknown_outcome

    def check_writable(self, path: str) -> None:
        """Raise PermissionError if the path exists and this user may not write it."""
        with suppress(FileNotFoundError):
            self.get("CHECKACCESS", path, fsaction="-w-")

    def overwrite(self, old: str, new: str, file_id: int | None = None) -> None:
        """Rename `old` over `new`, with the checks of an overwriting CREATE.

        The rename fails if this user may not write `new` or, on Loggos, if another writer holds its lease.
        """
        if not self.nodes.is_loggos:
            self.check_writable(new)
        self.rename(old, new, overwrite=True, file_id=file_id, ascreate=True)

    def rename(self, old: str, new: str, overwrite: bool = False, file_id: int | None = None, **options: Any) -> None:
        """Rename to exactly the path `new`. After a lost response, the file id shows whether the rename took effect.

        A caller that knows the `file_id` of `old` saves a request.
        """
        file_id = file_id or self.status(old)["fileId"]

        def is_done() -> bool | None:
            if self._file_id(old) == file_id:
                return False
            return True if self._file_id(new) == file_id else None

        try:
            self.send_and_verify(
                "RENAME", old, is_done, destination=new, renameoptions="OVERWRITE" if overwrite else "NONE", **options
            )
        except OSError as error:
            if not str(error.strerror).endswith("must both be directories"):  # a plain IOException
                raise
            mismatch = errno.EISDIR if self.status(old)["type"] == "FILE" else errno.ENOTDIR
            raise os_error(mismatch if overwrite else errno.EEXIST, new) from None

    def delete(self, path: str, recursive: bool = False) -> None:
        """Delete a file or directory. Raises FileNotFoundError."""
        if path == "/":
            raise os_error(errno.EINVAL, path, "the root cannot be deleted")
        file_id = self.status(path)["fileId"]
        self.send_and_verify("DELETE", path, lambda: self._file_id(path) != file_id, recursive=recursive)

    def concat(self, path: str, sources: Sequence[str]) -> None:
        """Append the source files to a file, and delete them."""
        if any("," in source for source in sources):
            raise os_error(errno.EINVAL, path, "WebHDFS cannot concatenate files with a comma in their paths: rename them")
        length = sum([self.status(one)["length"] for one in (path, *sources)])

        def is_done() -> bool | None:
            if self.look(sources[0]):
                return False
            return True if self.status(path)["length"] == length else None

        self.send_and_verify("CONCAT", path, is_done, sources=",".join(sources))

    def create_snapshot(self, path: str, name: str | None) -> str:
        """Take a snapshot and return its path. Without a name, the server chooses one."""
        snapshot = posixpath.join(path, ".snapshot", name or "")
        if not name or self.look(snapshot):
            return str(self.once("CREATESNAPSHOT", path, snapshotname=name or None))
        self.send_and_verify("CREATESNAPSHOT", path, lambda: self.look(snapshot) is not None, snapshotname=name)
        return snapshot

    def delete_snapshot(self, path: str, name: str) -> None:
        """Delete a snapshot."""
        snapshot = posixpath.join(path, ".snapshot", name)
        self.send_and_verify("DELETESNAPSHOT", path, lambda: self.look(snapshot) is None, snapshotname=name)


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _value(body: bytes, path: str) -> Any:
    try:
        return next(iter((json.loads(body or b"null") or {}).values()), None)
    except (ValueError, AttributeError):
        raise os_error(errno.EPROTO, path, "the reply is not WebHDFS: check the address") from None
