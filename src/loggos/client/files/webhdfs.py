"""The operations of WebHDFS in one user's name, on absolute paths, and what is done when an answer is lost.

Rules
- A read is asked again; a file's bytes go on at the offset reached, as long as the path names the same file (by its id).
- A change that may be made twice is sent again. One that takes a name away or gives one (rename, delete, concat, snapshots) is
  settled by looking, and sent again if it has not happened: of two such requests only one can succeed.
- Any other, above all an append, is never sent twice: OutcomeUnknown.
"""

from __future__ import annotations

import errno
import json
import posixpath
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from loggos.client.errors import ConnectError, LockLost, OutcomeUnknown
from loggos.client.files.connections import RequestBody
from loggos.client.files.errors import UnencodableName, os_error
from loggos.client.files.failover import NodeSelector, WebHdfsRequest, read_all
from loggos.client.files.limits import LOST_RESPONSES_MAX, PIECE_BYTES, SCAN_TIMEOUTS, UPLOAD_TIMEOUTS

FileStatus = dict[str, Any]  # the protocol's FileStatus

_METHODS: Final = {"APPEND": "POST", "CONCAT": "POST", "TRUNCATE": "POST", "DELETE": "DELETE", "DELETESNAPSHOT": "DELETE"}
_REDIRECTED: Final = ("CREATE", "APPEND", "OPEN", "GETFILECHECKSUM")
_SCANS: Final = ("GETFILECHECKSUM", "GETSNAPSHOTDIFF", "FSCK")
_LOGGOS_ONLY: Final = ("FSCK", "GETNODES", "SETNODE", "SCRUB", "BALANCE")


