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
    NoNodeError: "the parent znode is missing and could not be created: if the address has a chroot, create that first",
    NoAuthError: "permission denied: connect with auth=, or change the znode's ACL",
    InvalidACLError: "the default_acl of this connection is invalid: connect with auth=, or with another default_acl",
    NotReadOnlyCallError: "the server is read-only, usually because its disks are full: see `loggos status`",
    NoChildrenForEphemeralsError: "the parent is an ephemeral znode, which can have no children: use another path",
}
# the characters that ZooKeeper's PathUtils.java rejects
_ILLEGAL_CHARACTER = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff\U00010000-\U0010ffff]")


def check_path_characters(path: str) -> None:
    """Raise ClientError if `path` contains a character that ZooKeeper does not allow.

    This cannot be left to the server: a path that is not valid UTF-8, as a file name may be, would end kazoo's connection
    permanently.
    """
    if illegal := _ILLEGAL_CHARACTER.search(path):
        raise ClientError(f"invalid path {path!r}: the character {illegal[0]!r} is not allowed")


async def explain_lock_error(driver: Driver, path: str, error: KazooException) -> LockRefused:
    """Return the exception to raise when a lock node could not be created or listed under `path`."""
    if isinstance(error, LockRefused):
        return error
    return combined_error(
        LockRefused, type(error), f"the server rejected a lock node under {path}: {await _reason(driver, path, error)}"
    )


async def explain_write_error(driver: Driver, path: str, error: KazooException) -> Refused:
    """Return the exception to raise when the znode at `path` could not be changed, or a child could not be created."""
    return await explain_error(driver, path, error, f"the server rejected a change at {path}")


async def explain_error(driver: Driver, path: str, error: KazooException, failure: str) -> Refused:
    """Return a Refused whose message starts with `failure`, or `error` itself if it already is a Refused."""
    if isinstance(error, Refused):
        return error
    return combined_error(Refused, type(error), f"{failure}: {await _reason(driver, path, error)}")


async def _reason(driver: Driver, path: str, error: KazooException) -> str:
    if isinstance(error, QuotaExceededError):
        return await _describe_limit(driver, path)
    if isinstance(error, BadArgumentsError):
        return f"invalid path ({len(path.encode())} bytes, plus 50 for a node name; Loggos allows 4096): use a shorter one"
    return _EXPLANATIONS.get(type(error), f"{type(error).__name__}: see the server's log")


async def _describe_limit(driver: Driver, path: str) -> str:
    """Describe the quota that was exceeded: the child limit of the nearest existing ancestor, or the session's node limit."""
    parent = path
    try:
        while (stat := await driver.call(driver.session.client.exists_async, parent or "/")) is None and parent:
            parent = parent.rpartition("/")[0]
    except (KazooException, OutcomeUnknown):
        return "a limit on the number of znodes is reached"
    children = 0 if stat is None else int(stat.numChildren)
    full = f"{parent or '/'} has {children:,} children, which is the limit: spread them over several parents"
    if parent != path:
        return full
    return f"either {full}; or this session has reached its limit of ephemeral znodes: release some, or use another connection"
