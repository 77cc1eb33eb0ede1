"""The failure detector for registered broker and block store processes. It runs in the main (control) process of every node.

- On the leader, it receives all heartbeats, acknowledges them, and fences a registration whose lease has expired
  (base/leases.py). A node that was paused may wrongly believe that it still leads. So it acknowledges a heartbeat only after a
  later read barrier has confirmed its leadership; any later leader starts its leases after that.
- On every node, it fences a local process as soon as it exits. The leader also fences the registrations of a node whose control
  process has exited, because child processes exit with it.

A fence is proposed repeatedly until it is applied. Safety depends on epochs, never on this detector: a live process that is
fenced simply registers again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from loggos.base.errors import NotReadyError, OverloadedError
from loggos.base.ids import NO_NODE, Index, NodeId
from loggos.base.interfaces import Environment, Log, Priority
from loggos.base.leases import LeaseClock, Leases
from loggos.base.limits import REGISTRATION_RETRY_MS
from loggos.base.stopping import wait_until
from loggos.node.log_listeners import TableListener
from loggos.node.registrations.messages import LeaseAck, LeaseHeartbeat, decode, encode
from loggos.node.registrations.state_machine import (
    MEMBERS,
    Fence,
    FenceReason,
    MembersStateMachine,
    Registration,
    RegistrationKey,
)

EXPIRY_CHECK_MS_MAX: Final = 1_000  # after a pause of this process, a heartbeat can also shorten a lease
FENCES_PER_TICK_MAX: Final = 64  # each is one command (safety rule 16)
DEREGISTER_WAIT_MS: Final = 1_000  # a stopping node waits this long for the log to record that its processes exited


class FailureDetector(TableListener):
    """Fences the broker and block store processes that have exited or stopped sending heartbeats.

    Create it before the node's log replica starts.
    """

    def __init__(
        self,
        env: Environment,
        log: Log,
        machine: MembersStateMachine,
        node: NodeId,
        down_nodes: Callable[[], list[NodeId]] = list,
    ) -> None:
        self._env = env
        self._log = log
        self._machine = machine
        self._node = node
        self._down_nodes = down_nodes
        self._clock = LeaseClock(log)
        self._leases: Leases[RegistrationKey] = Leases()
        self._expiry_due_s = 0.0  # the monotonic time at which to look for expired leases
        self._exited: dict[str, int] = {}  # the incarnation of the last local process that exited, by kind
        # Each registration's latest unacknowledged heartbeat, and its sender.
        self._unconfirmed: dict[RegistrationKey, tuple[NodeId, LeaseHeartbeat]] = {}
        self._proposed_fences: dict[tuple[RegistrationKey, int], int] = {}  # when to repeat the fence for each epoch
        self._changed = machine.registrations.watch()
        self._is_leader = False
        self._stopped = False
        self.watches = (self._changed,)
        log.subscribe(MEMBERS, self)

    def stop(self) -> None:
        """Stop the periodic checks for dead processes."""
        self._stopped = True

    def process_exited(self, kind: str, incarnation: int) -> None:
        """Fence a child process of this node that has exited, even if its registration reaches the log only later.

        `incarnation` is the random number that identifies that start of the process.
        """
        self._exited[kind] = incarnation
        self._fence_exited()

    async def wait_until_recorded(self, can_commit: Callable[[], bool]) -> None:
        """Wait until the replicated log records that this node's exited broker and block store processes are dead (fenced).

        The wait ends after DEREGISTER_WAIT_MS at the latest, or when `can_commit()` reports that there is no quorum.
        """
        await wait_until(lambda: not self._exited_registrations() or not can_commit(), DEREGISTER_WAIT_MS / 1000)

    def is_fenced(self, kind: str, incarnation: int) -> bool:
        """Return whether the cluster has declared this node's broker or block store process dead (fenced), and has a leader.

        With a leader, a healthy process would register again, so one that stays fenced is probably hung. `kind` names the
        process, and `incarnation` is the random number that identifies its current start.
        """
        registration = self._machine.registrations.get((self._node, kind))
        return (
            registration is not None
            and registration.incarnation == incarnation
            and registration.is_fenced
            and self._log.leader != NO_NODE
        )

    # --- LogListener ------------------------------------------------------------------------------------------------------------

    def batch_done(self, index: Index) -> None:
        """After a log entry is applied, update the liveness leases of the brokers and block stores whose registration changed.

        A fenced or removed process loses its lease. On the leader, any other change counts as a heartbeat and renews the lease.
        """
        if self._changed:
            changed = list(self._changed)
            now_ms = self._clock.now_ms()
            self._changed.clear()
            for key in changed:
                registration = self._machine.registrations.get(key)
                if registration is None or registration.is_fenced:
                    self._leases.drop(key)
                elif self._is_leader:
                    self._leases.grant(key, registration.timeout_ms, now_ms)  # its command counts as a heartbeat
                    self._expiry_due_s = 0.0

    def interrupted(self) -> None:
        """Allow the commands that fence dead brokers and block stores to be proposed to the log again at once.

        The log calls this when the outcome of pending proposals has become unknown, as after a leader change.
        """
        self._proposed_fences.clear()

    def restored(self) -> None:
        """Restart the detection of dead brokers and block stores, after a snapshot has replaced their table of registrations."""
        self._proposed_fences.clear()
        if self._is_leader:
            self._begin_leases()

    def leader_changed(self, leader: NodeId, is_self: bool) -> None:
        """If this node has just become the leader, restart the heartbeat timeout of every registered broker and block store."""
        became_leader = is_self and not self._is_leader
        self._is_leader = is_self
        if became_leader:
            self._clock = LeaseClock(self._log)  # a follower does not tick, and that gap is not a stall
            self._clock.tick(int(self._env.clock.monotonic() * 1000))
            self._begin_leases()

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        """On the leader, renew the lease of the registered process that has sent a heartbeat."""
        heartbeat = decode(message)
        if not self._is_leader or not isinstance(heartbeat, LeaseHeartbeat):
            return
        registration = self._machine.current(heartbeat.node, heartbeat.kind, heartbeat.epoch)
        if registration is not None:
            key = registration.key
            self._leases.grant(key, registration.timeout_ms, self._clock.now_ms())
            self._unconfirmed[key] = sender, heartbeat

    # --- detecting failures -----------------------------------------------------------------------------------------------------

    def _begin_leases(self) -> None:
        """As a new leader, grant each registered process a full lease, because the previous leader's deadlines are unknown."""
        live = {registration.key: registration for registration in self._machine.registrations if not registration.is_fenced}
        self._leases.grant_all(live, self._clock.now_ms())
        self._expiry_due_s = 0.0

    def tick(self, now_s: float) -> None:
        """Fence the dead processes, and confirm the heartbeats. Call this every HEARTBEAT_MS with the monotonic time."""
        if self._stopped:
            return
        if self._exited:
            self._fence_exited()
        if self._is_leader:
            self._clock.tick(int(now_s * 1000))
            for node in self._down_nodes():
                self._fence_node(node)
            if now_s >= self._expiry_due_s:
                self._fence_expired(now_s)
            if self._unconfirmed:
                unconfirmed, self._unconfirmed = self._unconfirmed, {}
                self._log.read_barrier(partial(self._confirm, unconfirmed.values()))

    def _confirm(self, heartbeats: Iterable[tuple[NodeId, LeaseHeartbeat]], barrier: Index | None) -> None:
        """Acknowledge the heartbeats if a read barrier that began after their arrival has confirmed this leader."""
        if barrier is not None and self._is_leader:
            for sender, heartbeat in heartbeats:
                ack = LeaseAck(heartbeat.node, heartbeat.kind, heartbeat.epoch, heartbeat.sent_ms)
                self._log.send_to_peer(sender, MEMBERS, encode(ack))

    def _exited_registrations(self) -> list[Registration]:
        """Return the registrations of local processes that have exited and are not fenced yet."""
        registrations = [self._machine.registrations.get((self._node, kind)) for kind in self._exited]
        return [
            registration
            for registration in registrations
            if registration is not None
            and not registration.is_fenced
            and self._exited[registration.kind] == registration.incarnation
        ]

    def _fence_exited(self) -> None:
        for registration in self._exited_registrations():
            self._fence(registration, FenceReason.ENDED)

    def _fence_node(self, node: NodeId) -> None:
        for registration in self._machine.registrations:
            if registration.node == node and not registration.is_fenced:
                self._fence(registration, FenceReason.ENDED)

    def _fence_expired(self, now_s: float) -> None:
        now_ms = self._clock.now_ms()
        for key in self._leases.pop_expired(now_ms, FENCES_PER_TICK_MAX):
            registration = self._machine.registrations.get(key)
            if registration is not None and not registration.is_fenced:
                self._fence(registration, FenceReason.SILENT)
                self._leases.grant(key, REGISTRATION_RETRY_MS, now_ms)
        self._expiry_due_s = now_s + min(self._leases.next_expiry_ms() - now_ms, EXPIRY_CHECK_MS_MAX) / 1000

    def _fence(self, registration: Registration, reason: FenceReason) -> None:
        now_ms = int(self._env.clock.monotonic() * 1000)
        if self._log.leader == NO_NODE or self._proposed_fences.get((registration.key, registration.epoch), now_ms) > now_ms:
            return
        try:
            self._log.propose(
                MEMBERS,
                Fence(registration.node, registration.kind, registration.epoch, reason).encoded(),
                priority=Priority.MEMBERS,
            )
        except (OverloadedError, NotReadyError):
            return  # retried later
        self._proposed_fences = {fence: retry_ms for fence, retry_ms in self._proposed_fences.items() if retry_ms > now_ms}
        self._proposed_fences[registration.key, registration.epoch] = now_ms + REGISTRATION_RETRY_MS
