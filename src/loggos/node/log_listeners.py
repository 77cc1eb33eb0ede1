"""Helpers for `LogListener`: a base class with empty callbacks, and a composite for several listeners of one state machine.

A composite calls its listeners in the order in which they subscribed. `Outbox.proposer` identifies the proposer of the command
that is being applied.
"""

from __future__ import annotations

from typing import Any

from loggos.base.errors import InternalError
from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import LogListener


class BaseLogListener:
    """A `LogListener` that wants no replies and is notified of every command. Override the callbacks that you need."""

    def wants_reply(self, command: bytes) -> bool:
        return False

    def has_waiters(self) -> bool:
        return False

    def needs_every_command(self) -> bool:
        return True

    def applied_fast(self, index: Index, result: Any) -> None:
        raise InternalError("a command took the fast path although a listener needs every command")

    def applied(self, index: Index, command: bytes, outcome: Any) -> None: ...

    def batch_done(self, index: Index) -> None: ...

    def interrupted(self) -> None: ...

    def leader_changed(self, leader: NodeId, is_self: bool) -> None: ...

    def restored(self) -> None: ...

    def on_peer_message(self, sender: NodeId, message: bytes) -> None: ...


class CompositeListener:
    """A `LogListener` that passes every call on to several listeners."""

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
    """Return one listener that notifies `present`, if there is one, and then `listener`."""
    if present is None:
        return listener
    return CompositeListener((*flatten_listeners(present), listener))


def flatten_listeners(listener: LogListener | None) -> tuple[LogListener, ...]:
    """Return the individual listeners behind a listener that may be a composite or None."""
    if isinstance(listener, CompositeListener):
        return listener.listeners
    return () if listener is None else (listener,)
