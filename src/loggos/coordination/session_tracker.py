"""Which sessions live: touches travel to the leader, and the leader alone lets a session expire (rule 13).

Rules:
- Any byte from a client touches its session. A node gathers touches and relays them to the leader every heartbeat, outside
  the log.
- Only the leader expires, by the rules of all leases (base/leases.py).
- A lease runs from the last touch, and from the last command that was applied: its touch may still be on its way, or be lost.
- An EXPIRE names the session's last applied command as the leader saw it; the machine refuses it if the session acted since.

Must not know: connections' bytes, the tree.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Mapping
from typing import Protocol

from loggos.base.errors import OverloadedError
from loggos.base.ids import NO_NODE, Index, NodeId, SessionId
from loggos.base.interfaces import Log
from loggos.base.leases import LeaseClock, Leases
from loggos.base.limits import (
    EXPIRE_RETRY_MS,
    SESSION_BUCKET_MS,
    SESSION_MARKS_MAX,
    SESSIONS_EXPIRED_PER_COMMAND_MAX,
    SESSIONS_EXPIRED_PER_TICK_MAX,
    SESSIONS_PER_HEARTBEAT_MAX,
)
from loggos.coordination.commands import MACHINE_ID, ExpireItem, encode_expire


class SessionView(Protocol):
    """What liveness reads of a session of the machine."""

    timeout_ms: int
    last_seen: Index


class SessionsView(Protocol):
    """Where the sessions are; asked anew each time, since a snapshot replaces them."""

    @property
    def sessions(self) -> Mapping[SessionId, SessionView]: ...


class HeartbeatSource(Protocol):
    """A connection whose client sent something since the last relay."""

    session: SessionId
    heartbeat_pending: bool


class ApplyTimeline:
    """By when the log had come to an index, as the leader saw it: never too early, and late by little more than a step."""

    def __init__(self, marks_max: int = SESSION_MARKS_MAX) -> None:
        self._marks_max = marks_max
        self._step_ms = SESSION_BUCKET_MS
        self._marks = [(Index(0), 0)]  # rising in both

    def begin(self, index: Index, now_ms: int) -> None:
        """What was applied before counts as applied now."""
        self._marks = [(index, now_ms)]

    def record(self, index: Index, now_ms: int) -> None:
        last_index, last_ms = self._marks[-1]
        if index > last_index and now_ms - last_ms >= self._step_ms:
            self._marks.append((index, now_ms))

    def is_full(self) -> bool:
        return len(self._marks) >= self._marks_max

    def trim(self, before_ms: int) -> None:
        """Nobody asks for what was applied before then. If much is left, every other mark has to do."""
        first = max(bisect_left(self._marks, before_ms, key=lambda mark: mark[1]) - 1, 0)
        del self._marks[:first]
        if len(self._marks) > self._marks_max // 2:
            self._step_ms *= 2
            self._marks = self._marks[::2]

    def applied_at_ms(self, index: Index, now_ms: int) -> int:
        at = bisect_left(self._marks, (index,))
        return self._marks[at][1] if at < len(self._marks) else now_ms


class SessionTracker:
    """Touches and expiry of one node. `tick` every HEARTBEAT_MS with the monotonic clock."""

    def __init__(self, log: Log, machine: SessionsView) -> None:
        self._log = log
        self._machine = machine
        self._pending_heartbeats: list[HeartbeatSource] = []
        self._clock = LeaseClock(log)
        self.leases: Leases[SessionId] = Leases()
        self._timeline = ApplyTimeline()
        self.leading = False
        self.expiries_proposed = 0

    @property
    def stalls(self) -> int:
        return self._clock.stalls

    def now_ms(self) -> int:
        """Cell time as far as it may count against a session."""
        return self._clock.now_ms()

    # --- what happens to sessions ----------------------------------------------------------------------------------------

    def record_heartbeat(self, client: HeartbeatSource) -> None:
        """The first byte of a client since the last relay; `client.touched` keeps further ones from coming here."""
        client.heartbeat_pending = True
        self._pending_heartbeats.append(client)

    def renew(self, session: SessionId) -> None:
        """A full lease from now on, if the session still exists."""
        state = self._machine.sessions.get(session)
        if state is not None:
            self.leases.grant(session, state.timeout_ms, self.now_ms())

    def session_ended(self, session: SessionId) -> None:
        self.leases.drop(session)

    def leader_changed(self, is_self: bool) -> None:
        became_leader = is_self and not self.leading
        self.leading = is_self
        if became_leader:
            self.reset_leases()

    def reset_leases(self) -> None:
        """On becoming leader: what was heard of before is not known here (rule 13)."""
        now_ms = self.now_ms()
        self._timeline.begin(self._log.index, now_ms)
        self.leases.grant_all(self._machine.sessions, now_ms)

    # --- the tick --------------------------------------------------------------------------------------------------------

    def tick(self, monotonic_ms: int) -> None:
        self._clock.tick(monotonic_ms)
        self._record_progress()
        self.relay_heartbeats()
        if self.may_expire():
            self.expire()

    def _record_progress(self) -> None:
        now_ms = self.now_ms()
        self._timeline.record(self._log.index, now_ms)
        if self._timeline.is_full():
            longest_ms = max((state.timeout_ms for state in self._machine.sessions.values()), default=0)
            self._timeline.trim(now_ms - longest_ms)

    def relay_heartbeats(self) -> None:
        """Bring the gathered touches to the leader; without one they are kept."""
        leader = self._log.leader
        if not self._pending_heartbeats or (leader == NO_NODE and not self.leading):
            return
        clients, self._pending_heartbeats = self._pending_heartbeats, []
        sessions = [client.session for client in clients]
        for client in clients:
            client.heartbeat_pending = False
        if self.leading:
            for session in sessions:
                self.renew(session)
            return
        for first in range(0, len(sessions), SESSIONS_PER_HEARTBEAT_MAX):
            part = sessions[first : first + SESSIONS_PER_HEARTBEAT_MAX]
            self._log.send_to_peer(leader, MACHINE_ID, struct.pack(f">{len(part)}q", *part))

    def receive_heartbeats(self, sender: NodeId, message: bytes) -> None:
        """Touches that another node gathered."""
        if not self.leading or len(message) % 8:
            return
        for session in struct.unpack(f">{len(message) // 8}q", message):
            self.renew(SessionId(session))

    def may_expire(self) -> bool:
        """Only the leader hears of all touches."""
        return self.leading

    def expire(self) -> None:
        """Propose the end of sessions whose lease ran out; each is looked at again in case the proposal comes to nothing."""
        now_ms = self.now_ms()
        items = []
        for session in self.leases.pop_expired(now_ms, SESSIONS_EXPIRED_PER_TICK_MAX):
            state = self._machine.sessions.get(session)
            if state is None:
                continue
            left_ms = self._timeline.applied_at_ms(state.last_seen, now_ms) + state.timeout_ms - now_ms
            if left_ms > 0:
                self.leases.grant(session, left_ms, now_ms)
            else:
                items.append(ExpireItem(session, state.last_seen))
        for first in range(0, len(items), SESSIONS_EXPIRED_PER_COMMAND_MAX):
            self._propose(items[first : first + SESSIONS_EXPIRED_PER_COMMAND_MAX], now_ms)

    def _propose(self, items: list[ExpireItem], now_ms: int) -> None:
        again_ms = EXPIRE_RETRY_MS
        try:
            self._log.propose(MACHINE_ID, encode_expire(items))
            self.expiries_proposed += len(items)
        except OverloadedError:
            again_ms = 0
        for item in items:
            self.leases.grant(item.session, again_ms, now_ms)
