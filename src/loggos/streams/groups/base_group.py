"""What coordinators of both kinds of group have in common: one event after another, and one command at a time on its way to the
log. What is asked while that is out waits for `settled`.

- Pure: handed the time (ms of a clock that only rises), answers by the functions that come with an event.
- The log has the last word (rules.py): where it shows what was not made here, all is taken from there anew.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import Final

from loggos.base.state_machine import Command
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.records import Group
from loggos.streams.groups.rules import Groups

NEVER_MS: Final = 1 << 62


class BaseGroup(ABC):
    """`propose(command)`: to the log; `settled` must follow. `due_ms`: when to call `tick` at the latest."""

    def __init__(self, name: str, log: Groups, propose: Callable[[Command], None], now_ms: int) -> None:
        self.name, self._log, self._propose, self._now_ms = name, log, propose, now_ms
        self._waiting: deque[tuple[Callable[[], None], Callable[[Code], None]]] = deque()
        self._on_applied: Callable[[], None] | None = None  # what follows once the log has taken the command that is out
        self.due_ms = NEVER_MS
        self.is_unloaded = False  # another broker coordinates it
        self._stored = self._read_row()

    def tick(self, now_ms: int) -> None:
        """Time has passed."""
        if self._on_applied is None:
            self._enqueue(now_ms, self._expire_deadlines, lambda error: None)

    def on_proposal_done(self, now_ms: int, is_done: bool) -> None:
        """What became of the command that was proposed."""
        then, self._on_applied = self._on_applied, None
        if self.is_unloaded or then is None:
            return
        self._now_ms = max(self._now_ms, now_ms)
        if is_done:
            self._stored = self._read_row()
            then()
        else:
            self._reload()
        self._drain()

    def on_row_changed(self, now_ms: int) -> None:
        """The log says something of this group."""
        row, known = self._read_row(), self._stored
        is_known = (row.generation, row.is_assigned, row.leader) == (known.generation, known.is_assigned, known.leader)
        if self._on_applied is None and not is_known:
            self._now_ms = max(self._now_ms, now_ms)
            self._reload()

    def unload(self) -> None:
        """Another broker coordinates it from now on: its members look for that."""
        self.is_unloaded, self.due_ms, self._on_applied = True, NEVER_MS, None
        self._reject_waiters()
        self._drain()

    @property
    def is_idle(self) -> bool:
        """Nothing is lost if it is forgotten here."""
        return not (self.has_members or self._waiting or self._on_applied)

    # --- what each kind does its own way -------------------------------------------------------------------------------------

    @property
    @abstractmethod
    def state(self) -> str:
        """As Apache Kafka names it to its users."""

    @abstractmethod
    def record_activity(self, now_ms: int, member: str) -> None:
        """It said something else, such as how far it has read."""

    @property
    @abstractmethod
    def has_members(self) -> bool:
        """Or somebody who is about to be one?"""

    @abstractmethod
    def _load_members(self) -> None:
        """Its members, each with a full fresh session."""

    @abstractmethod
    def _reject_waiters(self) -> None:
        """Whoever waits for an answer hears that this is not the coordinator."""

    @abstractmethod
    def _expire_deadlines(self) -> None: ...

    # --- one at a time -------------------------------------------------------------------------------------------------------

    def _reload(self) -> None:
        self._reject_waiters()
        self._stored = self._read_row()
        self._load_members()

    def _enqueue(self, now_ms: int, event: Callable[[], None], reject: Callable[[Code], None]) -> None:
        self._now_ms = max(self._now_ms, now_ms)
        self._waiting.append((event, reject))
        self._drain()

    def _drain(self) -> None:
        while self._waiting and self._on_applied is None:
            event, reject = self._waiting.popleft()
            if self.is_unloaded:
                reject(Code.NOT_COORDINATOR)
            else:
                event()

    def _submit(self, command: Command, then: Callable[[], None]) -> None:
        assert self._on_applied is None
        self._on_applied = then
        self._propose(command)

    def _read_row(self) -> Group:
        return self._log.groups.get(self.name) or Group(self.name)

    def _schedule(self, at_ms: int) -> None:
        self.due_ms = min(self.due_ms, at_ms)
