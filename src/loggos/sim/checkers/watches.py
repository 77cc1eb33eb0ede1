"""Checks ZooKeeper's watch guarantees.

A watch ends with its connection, so each connection is checked separately, in the order in which it received replies and events.
The rules are:

- watch-unasked: every event has a watch that an earlier reply registered and that has not fired yet.
- watch-wrong: a one-shot watch fires for the first matching change after its registration, and a persistent watch for every
  change, in order.
- watch-late: no reply has a zxid at or beyond a change whose event has not been received.
- watch-missed: a connection that lasts until the end of the history has received all its events. Any other has received those
  up to the zxid of its last ping reply.

A `get` or `exists` watch matches created, changed and deleted. A `children` watch matches children and deleted. A persistent
watch matches all four on its znode, and a recursive watch matches created, changed and deleted on its whole subtree. A connection
gets one event per deletion, however many watches it had on the znode.

A watch is checked only if the reply to the request that set it has a zxid. The zxids of events are checked if they are present.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from loggos.sim.checkers.history import NO_NODE, OK, Applied, History, Operation, Outcome, Violation, WatchEvent
from loggos.sim.checkers.model import MODELLED_CODES, Tree

DATA_KINDS = ("created", "changed", "deleted")
CHILD_KINDS = ("children", "deleted")


class WatchChange(NamedTuple):
    """A change to a znode that can trigger watches: its zxid, the event type and the path."""

    zxid: int
    kind: str
    path: str


class ChangeIndex:
    """All znode changes that can trigger watches, found by replaying the log, and indexed by path."""

    def __init__(self, log: Sequence[Applied], existing: Sequence[str]) -> None:
        tree = Tree()
        for path in existing:
            tree.add(path)
        self.all: list[WatchChange] = []
        self._by_path: dict[str, list[WatchChange]] = {}
        for entry in log:
            if entry.code not in MODELLED_CODES or (entry.request.kind == "expire" and entry.code != OK):
                continue
            tree.apply(entry.index, entry.session, entry.request)
            for kind, path in tree.events:
                change = WatchChange(entry.index, kind, path)
                self.all.append(change)
                self._by_path.setdefault(path, []).append(change)

    def first(self, path: str, kinds: tuple[str, ...], after: int) -> WatchChange | None:
        """Return the first change to the znode `path` after the zxid `after` whose watch event type is in `kinds`, or None."""
        changes = self._by_path.get(path, [])
        start = bisect_right(changes, after, key=lambda change: change.zxid)
        return next((change for change in changes[start:] if change.kind in kinds), None)

    def every(self, path: str, recursive: bool, after: int) -> list[WatchChange]:
        """Return, in order, the znode changes after the zxid `after` that a persistent watch on `path` must report.

        With `recursive`, the watch covers the whole subtree.
        """
        if not recursive:
            return [change for change in self._by_path.get(path, []) if change.zxid > after]
        below = path.rstrip("/") + "/"
        return [
            change
            for change in self.all
            if change.zxid > after and change.kind in DATA_KINDS and (change.path == path or change.path.startswith(below))
        ]


class PersistentWatch:
    """A persistent watch, with the changes that it must report and the number that it has delivered."""

    def __init__(self, path: str, recursive: bool, due: list[WatchChange]) -> None:
        self.path = path
        self.recursive = recursive
        self.due = due
        self.delivered = 0

    def next(self) -> WatchChange | None:
        """Return the next znode change for which this watch must deliver an event, or None if it has delivered all."""
        return self.due[self.delivered] if self.delivered < len(self.due) else None

    def covers(self, event: WatchEvent) -> bool:
        """Return whether this persistent ZooKeeper watch can have triggered `event`, judging by the event's path and type."""
        if not self.recursive:
            return event.path == self.path
        return event.kind in DATA_KINDS and (event.path == self.path or event.path.startswith(self.path.rstrip("/") + "/"))