@dataclass(frozen=True, slots=True)
class WebHdfs:
    """`lock`: the path and token that every change carries."""

    nodes: NodeSelector
    user: str
    lock: tuple[str, int] | None = None

    def _request(
        self, method: str, op: str, path: str, options: dict[str, Any], body: RequestBody | None = None
    ) -> WebHdfsRequest:
        query: dict[str, Any] = {"op": op, "user.name": self.user, **options}
        if op in _LOGGOS_ONLY and not self.nodes.is_loggos:
            raise os_error(errno.ENOTSUP, path, f"only Loggos answers {op}, and this server is another: use its own tools")
        if self.lock is not None and method != "GET":
            if not self.nodes.is_loggos:  # it would ignore the lock
                raise os_error(errno.ENOTSUP, path, "only Loggos enforces a lock on files, and this server is another")
            query["lock"], query["locktoken"] = self.lock
        if op in _REDIRECTED and self.nodes.is_loggos:
            query["data"] = True
        texts = {name: _text(value) for name, value in query.items() if value is not None}
        return WebHdfsRequest(method, path, texts, body, SCAN_TIMEOUTS if op in _SCANS else UPLOAD_TIMEOUTS if body else 1)

    # --- reading ---------------------------------------------------------------------------------------------------------------

    def get(self, op: str, path: str = "/", **options: Any) -> Any:
        """The reply's one value. Options that are None are left out."""
        return _value(self.nodes.send(self._request("GET", op, path, options), read_all), path)

    def status(self, path: str, **options: Any) -> FileStatus:
        if (found := self.look(path, **options)) is None:
            raise os_error(errno.ENOENT, path)
        return found

    def look(self, path: str, **options: Any) -> FileStatus | None:
        """None: nothing is there."""
        try:
            return dict(self.get("GETFILESTATUS", path, **options))
        except (FileNotFoundError, NotADirectoryError, UnencodableName):
            return None

    def version(self, path: str) -> FileStatus:
        """Returns the status that `read` takes. Loggos adds how often the file was truncated; HDFS ignores the parameter."""
        return self.status(path, truncations=True)

    def _identity(self, path: str) -> int | None:
        return (self.look(path) or {}).get("fileId")

    def listing(self, path: str) -> Iterator[tuple[str, FileStatus]]:
        """A folder's entries with their paths, page by page; of a file, itself."""
        last = None
        while True:
            page = self.get("LISTSTATUS_BATCH", path, startafter=last)
            entries = page["partialListing"]["FileStatuses"]["FileStatus"]
            for status in entries:
                last = status["pathSuffix"]
                if "/" in last or last in (".", ".."):  # a download would leave its folder
                    raise os_error(errno.EPROTO, path, f"the server lists {last!r}, which is no name")
                yield posixpath.join(path, last) if last else path, status
            if not entries or not page["remainingEntries"]:
                return

    def content(self, path: str, start: int = 0, end: int | None = None) -> bytes:
        """What the file has of this range. By one request, so it is one version however often the file is replaced."""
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
        status = self.version(path)
        return b"".join(self.read(path, status, *slice(start, end).indices(status["length"])[:2]))

    def read(self, path: str, version: FileStatus, start: int, end: int) -> Iterator[bytes]:
        """Exactly these bytes of this version of the file, in pieces. OSError ESTALE: it was replaced or cut."""
        breaks = 0
        while start < end:
            request = self._request("GET", "OPEN", path, {"offset": start, "length": end - start})
            try:
                with self.nodes.send(request, lambda reply: reply) as reply:
                    self._check_same(path, version, end)  # only now has the server chosen what it sends
                    while piece := reply.read(PIECE_BYTES):
                        start, breaks = start + len(piece), 0
                        yield piece
            except OutcomeUnknown:
                self.nodes.avoid(reply.origin)
            except OSError:
                self._check_same(path, version, end)
                raise
            if (breaks := breaks + 1) > LOST_RESPONSES_MAX:
                raise os_error(errno.EIO, path, f"every reply breaks off at byte {start:,}: check the file with fsck")

    def _check_same(self, path: str, version: FileStatus, length: int) -> None:
        status = self.version(path)
        was_truncated = status["length"] < length or status.get("truncations", 0) > version.get("truncations", float("inf"))
        if status["fileId"] != version["fileId"] or was_truncated:
            raise os_error(
                errno.ESTALE, path, "it was replaced or cut while it was being read: open it again, or read a snapshot"
            )

    # --- changing --------------------------------------------------------------------------------------------------------------

    def once(self, op: str, path: str, body: RequestBody | None = None, **options: Any) -> Any:
        """A change that is never sent twice."""
        try:
            return _value(self.nodes.send(self._request(_METHODS.get(op, "PUT"), op, path, options, body), read_all), path)
        except OutcomeUnknown as error:
            raise OutcomeUnknown(f"{op} of {path} may or may not have been done ({error}): look before you repeat it") from error

    def set(self, op: str, path: str = "/", **options: Any) -> Any:
        """A change that does no harm when it is made twice."""
        return self.settled(op, path, lambda: False, **options)

    def settled(self, op: str, path: str, is_done: Callable[[], bool | None], **options: Any) -> Any:
        """A change whose lost answer `is_done` stands in for; None: that cannot be told any more."""
        try:
            return self.once(op, path, **options)
        except OutcomeUnknown as error:
            doubt = error
        try:
            for _ in range(LOST_RESPONSES_MAX):
                if (verdict := is_done()) is None:
                    break
                try:
                    return verdict or self.once(op, path, **options)
                except OutcomeUnknown:
                    continue
                except (OSError, LockLost):
                    if (verdict := is_done()) is False:
                        raise
                    if verdict:  # the first request was late, and won
                        return True
        except ConnectError as error:
            raise doubt from error
        raise doubt

    def check_writable(self, path: str) -> None:
        """Raises PermissionError if the path exists and this user may not write it."""
        with suppress(FileNotFoundError):
            self.get("CHECKACCESS", path, fsaction="-w-")

    def overwrite(self, old: str, new: str) -> None:
        """Renames `old` to `new`, unless CREATE would refuse to overwrite `new` because of its permission or lease."""
        if not self.nodes.is_loggos:
            self.check_writable(new)
        self.rename(old, new, overwrite=True, ascreate=True)

    def rename(self, old: str, new: str, overwrite: bool = False, **options: Any) -> None:
        identity = self.status(old)["fileId"]

        def is_done() -> bool | None:
            return False if self._identity(old) == identity else self._identity(new) == identity or None

        try:
            self.settled("RENAME", old, is_done, destination=new, renameoptions="OVERWRITE" if overwrite else "NONE", **options)
        except OSError as error:
            if not str(error.strerror).endswith("must both be directories"):  # a plain IOException
                raise
            unlike = errno.EISDIR if self.status(old)["type"] == "FILE" else errno.ENOTDIR
            raise os_error(unlike if overwrite else errno.EEXIST, new) from None

    def delete(self, path: str, recursive: bool = False) -> None:
        if path == "/":
            raise os_error(errno.EINVAL, path, "the root cannot be deleted")
        identity = self.status(path)["fileId"]
        self.settled("DELETE", path, lambda: self._identity(path) != identity, recursive=recursive)

    def concat(self, path: str, sources: Sequence[str]) -> None:
        if any("," in source for source in sources):
            raise os_error(errno.EINVAL, path, "WebHDFS cannot concatenate files with a comma in their paths: rename them")
        length = sum([self.status(one)["length"] for one in (path, *sources)])

        def is_done() -> bool | None:
            return False if self.look(sources[0]) else self.status(path)["length"] == length or None

        self.settled("CONCAT", path, is_done, sources=",".join(sources))

    def create_snapshot(self, path: str, name: str | None) -> str:
        made = posixpath.join(path, ".snapshot", name or "")
        if not name or self.look(made):
            return str(self.once("CREATESNAPSHOT", path, snapshotname=name or None))
        self.settled("CREATESNAPSHOT", path, lambda: self.look(made) is not None, snapshotname=name)
        return made

    def delete_snapshot(self, path: str, name: str) -> None:
        gone = posixpath.join(path, ".snapshot", name)
        self.settled("DELETESNAPSHOT", path, lambda: self.look(gone) is None, snapshotname=name)


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _value(body: bytes, path: str) -> Any:
    try:
        return next(iter((json.loads(body or b"null") or {}).values()), None)
    except (ValueError, AttributeError):
        raise os_error(errno.EPROTO, path, "the reply is not WebHDFS: check the address") from None
