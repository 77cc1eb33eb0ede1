"""The WebHDFS operations for features that Loggos lacks, such as erasure coding.

Queries return a fixed value or are rejected, and all changes are rejected.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpResponse
from loggos.files.webhdfs.call import Operations, WebHdfsCall, json

_HOT: Final = {
    "copyOnCreateFile": False, "creationFallbacks": [], "id": 7, "name": "HOT", "replicationFallbacks": ["ARCHIVE"],
    "storageTypes": ["DISK"],
}  # fmt: skip
_UNSUPPORTED: Final = {
    "Symlinks not supported": ("PUT CREATESYMLINK",),
    "Storage policies are not supported: each node stores its replicas on one disk": (
        "PUT SETSTORAGEPOLICY", "POST UNSETSTORAGEPOLICY", "PUT SATISFYSTORAGEPOLICY", "PUT SETQUOTABYSTORAGETYPE"
    ),
    "Erasure coding is not supported: use SETREPLICATION": (
        "GET GETECPOLICIES", "GET GETECCODECS", "PUT ENABLEECPOLICY", "PUT DISABLEECPOLICY", "PUT SETECPOLICY",
        "POST UNSETECPOLICY",
    ),
    # On this error, Hadoop's Java client falls back to GETSNAPSHOTDIFF.
    "GETSNAPSHOTDIFFLISTING is not supported: use GETSNAPSHOTDIFF": ("GET GETSNAPSHOTDIFFLISTING",),
}  # fmt: skip


async def _unsupported(reason: str, call: WebHdfsCall) -> HttpResponse:
    raise FilesError(ErrorKind.UNSUPPORTED, reason)


async def _of_any_path(value: object, call: WebHdfsCall) -> HttpResponse:
    await call.require_inode()
    return json(value)


async def _link_target(call: WebHdfsCall) -> HttpResponse:
    await call.require_inode()
    raise FilesError(ErrorKind.IO, f"Path {call.path} is not a symbolic link")


OPERATIONS: Operations = {
    **{
        (each.split()[0], each.split()[1]): partial(_unsupported, reason)
        for reason, operations in _UNSUPPORTED.items()
        for each in operations
    },
    ("GET", "GETSTORAGEPOLICY"): partial(_of_any_path, {"BlockStoragePolicy": _HOT}),
    ("GET", "GETALLSTORAGEPOLICY"): partial(_of_any_path, {"BlockStoragePolicies": {"BlockStoragePolicy": [_HOT]}}),
    ("GET", "GETECPOLICY"): partial(_of_any_path, None),
    ("GET", "GETLINKTARGET"): _link_target,
}
