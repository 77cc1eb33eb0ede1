"""Turns ZooKeeper's error codes into exceptions that name the cause and a fix."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kazoo.exceptions import (
    BadArgumentsError,
    InvalidACLError,
    KazooException,
    NoAuthError,
    NoChildrenForEphemeralsError,
    NodeExistsError,
    NoNodeError,
    NotReadOnlyCallError,
    QuotaExceededError,
    UnimplementedError,
)

from loggos.base.errors import ClientError
from loggos.base.limits import CHILDREN_BYTES_MAX_BEFORE_LEVEL_4, PATH_BYTES_MAX
from loggos.client.errors import LockRefused, OutcomeUnknown, Refused, combined_error
from loggos.protocols.znode_ttl import TTL_REQUIREMENT
from loggos.security.denials import ask_for_grant

if TYPE_CHECKING:
    from loggos.client.connection.driver import Driver

_EXPLANATIONS: dict[type[KazooException], str] = {
    NoNodeError: "the parent znode is missing and could not be created: if the address has a chroot, create that first",
    NoAuthError: "permission denied: connect with auth=, or change the znode's ACL",
    InvalidACLError: "the default_acl of this connection is invalid: connect with auth=, or with another default_acl",
    NotReadOnlyCallError: "the server is read-only, usually because its disks are full: see `loggos status`",
    NoChildrenForEphemeralsError: "the parent is an ephemeral znode, which can have no children: use another path",
    NodeExistsError: "the znode exists: set its data, or use another path",
    UnimplementedError: f"the server lacks this operation: {TTL_REQUIREMENT}",
}
_FULL_PARENT_CHILDREN_MIN = CHILDREN_BYTES_MAX_BEFORE_LEVEL_4 // PATH_BYTES_MAX  # fewer always fit, even with the longest names
# the characters that ZooKeeper's PathUtils.java rejects
_ILLEGAL_CHARACTER = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff\U00010000-\U0010ffff]")


def check_path_characters(path: str) -> None:
    """Raise ClientError if `path` contains a character that ZooKeeper does not allow.

    This cannot be left to the server: a path that is not valid UTF-8, as a file name may be, would end kazoo's connection
    permanently.
    """
    if illegal := _ILLEGAL_CHARACTER.search(path):
        raise ClientError(f"invalid path {path!r}: the character {illegal[0]!r} is not allowed")


def checked_path(path: str) -> str:
    """Return `path` unchanged. Raises ClientError unless it is a valid absolute znode path other than the root."""
    first, *parts = path.split("/") if isinstance(path, str) else ["not a string"]
    if first or not parts or any(part in ("", ".", "..") for part in parts):
        raise ClientError(f"invalid path {path!r}: use an absolute path without a trailing slash, such as /locks/report")
    check_path_characters(path)
    return path


async def explain_lock_error(driver: Driver, path: str, error: KazooException) -> LockRefused:
    """Convert kazoo's `error` from creating or listing a lock's znodes under `path` into a LockRefused that names a fix."""
    if isinstance(error, LockRefused):
        return error
    return combined_error(
        LockRefused, type(error), f"the server rejected a lock node under {path}: {await _reason(driver, path, error)}"
    )


async def explain_write_error(driver: Driver, path: str, error: KazooException) -> Refused:
    """Convert kazoo's `error` from changing the znode `path`, or from creating a child, into a Refused that names a fix."""
    return await explain_error(driver, path, error, f"the server rejected a change at {path}")


async def explain_error(driver: Driver, path: str, error: KazooException, failure: str) -> Refused:
    """Convert kazoo's `error` for the znode `path` into a Refused exception that names the cause and a fix.

    Its message starts with the text `failure`. An error that already is a Refused is returned unchanged.
    """
    if isinstance(error, Refused):
        return error
    return combined_error(Refused, type(error), f"{failure}: {await _reason(driver, path, error)}")


def describe_denial(user: str, path: str, operation: str = "") -> str:
    """Explain a NoAuth error of a secured cluster. ZooKeeper's protocol does not say whether a grant or an ACL has caused it."""
    return f"permission denied: {ask_for_grant(user, 'coordination', path, operation)}, or check the znode's ACL"


async def _reason(driver: Driver, path: str, error: KazooException) -> str:
    if isinstance(error, NoAuthError) and driver.session.profile is not None:
        return describe_denial(driver.session.profile.user, driver.session.client.chroot + path)
    if isinstance(error, QuotaExceededError):
        return "; or ".join(["a hard quota is used up: see `loggos znode quota ls`", *await _possible_limits(driver, path)])
    if isinstance(error, BadArgumentsError):
        return f"invalid path ({len(path.encode())} bytes, plus 50 for a node name; Loggos allows 4096): use a shorter one"
    return _EXPLANATIONS.get(type(error), f"{type(error).__name__}: see the server's log")


async def _possible_limits(driver: Driver, path: str) -> list[str]:
    """Describe the server's own limits that may have caused a QuotaExceeded error at `path`.

    The nearest existing ancestor may have too many children, or the session too many ephemeral znodes.
    """
    parent = path
    try:
        while True:
            stat = await driver.call(driver.session.client.exists_async, parent or "/")
            if stat is not None or not parent:
                break
            parent = parent.rpartition("/")[0]
    except (KazooException, OutcomeUnknown):
        return ["a limit on the number of znodes is reached"]
    children = 0 if stat is None else int(stat.numChildren)
    limits = []
    if children >= _FULL_PARENT_CHILDREN_MIN:
        limits.append(f"{parent or '/'} is full with {children:,} children: spread them over several parents")
    if parent == path:
        limits.append("this session has reached its limit of ephemeral znodes: release some, or use another connection")
    return limits
