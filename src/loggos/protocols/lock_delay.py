"""How lock-delay travels over the ZooKeeper protocol (docs/decisions/coordination.md).

    setACL  PREFIX/.lock-delay    with the one entry `lock-delay:MILLISECONDS` sets a delay, and `lock-delay:none` removes it
    getData PREFIX/.lock-delay    returns a JSON list of `LockDelay`
    getData LOCK/.lock-losses     returns a JSON list of `LockLoss`, the latest first

These znodes are not stored and not listed. They lie below the path that they describe, so chroots and grants apply to them.
"""

from __future__ import annotations

import re
from typing import Final, Literal

import msgspec

DELAY_ZNODE: Final = "/.lock-delay"
LOSSES_ZNODE: Final = "/.lock-losses"
DELAY_SCHEME: Final = "lock-delay"
NO_DELAY: Final = "none"
DELAY_MS_MAX: Final = 3_600_000  # bounds how long a dead holder keeps a resource unavailable
DELAYS_MAX: Final = 200  # prefixes with a delay; their list must fit a reply of 1 MiB even if the paths are long
PLACEHOLDER_OWNER: Final = 1  # the ephemeralOwner of a placeholder; session ids start at 256

_PLACEHOLDER_NAME: Final = re.compile(r"(_c_)?(0{32}|0{8}(-0{4}){3}-0{12}).+\d{10}")
_PLACEHOLDER_TEXT: Final = re.compile(r"lock-delay of (\d{1,10}) ms")

LossReason = Literal["expired", "task-ended", "broken"]


class LockDelay(msgspec.Struct, frozen=True):
    """The lock-delay of the locks at and below the path `prefix`."""

    prefix: str
    delay_ms: int


class LockLoss(msgspec.Struct, frozen=True):
    """A record that a holder lost its lock. A release or a closed session is not a loss.

    - `reason`: its session "expired", its task of the fleet ended ("task-ended"), or another session deleted it ("broken").
    - `identifier`: the start of the data of the holder's znode, or "" unless the znode's ACL let everyone read it.
    - `lost_ms`: the leader's wall time. `delay_ms`: the lock-delay that followed, or 0.
    - `broken_by`: the user, or else the IP address, that broke the lock or ended its delay early.
    """

    reason: LossReason
    token: int
    identifier: str
    session: int
    is_shared: bool
    lost_ms: int
    delay_ms: int = 0
    broken_by: str = ""


def is_placeholder(znode: str) -> bool:
    """Return whether a znode's name or path is that of a placeholder, which keeps a lost lock unavailable during its delay."""
    return _PLACEHOLDER_NAME.fullmatch(znode.rpartition("/")[2]) is not None


def placeholder_text(delay_ms: int) -> str:
    """Return the data of a placeholder, which lock libraries show as the name of the holder."""
    return f"lock-delay of {delay_ms} ms"


def placeholder_ends_ms(text: str, created_ms: int) -> int | None:
    """Return the earliest wall time at which a placeholder with this data and ctime ends, or None for any other data."""
    match = _PLACEHOLDER_TEXT.fullmatch(text)
    return created_ms + int(match[1]) if match else None
