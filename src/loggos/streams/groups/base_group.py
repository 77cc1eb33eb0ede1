"""The base class of groups that use the classic protocol or the consumer protocol (KIP-848).

A group processes one event (a request or a timeout) at a time, and has at most one command in flight to the metadata log. Events
that arrive meanwhile wait for `on_proposal_done`.

- A group does no I/O. It is given the monotonic time in milliseconds, and responds through each event's callback.
- The replicated state machine is authoritative (commands.py). If it shows a change that this coordinator did not make, the group
  is reloaded from it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from typing import Final

from loggos.base.state_machine import Command
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.commands import Groups
from loggos.streams.groups.table_rows import Group

NEVER_MS: Final = 1 << 62


class BaseGroup(ABC):
    """The coordinator's in-memory state of one consumer group, which handles the group's requests and timeouts one at a time.

    The group calls `propose(command)` to send a command to the metadata log, and its owner must then call `on_proposal_done`.
    `due_ms` is the latest monotonic time at which `tick` must be called.
    """

    def __init__(self, name: str, tables: Groups, propose: Callable[[Command], None], now_ms: int) -> None:
        self.name = name
        self._tables = tables
        self._propose = propose
        self._now_ms = now_ms
        self._waiting: deque[tuple[Callable[[], None], Callable[[Code], None]]] = deque()
        self._on_applied: Callable[[], None] | None = None  # runs once the command in flight has been applied
        self.due_ms = NEVER_MS
        self.is_unloaded = False  # set when another broker has become the coordinator
        self._stored = self._read_row()

    def tick(self, now_ms: int) -> None:
        """Act on the session and rebalance timeouts that have expired by `now_ms`."""
        if self._on_applied is None:
            self._enqueue(now_ms, self._expire_deadlines, lambda error: None)

    def on_proposal_done(self, now_ms: int, is_done: bool) -> None:
        """Resume a consumer group's requests after the change that it proposed to the metadata log has succeeded or failed.

        `is_done` is true on success. Otherwise the group's in-memory state is reloaded from the replicated metadata.
        """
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
        """Reload the group from the metadata if another coordinator has changed its generation, leader or assignment."""
        row = self._read_row()
        known = self._stored
        is_known = (row.generation, row.is_assigned, row.leader) == (known.generation, known.is_assigned, known.leader)
        if self._on_applied is None and not is_known:
            self._now_ms = max(self._now_ms, now_ms)
            self._reload()

    def unload(self) -> None:
        """Stop coordinating the group. Waiting members get NOT_COORDINATOR, and look for the next coordinator."""
        self.is_unloaded = True
        self.due_ms = NEVER_MS
        self._on_applied = None
        self._reject_waiters()
        self._drain()

    @property
    def is_idle(self) -> bool:
        """Whether the group has no members, waiting requests or metadata change in flight, so it can be dropped from memory."""
        return not (self.has_members or self._waiting or self._on_applied)

    # --- implemented by each protocol -------------------------------------------------------------------------------------------

    @property
    @abstractmethod
    def state(self) -> str:
        """The group's state, by the name that Apache Kafka reports."""

    @abstractmethod
    def record_activity(self, now_ms: int, member: str) -> None:
        """Renew a member's session, because it sent another request such as an offset commit."""

    @property
    @abstractmethod
    def has_members(self) -> bool:
        """Whether the group has members, or clients that are about to become members."""

    @abstractmethod
    def _load_members(self) -> None:
        """Load the group's members from the replicated metadata, and restart the session timeout of each."""

    @abstractmethod
    def _reject_waiters(self) -> None:
        """Fail all pending requests with NOT_COORDINATOR."""

    @abstractmethod
    def _expire_deadlines(self) -> None:
        """Handle the session and rebalance timeouts that have expired, and set `due_ms` to when the next one expires."""

    # --- the event queue --------------------------------------------------------------------------------------------------------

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
        return self._tables.groups.get(self.name) or Group(self.name)

    def _schedule(self, at_ms: int) -> None:
        self.due_ms = min(self.due_ms, at_ms)
