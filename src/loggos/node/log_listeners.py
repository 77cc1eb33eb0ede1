"""Helpers for `LogListener`, the callbacks through which the replicated log notifies a service.

There are base classes with empty callbacks, and the lists of callbacks that the log calls.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from operator import call
from typing import Any

from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import LogListener


class BaseLogListener:
    """A base class for subscribers of the replicated log, with callbacks that do nothing. Override the ones that you need."""

    def wants_reply(self, command: bytes) -> bool:
        """Return whether replies for a client must be encoded when the log `command` is applied. The default is False."""
        return False

    def has_waiters(self) -> bool:
        """Return whether clients of this log subscriber are waiting for commits. The default is False.

        If they are, the leader announces each commit to this node at once, and not with a later message.
        """
        return False

    def needs_every_command(self) -> bool:
        """Return whether this log subscriber must get the callback `applied` for every command. The default is True.

        With False, the state machine may apply common commands on an optimised path that skips that callback.
        """
        return True

    def applied_fast(self, index: Index, result: Any) -> None:
        """Receive the result of a log command that was applied on an optimised path, which skips the callback `applied`."""

    def applied(self, index: Index, command: bytes, outcome: Any) -> None: ...

    def batch_done(self, index: Index) -> None: ...

    def interrupted(self) -> None: ...

    def leader_changed(self, leader: NodeId, is_self: bool) -> None: ...

    def restored(self) -> None: ...

    def on_peer_message(self, sender: NodeId, message: bytes) -> None: ...


class TableListener(BaseLogListener):
    """A subscriber whose `batch_done` only looks for changes in tables, and is skipped while all its `watches` are empty.

    It sets `watches` to results of `Table.watch` before it subscribes, and clears them when it has handled the changes.
    """

    watches: Sequence[dict[Any, None]]


class Callbacks:
    """The bound methods of some `listeners`, in their order, as one list for each callback. Empty defaults are left out."""

    def __init__(self, listeners: Iterable[LogListener] = ()) -> None:
        self.listeners = tuple(listeners)
        self.fast_listeners = [listener for listener in self.listeners if _implements(listener, "applied_fast")]
        self.needs_every_command = [listener.needs_every_command for listener in self.listeners]
        self.wants_reply = self._methods("wants_reply")
        self.has_waiters = self._methods("has_waiters")
        self.applied = self._methods("applied")
        self.on_event = self._methods("on_event")
        self.on_expired = self._methods("on_expired")
        self.on_peer_message = self._methods("on_peer_message")

    def _methods(self, name: str) -> list[Callable[..., Any]]:
        return [getattr(listener, name) for listener in self.listeners if _implements(listener, name)]


class Listeners:
    """The subscribers of the replicated log in one process: those `of` each state machine, and `all` of them.

    They are called in the order of subscription, except that the listeners of one state machine are called together.
    """

    def __init__(self, machines: Collection[int]) -> None:
        self.of = dict.fromkeys(machines, Callbacks())
        self.all: list[LogListener] = []
        self._subscribed: dict[int, Callbacks] = {}  # in the order of each state machine's first subscription
        self._has_waiters: list[Callable[[], bool]] = []
        self._batch_done: list[tuple[Callable[[Index], None], Sequence[dict[Any, None]] | None]] = []

    def add(self, machine: int, listener: LogListener) -> None:
        """Add a listener for a state machine. The lists are replaced, so a callback may add one too."""
        assert machine in self.of, machine
        self.of[machine] = self._subscribed[machine] = Callbacks((*self.of[machine].listeners, listener))
        self.all = [each for callbacks in self._subscribed.values() for each in callbacks.listeners]
        self._has_waiters = [each for callbacks in self._subscribed.values() for each in callbacks.has_waiters]
        self._batch_done = [
            (each.batch_done, each.watches if isinstance(each, TableListener) else None)
            for each in self.all
            if _implements(each, "batch_done")
        ]

    def has_waiters(self) -> bool:
        """Return whether clients of any listener are waiting for commits."""
        return any(map(call, self._has_waiters))

    def batch_done(self, index: Index, may_change_tables: bool = True) -> None:
        """Report that a log entry, whose last operation has the zxid `index`, is applied, to the listeners that it concerns."""
        for batch_done, watches in self._batch_done:
            if watches is None or (may_change_tables and any(watches)):
                batch_done(index)

    def on_peer_message(self, machine: int, sender: NodeId, message: bytes) -> None:
        """Pass a message from the same service on node `sender` to the listeners of a state machine, if this process has it."""
        if machine in self.of:
            for on_peer_message in self.of[machine].on_peer_message:
                on_peer_message(sender, message)


def _implements(listener: LogListener, name: str) -> bool:
    """Return whether a listener has the callback `name`, other than as the empty default."""
    return getattr(type(listener), name, None) not in (None, getattr(BaseLogListener, name, None))
