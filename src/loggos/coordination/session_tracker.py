"""Session heartbeats and expiry. Every node relays heartbeats to the leader, and only the leader expires sessions.

- Any byte from a client is a heartbeat of its session. A node collects heartbeats and periodically sends them to the leader, in
  messages that bypass the replicated log.
- The leader gives each session a lease of the length of its timeout (base/leases.py).
- A lease runs from the later of the session's last heartbeat and its last applied write, because the heartbeat for that write may
  be delayed or lost.
- The EXPIRE log command names the zxid of the session's last write as the leader saw it. The state machine rejects the command if
  the session has written or reconnected since.

See docs/internals/safety-rules.md, rule 13.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from typing import Final, Protocol

from loggos.base.errors import OverloadedError
from loggos.base.ids import NO_NODE, Index, NodeId, SessionId
from loggos.base.interfaces import Log
from loggos.base.leases import LeaseClock, Leases
from loggos.base.limits import EXPIRE_RETRY_MS, SESSION_BUCKET_MS
from loggos.coordination.commands import MACHINE_ID, ExpireItem, encode_expire
from loggos.coordination.state_machine import CoordinationStateMachine

# samples of the log's progress kept for leases: 100 s of them, or more with longer steps if session timeouts are longer
SESSION_MARKS_MAX: Final = 1_024
SESSIONS_EXPIRED_PER_COMMAND_MAX: Final = 64  # bounds the work of one EXPIRE (safety rule 16)
SESSIONS_EXPIRED_PER_TICK_MAX: Final = 256  # expirations proposed per tick: 5,000 sessions per second
SESSIONS_PER_HEARTBEAT_MAX: Final = 8_192  # session ids per heartbeat message to the leader: 64 KB


class HeartbeatSource(Protocol):
    """The interface of a client connection whose activity keeps its session alive.

    `heartbeat_pending` is set if the client has sent something since this node last relayed heartbeats to the leader.
    """

    session: SessionId
    heartbeat_pending: bool


class ApplyTimeline:
    """Maps a log index (zxid) to the time by which it was applied, from periodic samples of (index, time).

    The result is never too early, and is late by at most about one sampling interval.
    """

    def __init__(self, marks_max: int = SESSION_MARKS_MAX) -> None:
        self._marks_max = marks_max
        self._step_ms = SESSION_BUCKET_MS
        self._marks = [(Index(0), 0)]  # (index, time in ms), ascending in both

    def begin(self, index: Index, now_ms: int) -> None:
        """Reset the history of when each zxid was applied: every zxid up to `index` counts as applied at the time `now_ms`."""
        self._marks = [(index, now_ms)]

    def record(self, index: Index, now_ms: int) -> None:
        """Record that the log was applied up to `index` by `now_ms`. At most one such sample per sampling interval is kept."""
        last_index, last_ms = self._marks[-1]
        if index > last_index and now_ms - last_ms >= self._step_ms:
            self._marks.append((index, now_ms))

    def is_full(self) -> bool:
        """Return whether the number of (log index, time) samples has reached its limit, so that `trim` must be called."""
        return len(self._marks) >= self._marks_max

    def trim(self, before_ms: int) -> None:
        """Drop the (log index, time applied) samples that are older than `before_ms`, to bound their memory.

        If many remain, keep every other one and sample half as often.
        """
        first = max(bisect_left(self._marks, before_ms, key=lambda mark: mark[1]) - 1, 0)
        del self._marks[:first]
        if len(self._marks) > self._marks_max // 2:
            self._step_ms *= 2
            self._marks = self._marks[::2]

    def applied_at_ms(self, index: Index, now_ms: int) -> int:
        """Return the time by which the log entry `index` was applied, or `now_ms` if it is newer than the last recorded entry."""
        at = bisect_left(self._marks, (index,))
        return self._marks[at][1] if at < len(self._marks) else now_ms


class SessionTracker:
    """Keeps ZooKeeper sessions alive by relaying this node's client heartbeats to the leader, and expires them on the leader."""

    def __init__(self, log: Log, machine: CoordinationStateMachine) -> None:
        self._log = log
        self._machine = machine  # a restore replaces its sessions
        self._pending_heartbeats: list[HeartbeatSource] = []
        self._clock = LeaseClock(log)
        self.leases: Leases[SessionId] = Leases()
        self._timeline = ApplyTimeline()
        self.leading = False
        self.expiries_proposed = 0

    @property
    def stalls(self) -> int:
        """How often this process has been paused for long, for example by swapping. Session timeouts exclude these pauses."""
        return self._clock.stalls

    def now_ms(self) -> int:
        """Return the time for session timeouts: the cluster's replicated monotonic clock, minus long pauses of this process."""
        return self._clock.now_ms()

    # --- session events ---------------------------------------------------------------------------------------------------------

    def record_heartbeat(self, client: HeartbeatSource) -> None:
        """Queue a heartbeat of the client's session, to be relayed to the leader.

        Callers skip this while `client.heartbeat_pending` is set, which means that one is queued already.
        """
        client.heartbeat_pending = True
        self._pending_heartbeats.append(client)

    def renew(self, *sessions: SessionId) -> None:
        """Restart the timeouts of those of the sessions that still exist."""
        now_ms = self._clock.now_ms()
        for session in sessions:
            state = self._machine.sessions.get(session)
            if state is not None:
                self.leases.grant(session, state.timeout_ms, now_ms)

    def session_ended(self, session: SessionId) -> None:
        """Stop tracking the timeout of a session that was closed or has expired."""
        self.leases.drop(session)

    def leader_changed(self, is_self: bool) -> None:
        """Record whether this node is the leader. On becoming the leader, it restarts the timeout of every session."""
        became_leader = is_self and not self.leading
        self.leading = is_self
        if became_leader:
            self.reset_leases()

    def reset_leases(self) -> None:
        """Restart the timeout of every session, because a newly elected leader does not know the earlier heartbeats."""
        now_ms = self.now_ms()
        self._timeline.begin(self._log.index, now_ms)
        self.leases.grant_all(self._machine.sessions, now_ms)

    # --- the tick --------------------------------------------------------------------------------------------------------

    def tick(self, monotonic_ms: int) -> None:
        """Relay this node's session heartbeats to the leader. On the leader, also expire the sessions that have timed out.

        Call it every HEARTBEAT_MS with the time of the monotonic clock.
        """
        self._clock.tick(monotonic_ms)
        if self._pending_heartbeats:
            self.relay_heartbeats()
        if self._machine.sessions:
            now_ms = self._clock.now_ms()
            self._record_progress(now_ms)
            if self.may_expire():
                self.expire(now_ms)

    def _record_progress(self, now_ms: int) -> None:
        self._timeline.record(self._log.index, now_ms)
        if self._timeline.is_full():
            longest_ms = max((state.timeout_ms for state in self._machine.sessions.values()), default=0)
            self._timeline.trim(now_ms - longest_ms)

    def relay_heartbeats(self) -> None:
        """Send the leader the ids of the sessions whose clients were active on this node, so that it restarts their timeouts.

        The ids are kept for later while no leader is known.
        """
        leader = self._log.leader
        if leader == NO_NODE and not self.leading:
            return
        clients, self._pending_heartbeats = self._pending_heartbeats, []
        sessions = [client.session for client in clients]
        for client in clients:
            client.heartbeat_pending = False
        if self.leading:
            self.renew(*sessions)
            return
        for first in range(0, len(sessions), SESSIONS_PER_HEARTBEAT_MAX):
            batch = sessions[first : first + SESSIONS_PER_HEARTBEAT_MAX]
            self._log.send_to_peer(leader, MACHINE_ID, struct.pack(f">{len(batch)}q", *batch))

    def receive_heartbeats(self, sender: NodeId, message: bytes) -> None:
        """Renew the sessions whose heartbeats another node has relayed. Ignored unless this node is the leader."""
        if not self.leading or len(message) % 8:
            return
        self.renew(*struct.unpack(f">{len(message) // 8}q", message))

    def may_expire(self) -> bool:
        """Return whether this node may expire sessions. Only the leader receives all heartbeats."""
        return self.leading

    def expire(self, now_ms: int) -> None:
        """Propose the expiry of the sessions that have timed out. Each is checked again later, in case the proposal is lost."""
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
