"""Turns ZooKeeper's error codes into exceptions that name the cause and a fix."""

from __future__ import annotations

import re

from kazoo.exceptions import (
    BadArgumentsError,
    InvalidACLError,
    KazooException,
    NoAuthError,
    NoChildrenForEphemeralsError,
    NoNodeError,
    NotReadOnlyCallError,
    QuotaExceededError,
)

from loggos.base.errors import ClientError
from loggos.client.connection.driver import Driver
from loggos.client.errors import LockRefused, OutcomeUnknown, Refused, combined_error

_EXPLANATIONS: dict[type[KazooException], str] = {
    NoNodeError: "the folder above is not there and could not be made: if the address ends in a path, make that one first",
    NoAuthError: "this connection has no right to do so: connect with auth=, or change the node's ACL",
    InvalidACLError: "the default_acl of this connection names nobody: connect with auth=, or with another default_acl",
    NotReadOnlyCallError: "it takes no writes now, as a rule for want of room on the disks: `loggos status` says why",
    NoChildrenForEphemeralsError: "the folder is an ephemeral node, which can have no children: use another path",
}
# the characters that ZooKeeper's PathUtils.java rejects
_ILLEGAL_CHARACTER = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff\U00010000-\U0010ffff]")


def check_path_characters(path: str) -> None:
    """Raise ClientError if `path` contains a character that ZooKeeper does not allow.

    This cannot be left to the server: a path that is not valid UTF-8, as a file name may be, would end kazoo's connection
    permanently.
    """
    if illegal := _ILLEGAL_CHARACTER.search(path):
        raise ClientError(f"{path!r} is no path for this: servers take no {illegal[0]!r} in one")


async def explain_lock_error(driver: Driver, path: str, error: KazooException) -> LockRefused:
    """Return the exception to raise when a lock node could not be created or listed under `path`."""
    if isinstance(error, LockRefused):
        return error
    return combined_error(
        LockRefused, type(error), f"the server refused a place in the queue at {path}: {await _reason(driver, path, error)}"
    )


async def explain_write_error(driver: Driver, path: str, error: KazooException) -> Refused:
    """Return the exception to raise when the znode at `path` could not be changed, or a child could not be created."""
    return await explain_error(driver, path, error, f"the server refused a change at {path}")


async def explain_error(driver: Driver, path: str, error: KazooException, failure: str) -> Refused:
    """Return a Refused whose message starts with `failure`, or `error` itself if it already is a Refused."""
    if isinstance(error, Refused):
        return error
    return combined_error(Refused, type(error), f"{failure}: {await _reason(driver, path, error)}")


async def _reason(driver: Driver, path: str, error: KazooException) -> str:
    if isinstance(error, QuotaExceededError):
        return await _describe_limit(driver, path)
    if isinstance(error, BadArgumentsError):
        return f"it takes no such path ({len(path.encode())} bytes, and 50 for a name; Loggos takes 4096): use a shorter one"
    return _EXPLANATIONS.get(type(error), f"it gave {type(error).__name__} as its reason: see its log")


async def _describe_limit(driver: Driver, path: str) -> str:
    """Describe the quota that was exceeded: the child limit of the nearest existing ancestor, or the session's node limit."""
    parent = path
    try:
        while (stat := await driver.call(driver.session.client.exists_async, parent or "/")) is None and parent:
            parent = parent.rpartition("/")[0]
    except (KazooException, OutcomeUnknown):
        return "a limit on the number of nodes is reached"
    children = 0 if stat is None else int(stat.numChildren)
    full = f"{parent or '/'} has {children:,} children, and may have no more: spread them over several folders"
    if parent != path:
        return full
    return f"either {full}; or this session has all the ephemeral nodes that it may have: release some, or use another connection"
