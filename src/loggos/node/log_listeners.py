"""Helpers for `LogListener`, the callbacks through which the replicated log notifies a service.

There is a base class with empty callbacks, and a composite that calls several listeners of one state machine in the order in
which they subscribed.
"""

from __future__ import annotations

from typing import Any

from loggos.base.errors import InternalError
from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import LogListener


class BaseLogListener:
    """A base class for subscribers of the replicated log, with callbacks that do nothing. Override the ones that you need."""

    def wants_reply(self, command: bytes) -> bool:
        """Return False: no client of this listener waits for the command's replies."""
        return False

    def has_waiters(self) -> bool:
        """Return False: this listener does not need to learn of commits without delay."""
        return False

    def needs_every_command(self) -> bool:
        """Return True: `applied` must be called for every command, so the state machine may not bypass it."""
        return True

    def applied_fast(self, index: Index, result: Any) -> None:
        """Raise InternalError, because no command may bypass `applied` while a listener needs every command."""
        raise InternalError("a command took the fast path although a listener needs every command")

    def applied(self, index: Index, command: bytes, outcome: Any) -> None: ...

    def batch_done(self, index: Index) -> None: ...

    def interrupted(self) -> None: ...

    def leader_changed(self, leader: NodeId, is_self: bool) -> None: ...

    def restored(self) -> None: ...

    def on_peer_message(self, sender: NodeId, message: bytes) -> None: ...


class CompositeListener:
    """A subscriber of the replicated log that passes every callback on to several other subscribers, in order."""

    def __init__(self, listeners: tuple[LogListener, ...]) -> None:
        self.listeners = listeners

    def wants_reply(self, command: bytes) -> bool:
        return True in [listener.wants_reply(command) for listener in self.listeners]  # a list, so that every listener is called

    def has_waiters(self) -> bool:
        return any(listener.has_waiters() for listener in self.listeners)

    def needs_every_command(self) -> bool:
        for listener in self.listeners:  # noqa: SIM110  # called for every write, so it avoids a generator
            if listener.needs_every_command():
                return True
        return False

    def applied_fast(self, index: Index, result: Any) -> None:
        for listener in self.listeners:
            listener.applied_fast(index, result)

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        for listener in self.listeners:
            listener.applied(index, command, outcome)

    def batch_done(self, index: Index) -> None:
        for listener in self.listeners:
            listener.batch_done(index)

    def interrupted(self) -> None:
        for listener in self.listeners:
            listener.interrupted()

    def leader_changed(self, leader: NodeId, is_self: bool) -> None:
        for listener in self.listeners:
            listener.leader_changed(leader, is_self)

    def restored(self) -> None:
        for listener in self.listeners:
            listener.restored()

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        for listener in self.listeners:
            listener.on_peer_message(sender, message)


def combine_listeners(present: LogListener | None, listener: LogListener) -> LogListener:
    """Return one log listener that notifies the existing listener `present`, if there is one, and then `listener`."""
    if present is None:
        return listener
    return CompositeListener((*flatten_listeners(present), listener))


def flatten_listeners(listener: LogListener | None) -> tuple[LogListener, ...]:
    """Return the members of a composite log listener, a plain listener as a tuple of one, and None as an empty tuple."""
    if isinstance(listener, CompositeListener):
        return listener.listeners
    return () if listener is None else (listener,)