class ConnectionWatches:
    """Checks the watch guarantees for one client connection, by replaying the replies and events that it received."""

    def __init__(self, name: tuple[int, int], changes: ChangeIndex, violations: list[Violation]) -> None:
        self.name = name
        self.changes = changes
        self.violations = violations
        self.one_shot: dict[tuple[str, tuple[str, ...]], int] = {}  # (path, kinds) -> index at registration
        self.persistent: list[PersistentWatch] = []

    def report(self, rule: str, message: str) -> None:
        """Record that the ZooKeeper watch guarantee `rule` was violated on this client connection, as `message` describes."""
        self.violations.append(Violation(rule, f"connection {self.name[1]} of session {self.name[0]}: {message}"))

    def replied(self, operation: Operation) -> None:
        """Check that the reply to a ZooKeeper `operation` did not arrive before the watch event for a change that it reflects.

        Then start or stop tracking the watch that the operation set or removed, if any.
        """
        reply = operation.reply
        if reply is None or operation.outcome is not Outcome.KNOWN:
            return
        if reply.zxid > 0:
            self.check_not_late(operation, reply.zxid)
        request = operation.request
        if request.kind == "remove_watches" and reply.code == OK:
            self.one_shot = {key: index for key, index in self.one_shot.items() if key[0] != request.path}
            self.persistent = [watch for watch in self.persistent if watch.path != request.path]
        elif request.kind == "add_watch" and reply.code == OK and reply.zxid > 0:
            due = self.changes.every(request.path, request.recursive, reply.zxid)
            self.persistent.append(PersistentWatch(request.path, request.recursive, due))
        elif request.watch and self.registers(operation) and reply.zxid > 0:
            kinds = CHILD_KINDS if request.kind == "children" else DATA_KINDS
            self.one_shot.setdefault((request.path, kinds), reply.zxid)

    def registers(self, operation: Operation) -> bool:
        """Return whether a ZooKeeper read that asked for a watch has set one, given its reply.

        A successful read has, and so has an `exists` on a missing znode.
        """
        assert operation.reply is not None
        return operation.reply.code == OK or (operation.request.kind == "exists" and operation.reply.code == NO_NODE)

    def due_changes(self) -> list[WatchChange]:
        """Return, for each active watch, the next znode change in the log that must trigger it."""
        due = [self.changes.first(path, kinds, index) for (path, kinds), index in self.one_shot.items()]
        due += [watch.next() for watch in self.persistent]
        return [change for change in due if change is not None]

    def check_not_late(self, operation: Operation, zxid: int) -> None:
        """Record a violation for each watched change up to `zxid` whose event did not arrive before the reply to `operation`."""
        for change in self.due_changes():
            if change.zxid <= zxid:
                description = f"{operation.request.kind} {operation.request.path} (operation {operation.sequence})"
                self.report("watch-late", f"the reply to {description} at {zxid} came before the event of {_describe(change)}")
                self._forget(change)

    def received(self, event: WatchEvent) -> None:
        """Record a violation unless a watch was waiting for `event`, and `event` is the next change that it must report."""
        expected = self._take(event)
        if not expected:
            self.report("watch-unasked", f"no watch was waiting for {event.kind} {event.path} at zxid {event.zxid}")
            return
        for change in expected:
            if change is None or not self.matches(event, change):
                wanted = "nothing" if change is None else _describe(change)
                self.report("watch-wrong", f"received {event.kind} {event.path} at zxid {event.zxid}, expected {wanted}")

    def matches(self, event: WatchEvent, change: WatchChange) -> bool:
        """Return whether a watch `event` that a client received has the type, path and zxid (if any) of the znode `change`."""
        return event.kind == change.kind and event.path == change.path and event.zxid in (0, change.zxid)

    def _take(self, event: WatchEvent) -> list[WatchChange | None]:
        """Mark the ZooKeeper watches that `event` matches as fired, and return the znode change that each should have reported.

        The result has None for a watch whose znode had no further change. One-shot watches are removed.
        """
        expected: list[WatchChange | None] = []
        for kinds in (DATA_KINDS, CHILD_KINDS):
            key = (event.path, kinds)
            if event.kind in kinds and key in self.one_shot:
                expected.append(self.changes.first(event.path, kinds, self.one_shot.pop(key)))
        for watch in self.persistent:
            if watch.covers(event):
                expected.append(watch.next())
                watch.delivered += 1
        return expected

    def _forget(self, change: WatchChange) -> None:
        """Stop expecting a client to receive the watch event for the znode `change`.

        The checker has already recorded a violation because that event is late, and must not record it again.
        """
        for key, index in list(self.one_shot.items()):
            if self.changes.first(*key, index) == change:
                del self.one_shot[key]
        for watch in self.persistent:
            if watch.next() == change:
                watch.delivered += 1

    def check_not_missed(self, upto: int | None = None) -> None:
        """Record a violation for each watch whose znode changed, up to the zxid `upto` if given, but whose event never came."""
        for change in self.due_changes():
            if upto is None or change.zxid <= upto:
                self.report("watch-missed", f"never received {_describe(change)}")


def check_watches(
    history: History, alive: Sequence[tuple[int, int]] = (), existing: Sequence[str] = ("/zookeeper",)
) -> list[Violation]:
    """Check the clients' watch events against the log, and return the violations of ZooKeeper's watch guarantees.

    `alive` lists the (session, connection) pairs that were open, with nothing in flight, when the history ended. Only these must
    have received all their events; the others, those up to their last ping reply. `existing` lists the znodes that existed before
    the history began.
    """
    violations: list[Violation] = []
    changes = ChangeIndex(history.log, existing)
    received: dict[tuple[int, int], list[Operation | WatchEvent]] = {}
    for operation in history.operations:
        if operation.returned_at is not None:
            received.setdefault((operation.session, operation.connection), []).append(operation)
    for event in history.events:
        received.setdefault((event.session, event.connection), []).append(event)
    for name, items in sorted(received.items(), key=lambda pair: pair[0]):
        connection = ConnectionWatches(name, changes, violations)
        for item in sorted(items, key=_receive_order):
            if isinstance(item, WatchEvent):
                connection.received(item)
            else:
                connection.replied(item)
        if name in alive:
            connection.check_not_missed()
        elif name in history.ping_zxids:
            connection.check_not_missed(history.ping_zxids[name])
    return violations


def _receive_order(item: Operation | WatchEvent) -> tuple[int, float, bool]:
    """Return a key that sorts replies and watch events in the order in which the client received them.

    It compares the recorded position, and then the time. At equal times, the event is assumed to be first.
    """
    if isinstance(item, WatchEvent):
        return item.order, item.at, False
    assert item.returned_at is not None
    return item.order, item.returned_at, True


def _describe(change: WatchChange) -> str:
    return f"{change.kind} {change.path} at {change.zxid}"
