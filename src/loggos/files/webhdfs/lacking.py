"""What Hadoop has and Loggos has not. Who asks is told what is true here; who wants it otherwise is refused."""

from __future__ import annotations

from functools import partial
from typing import Final

from loggos.files.errors import Kind, Refusal
from loggos.files.webhdfs.call import Call, Operations, json
from loggos.files.webhdfs.http import Reply

_HOT: Final = {
    "copyOnCreateFile": False, "creationFallbacks": [], "id": 7, "name": "HOT", "replicationFallbacks": ["ARCHIVE"],
    "storageTypes": ["DISK"],
}  # fmt: skip
_UNSUPPORTED: Final = {
    "Symlinks not supported": ("PUT CREATESYMLINK",),
    "Storage policies are not supported: every replica lies on its node's one disk": (
        "PUT SETSTORAGEPOLICY", "POST UNSETSTORAGEPOLICY", "PUT SATISFYSTORAGEPOLICY", "PUT SETQUOTABYSTORAGETYPE"
    ),
    "Erasure coding is not supported: use SETREPLICATION": (
        "GET GETECPOLICIES", "GET GETECCODECS", "PUT ENABLEECPOLICY", "PUT DISABLEECPOLICY", "PUT SETECPOLICY",
        "POST UNSETECPOLICY",
    ),
    "Delegation tokens are not supported: there is no authentication": ("PUT RENEWDELEGATIONTOKEN", "PUT CANCELDELEGATIONTOKEN"),
    "GETSNAPSHOTDIFFLISTING is not supported: use GETSNAPSHOTDIFF": ("GET GETSNAPSHOTDIFFLISTING",),  # Java's client then does
}  # fmt: skip


async def _unsupported(why: str, call: Call) -> Reply:
    raise Refusal(Kind.UNSUPPORTED, why)


async def _of_any_path(value: object, call: Call) -> Reply:
    await call.node()
    return json(value)


async def _link_target(call: Call) -> Reply:
    await call.node()
    raise Refusal(Kind.IO, f"Path {call.path} is not a symbolic link")


OPERATIONS: Operations = {
    **{(each.split()[0], each.split()[1]): partial(_unsupported, why) for why, those in _UNSUPPORTED.items() for each in those},
    ("GET", "GETSTORAGEPOLICY"): partial(_of_any_path, {"BlockStoragePolicy": _HOT}),
    ("GET", "GETALLSTORAGEPOLICY"): partial(_of_any_path, {"BlockStoragePolicies": {"BlockStoragePolicy": [_HOT]}}),
    ("GET", "GETECPOLICY"): partial(_of_any_path, None),
    ("GET", "GETDELEGATIONTOKEN"): partial(_of_any_path, {"Token": None}),
    ("GET", "GETLINKTARGET"): _link_target,
}
