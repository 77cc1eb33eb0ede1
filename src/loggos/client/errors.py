"""What can go wrong for a user of the client, one class per thing that the user would do differently.

Every message says what happened, to what, and what to do. `LockLost` is the one that matters: from the moment it can be raised,
another process may be the holder, and nothing more must be written in the lock's name.
"""

from __future__ import annotations

from typing import TypeVar

from kazoo.exceptions import KazooException

from loggos.base.errors import ClientError, LoggosError

R = TypeVar("R", bound="Refused")


class ConnectError(LoggosError):
    """No server of the list answered in time, or the connection is gone for good."""


class OutcomeUnknown(LoggosError):
    """The connection broke, or the time was up, while a write was under way: it was applied once or not at all. Read before
    repeating it.
    """


class WriteRefused(ClientError):
    """A guarded write was refused for a reason of its own (no such node, another version, …): nothing of it was applied.

    `position` counts the caller's own operations from 0; the protocol's own error is `__cause__`.
    """

    def __init__(self, message: str, position: int) -> None:
        super().__init__(message)
        self.position = position


class Refused(ClientError):
    """The server refused to make or change a node: a limit, a missing right, a path that it does not take. The message names it.

    It is the protocol's own error as well, so that `except kazoo.exceptions.NoAuthError` catches it, too.
    """


class VersionChanged(ClientError):
    """Somebody else wrote first: nothing was written. Read, then decide."""


class ConfigError(ClientError):
    """Settings do not fit their type: those that were to be written, and nothing was; or those that are stored."""


class LockError(LoggosError):
    """The root of what locks and elections raise."""


class LockTimeout(LockError):
    """The lock was not acquired in time. No place in its queue is left behind."""


class Unreachable(LockTimeout, ConnectError):
    """Not acquired because no server could be reached in the time given, which says nothing of who holds the lock."""


class QueueMixed(LockError):
    """Others stand in the queue whose clients would not wait for us: both could hold the lock at once, so neither place was
    taken nor is one held on. The message says who they are, and which names they wait for.
    """


class LockRefused(LockError, Refused):
    """The server refused a place in the queue."""


def combined_error(own_class: type[R], kind: type[KazooException], message: str) -> R:
    """An error of ours that is also one of the protocol's."""
    rebuild = (combined_error, (own_class, kind, message))  # for pickle, which finds classes by their names
    both = type(own_class.__name__, (own_class, kind), {"__module__": __name__, "__reduce__": lambda _: rebuild})
    error: R = both(message)
    return error


class BarrierTimeout(LockTimeout):
    """Not all parties came to the barrier in time, or not all have left it. Whoever calls has withdrawn from it."""


class LockLost(LockError):
    """The lock is no longer held, or can no longer be known to be held: stop working in its name."""


class NotHeld(LockError, RuntimeError):
    """Released, or never acquired, by whoever calls. `threading` raises a RuntimeError there."""
