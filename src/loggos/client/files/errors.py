"""Converts a WebHDFS server's RemoteException into the exception that Python raises for local files."""

from __future__ import annotations

import errno
import json
import os
from typing import Final

from loggos.base.errors import ClientError
from loggos.base.task_identity import rejection_in_task
from loggos.client.errors import LockLost, OutcomeUnknown

_ERRNOS: Final = {
    "FileNotFoundException": errno.ENOENT,
    "FileAlreadyExistsException": errno.EEXIST,
    "AccessControlException": errno.EACCES,
    "AuthorizationException": errno.EACCES,
    "AuthenticationException": errno.EACCES,
    "InvalidToken": errno.EACCES,
    "SecurityException": errno.EACCES,
    "SnapshotAccessControlException": errno.EROFS,
    "SafeModeException": errno.EROFS,
    "ParentNotDirectoryException": errno.ENOTDIR,
    "PathIsNotDirectoryException": errno.ENOTDIR,
    "PathIsNotEmptyDirectoryException": errno.ENOTEMPTY,
    "AlreadyBeingCreatedException": errno.EBUSY,
    "NSQuotaExceededException": errno.EDQUOT,
    "DSQuotaExceededException": errno.EDQUOT,
    "PathComponentTooLongException": errno.ENAMETOOLONG,
    "XAttrNotFoundException": errno.ENODATA,
    "UnsupportedOperationException": errno.ENOTSUP,
    "IllegalArgumentException": errno.EINVAL,
    "HadoopIllegalArgumentException": errno.EINVAL,
    "InvalidPathException": errno.EINVAL,
    "AclException": errno.EINVAL,
    "SnapshotException": errno.EINVAL,
}
PROFILE_HINT: Final = "name a profile with $LOGGOS_PROFILE, profile= or --profile"
_RETRIABLE: Final = ("RetriableException", "StandbyException", "RecoveryInProgressException")


class RetriableError(Exception):
    """An internal exception for a WebHDFS request that had no effect, and that can be retried later or on another server."""


class UnencodableName(ClientError, OSError):
    """A file name is not valid UTF-8. This is an OSError, so that a copy of many files can skip that file and continue."""


def printable(text: str) -> str:
    """Escape control characters and undecodable bytes, so that a name cannot control the terminal."""
    if text.isprintable():
        return text
    letters = [
        chr(ord(letter) - 0xDC00).encode("unicode_escape").decode() if "\udc80" <= letter <= "\udcff" else letter
        for letter in text
    ]
    return "".join([letter if letter.isprintable() else letter.encode("unicode_escape").decode() for letter in letters])


def os_error(number: int, path: str, reason: str = "") -> OSError:
    """Return an instance of the OSError subclass for this errno."""
    return OSError(number, reason or os.strerror(number), path)


def error_from_response(status: int, body: bytes, path: str) -> Exception:
    """Return the Python exception, usually an OSError, for a WebHDFS error response to a request about `path`."""
    try:
        remote = json.loads(body)["RemoteException"]
        name = str(remote["exception"])
        reason = printable(str(remote["message"]).partition("\n")[0])
    except (ValueError, LookupError, TypeError):
        if status in (502, 503, 504):  # from a proxy
            return OutcomeUnknown(f"HTTP status {status}")
        if body.startswith(b"This port requires TLS"):
            return os_error(errno.EACCES, path, f"the cluster is secured: {PROFILE_HINT}")
        if status == 401:
            return os_error(errno.EACCES, path, "the server asks for authentication, and this client only names its user")
        return os_error(errno.EPROTO, path, f"HTTP status {status} with a reply that is not WebHDFS: check the address")
    if name in _RETRIABLE:
        return RetriableError(reason)
    if name == "OutcomeUnknownException":
        return OutcomeUnknown(reason)
    if name == "AuthenticationException":
        reason = rejection_in_task() or reason
    if name == "LockLostException":
        return LockLost(reason)
    if reason.startswith("Path is not a file") or reason.rstrip(".").endswith("already exists as a directory"):
        return os_error(errno.EISDIR, path)
    if reason.startswith("rename destination directory is not empty"):
        return os_error(errno.ENOTEMPTY, path, reason)
    if reason.endswith("(is not a directory)"):  # an AccessControlException, for all but the superuser
        return os_error(errno.ENOTDIR, path, reason)
    return os_error(_ERRNOS.get(name, errno.EIO), path, reason)
