"""Bookkeeping for read barriers, which wait until this node has applied every acknowledged write, like ZooKeeper's `sync`.

Callers in one event loop iteration share one request to the leader, and each is answered once.

    waiting (no leader yet) → requested from the engine → granted at a slot → that slot is applied → done(index)

If the deadline passes in any of these states, the caller gets done(None).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from loggos.base.ids import Index, Slot

BarrierCallback = Callable[[Index | None], None]


@dataclass(slots=True)
class _Round:
    deadline: float
    callers: list[BarrierCallback]
    slot: int = -1  # the slot at which it was granted


class BarrierQueue:
    """A queue of the callers in one process that wait until a local read is linearizable, as with ZooKeeper's `sync`."""

    def __init__(self, timeout_s: float, first_context: int = 0) -> None:
        """Create a queue of callers that wait for a linearizable read, and that fail after `timeout_s`.

        Its requests to the leader are numbered from `first_context`. That number must differ after each restart, so that a late
        reply from before the restart is not mistaken for a current one.
        """
        self._timeout_s = timeout_s
        self._next = first_context
        self.waiting: list[BarrierCallback] = []  # the callers whose request has not been sent to the leader
        self._waiting_since = 0.0
        self._requested: dict[int, _Round] = {}
        self._granted: list[_Round] = []

    def add(self, done: BarrierCallback, now: float) -> None:
        """Queue a callback that gets the log index once a local read is linearizable, or None on a timeout."""
        if not self.waiting:
            self._waiting_since = now
        self.waiting.append(done)

    @property
    def has_pending(self) -> bool:
        """Whether any caller that waits for a linearizable read has not been answered yet."""
        return bool(self.waiting or self._requested or self._granted)

    def start(self) -> int:
        """Combine all callers that wait for a linearizable read into one request to the leader, and return the request's id.

        The request has the deadline of the oldest caller.
        """
        self._next += 1
        self._requested[self._next] = _Round(self._waiting_since + self._timeout_s, self.waiting)
        self.waiting = []
        return self._next

    def granted(self, context: int, slot: Slot) -> None:
        """Record the leader's answer to the linearizable read request with id `context`: `slot` must be applied before the read.

        A negative slot is a rejection, and that request's callers retry until their deadline.
        """
        found = self._requested.pop(context, None)
        if found is None:
            return
        if slot < 0:
            since = found.deadline - self._timeout_s
            self._waiting_since = min(since, self._waiting_since) if self.waiting else since
            self.waiting = found.callers + self.waiting
            return
        found.slot = slot
        self._granted.append(found)

    def complete_applied(self, applied: Slot, index: Index) -> None:
        """Complete the linearizable reads that waited for a log slot up to `applied`, which this node has applied.

        Each caller's callback receives `index`, the node's current zxid.
        """
        if self._granted:
            ready = [r for r in self._granted if r.slot <= applied]
            self._granted = [r for r in self._granted if r.slot > applied]
            _answer(ready, index)

    def expire(self, now: float) -> None:
        """Fail the linearizable reads whose deadline has passed at the time `now`, by calling their callbacks with None."""
        late = [r for r in (*self._requested.values(), *self._granted) if r.deadline <= now]
        if late:
            self._requested = {context: r for context, r in self._requested.items() if r.deadline > now}
            self._granted = [r for r in self._granted if r.deadline > now]
            _answer(late, None)
        if self.waiting and self._waiting_since + self._timeout_s <= now:
            callers = self.waiting
            self.waiting = []
            _answer([_Round(now, callers)], None)

    def fail_all(self) -> None:
        """Pass None to all callers that wait for a linearizable read, because the process is stopping."""
        rounds = [*self._requested.values(), *self._granted, _Round(0.0, self.waiting)]
        self._requested = {}
        self._granted = []
        self.waiting = []
        _answer(rounds, None)


def _answer(rounds: list[_Round], index: Index | None) -> None:
    for each in rounds:
        for done in each.callers:
            done(index)
