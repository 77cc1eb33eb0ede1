"""Read barriers of one node: callers of a loop turn share one context, and each caller is answered once.

    waiting (no leader yet) → asked (with the engine) → granted at a slot → met (that slot is applied here) → done(index)

A deadline ends any of them with done(None). Pure bookkeeping.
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
    slot: int = -1  # granted at


class BarrierQueue:
    def __init__(self, timeout_s: float, first_context: int = 0) -> None:
        """`first_context` must differ between lives of a node whose questions outlive it: a late answer to an earlier life proves
        nothing to this one."""
        self._timeout_s = timeout_s
        self._next = first_context
        self._waiting: list[BarrierCallback] = []
        self._waiting_since = 0.0
        self._requested: dict[int, _Round] = {}
        self._granted: list[_Round] = []

    def add(self, done: BarrierCallback, now: float) -> None:
        if not self._waiting:
            self._waiting_since = now
        self._waiting.append(done)

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting)

    @property
    def has_pending(self) -> bool:
        """Whether any caller has not been answered yet."""
        return bool(self._waiting or self._requested or self._granted)

    def start(self) -> int:
        """Everything that waits becomes one round, with the deadline of the oldest of it; its context for the engine."""
        self._next += 1
        self._requested[self._next] = _Round(self._waiting_since + self._timeout_s, self._waiting)
        self._waiting = []
        return self._next

    def granted(self, context: int, slot: Slot) -> None:
        """The engine's answer; a negative slot is a refusal, and its callers ask again until their deadline."""
        found = self._requested.pop(context, None)
        if found is None:
            return
        if slot < 0:
            since = found.deadline - self._timeout_s
            self._waiting_since = min(since, self._waiting_since) if self._waiting else since
            self._waiting = found.callers + self._waiting
            return
        found.slot = slot
        self._granted.append(found)

    def complete_applied(self, applied: Slot, index: Index) -> None:
        """Answer every round whose slot is applied."""
        if self._granted:
            ready = [r for r in self._granted if r.slot <= applied]
            self._granted = [r for r in self._granted if r.slot > applied]
            _answer(ready, index)

    def expire(self, now: float) -> None:
        late = [r for r in (*self._requested.values(), *self._granted) if r.deadline <= now]
        if late:
            self._requested = {context: r for context, r in self._requested.items() if r.deadline > now}
            self._granted = [r for r in self._granted if r.deadline > now]
            _answer(late, None)
        if self._waiting and self._waiting_since + self._timeout_s <= now:
            callers, self._waiting = self._waiting, []
            _answer([_Round(now, callers)], None)

    def fail_all(self) -> None:
        rounds = [*self._requested.values(), *self._granted, _Round(0.0, self._waiting)]
        self._requested, self._granted, self._waiting = {}, [], []
        _answer(rounds, None)


def _answer(rounds: list[_Round], index: Index | None) -> None:
    for each in rounds:
        for done in each.callers:
            done(index)
