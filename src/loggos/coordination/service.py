"""The coordination service of one node. It applies the replicated log's results to client connections, watches and sessions.

- The writes of all clients are collected during one event loop iteration, and a session's consecutive writes are proposed as one
  log command. Nothing is ever proposed twice (docs/internals/safety-rules.md, rule 12): when the outcome of proposals becomes
  unknown, as in a leader change, their clients are disconnected.
- The log calls `applied` after each command, before it applies the next. Reads that wait for their session's write are answered
  there, so they see exactly the session's earlier writes and none of its later ones.
- The watch events of an operation reach a client before that operation's reply and all later replies.
- A session is served by its newest connection. An older connection on this node is closed.
- Nothing is proposed while no leader is known: connect requests are held here, and writes wait in their connection. So they
  cannot be applied after their client has disconnected, and they do not share the unknown outcome of proposals sent to the old
  leader.
- A node that has had no leader for a while disconnects its clients, because it can neither keep their sessions alive nor report
  their expiry.

Frames and opcodes are handled in zookeeper/.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from typing import Final

from loggos.base.errors import OverloadedError
from loggos.base.events import Event
from loggos.base.ids import NO_NODE, Index, NodeId, SessionId
from loggos.base.interfaces import Clock, Entropy, Log, Spawner
from loggos.base.limits import (
    CLIENTS_HELD_BYTES_MAX,
    CLIENTS_HELD_PAUSE_BYTES,
    CONNECTIONS_MAX,
    CONNECTIONS_PER_ADDRESS_MAX,
    CONTAINER_CHECK_MS,
    WATCHES_PER_CONNECTION_MAX,
)
from loggos.coordination.acl import OPEN_ACL, permits
from loggos.coordination.client_connection import ClientConnection, Flushable
from loggos.coordination.commands import (
    ATTACH,
    ATTACH_HEADER,
    EXPIRE,
    MACHINE_ID,
    REQUESTS,
    REQUESTS_HEADER,
    Attached,
    Outcome,
    TreeEvent,
    encode_attach,
)
from loggos.coordination.container_reaper import ContainerReaper
from loggos.coordination.counters import Counters
from loggos.coordination.lock_delay_timer import LockDelayTimer
from loggos.coordination.memory_budget import ClientMemoryBudget
from loggos.coordination.quota_monitor import QuotaMonitor
from loggos.coordination.session_tracker import SessionTracker
from loggos.coordination.state_machine import CoordinationStateMachine, FastPathResult
from loggos.coordination.subtree_counter import SubtreeCounter
from loggos.coordination.ttl_reaper import TtlReaper
from loggos.coordination.watches import EVENT_CHILDREN, WatchTable
from loggos.coordination.write_executor import encode_stat_reply
from loggos.coordination.zookeeper.codec import BATCHED_WRITES, LOW_SPACE_WRITES, OK, PERM_READ, encode_buffer, encode_reply

logger = logging.getLogger(__name__)

IDLE_TICK_MS: Final = 200  # the coordination service's tick without sessions; well below LOOP_STALL_MS
SESSION_TICK_MS: Final = 2_000  # ZooKeeper's tickTime: session timeouts are clamped to [2, 20] ticks
# time from a request's first byte to its last, unless the maximum session timeout is longer: 1 MiB at 280 kbit/s. In ZooKeeper
# only complete requests keep a session alive
FRAME_DEADLINE_MS: Final = 30_000
# clients are disconnected after this long without a leader. With the shortest session (4 s) and a ping every third of it, a
# client has 2.7 s left, minus up to 0.8 s to detect the leader's loss, and it needs some time to move
LEADERLESS_CLOSE_MS: Final = 1_500
# after this long without a leader, further clients are rejected at once: an election after a crash takes less, and a partitioned
# node would only delay them
LEADERLESS_REFUSE_MS: Final = 150
_READING_WORDS: Final = ("ruok", "srvr", "stat", "mntr", "conf", "cons", "dump", "envi", "isro", "wchs", "wchc", "wchp")
FOUR_LETTER_WORDS: Final = (*_READING_WORDS, "srst", "crst")
ZOOKEEPER_VERSION: Final = "3.9.6"  # the release whose protocol and texts are followed; monitoring tools read it


@dataclass(frozen=True, slots=True)
class ServiceOptions:
    """The settings of the coordination service, and callbacks into the node.

    - `super_digest`: "user:base64(sha1(user:password))" of the superuser, who bypasses ACLs.
    - `session_range_ms`: the shortest and the longest session timeout, or None for 2 and 20 ticks.
    - `environment`, `configuration`: the lines that the four-letter words envi and conf print, in order.
    - `standalone`: this is the cluster's only node. `observer`: this node does not vote.
    - `members`: returns the content of /zookeeper/config. `extra_stats`: returns further values for mntr.
    - `refuses_writes`: returns why writes that need space are being rejected, or "" if they are accepted.
    - `crash_loop`: returns why the node's data process (Kafka broker and block store) keeps exiting, or "" if it does not.
    - `listeners`: the content of /zookeeper/config/listeners, or None to omit it. `is_enforced`: whether clients must sign in.
    - `for_client`: adapts that content, or the response to conf, to the client at an IP address.
    - `nodes`: returns the content of /zookeeper/config/nodes, or is None to omit it. `cluster_id`: returns the response to clid.
    """

    super_digest: bytes | None = None
    words: tuple[str, ...] = FOUR_LETTER_WORDS
    tick_ms: int = SESSION_TICK_MS
    session_range_ms: tuple[int, int] | None = None
    connections_max: int = CONNECTIONS_MAX
    connections_per_address_max: int = CONNECTIONS_PER_ADDRESS_MAX
    watches_per_connection_max: int = WATCHES_PER_CONNECTION_MAX
    held_bytes_max: int = CLIENTS_HELD_BYTES_MAX
    held_pause_bytes: int = CLIENTS_HELD_PAUSE_BYTES
    leaderless_close_ms: int = LEADERLESS_CLOSE_MS
    container_check_ms: int = CONTAINER_CHECK_MS
    version: str = f"{ZOOKEEPER_VERSION}-loggos"
    built_on: str = "1970-01-01 00:00 UTC"
    environment: tuple[tuple[str, str], ...] = ()
    configuration: tuple[tuple[str, str], ...] = ()
    standalone: bool = False
    observer: bool = False
    members: Callable[[], bytes] = bytes
    extra_stats: Callable[[], Mapping[str, object]] = dict
    refuses_writes: Callable[[], str] = str
    crash_loop: Callable[[], str] = str
    listeners: bytes | None = None
    for_client: Callable[[bytes, str], bytes] = lambda settings, client: settings
    is_enforced: Callable[[], bool] = bool
    nodes: Callable[[], bytes] | None = None
    cluster_id: Callable[[], str] = str

    @property
    def timeout_ms_min(self) -> int:
        """The shortest session timeout that a client can negotiate."""
        return self.session_range_ms[0] if self.session_range_ms else 2 * self.tick_ms

    @property
    def timeout_ms_max(self) -> int:
        """The longest session timeout that a client can negotiate."""
        return self.session_range_ms[1] if self.session_range_ms else 20 * self.tick_ms

    @property
    def frame_deadline_ms(self) -> int:
        """The time allowed from a request's first byte to its last."""
        return max(FRAME_DEADLINE_MS, self.timeout_ms_max)


class CoordinationService:
    """Serves the ZooKeeper clients of one node. Call `start` once the replicated log exists, before accepting connections."""

    def __init__(
        self,
        log: Log,
        machine: CoordinationStateMachine,
        clock: Clock,
        entropy: Entropy,
        spawner: Spawner,
        *,
        node: NodeId,
        options: ServiceOptions | None = None,
    ) -> None:
        self.log = log
        self.machine = machine
        self.clock = clock
        self.entropy = entropy
        self.node = node
        self.options = options or ServiceOptions()
        self.spawner = spawner
        self.index = log.index
        self.counters = Counters()
        self.budget = self.make_budget()
        self.subtree_counter = SubtreeCounter(machine)
        self.watches: WatchTable[ClientConnection] = WatchTable()
        self.session_tracker = self.make_session_tracker()
        self.container_reaper = ContainerReaper(log, machine, self.options.container_check_ms)
        self.ttl_reaper = TtlReaper(log, machine, self.options.container_check_ms)
        self.quota_monitor = QuotaMonitor(machine)
        self.lock_delay_timer = self.make_lock_delay_timer()
        self.clients: dict[SessionId, ClientConnection] = {}
        self._attaching: dict[int, ClientConnection] = {}
        self._held_attaches: dict[int, bytes] = {}  # ATTACH commands that wait for a leader, by nonce
        self._next_nonce = entropy.below(1 << 62)
        self._clients_with_writes: list[ClientConnection] = []
        self._flush_scheduled = False
        # The clients whose writes the log has not accepted yet. A plain dict is slow to find its first key after deletions.
        self._stalled: OrderedDict[ClientConnection, None] = OrderedDict()
        self.unflushed: dict[Flushable, None] = {}  # their output is sent after the current batch of log commands
        self._leaderless_since_s: float | None = clock.monotonic()
        self.write_refusal = ""  # why writes that need space are rejected; "" while they are accepted
        self.accepted_writes = BATCHED_WRITES  # the batched write opcodes that are currently accepted
        self.tick_hooks: list[Callable[[float], None]] = []
        self._tick_due_s = 0.0  # while there is no session
        self._is_running = False
        self._loop: asyncio.AbstractEventLoop | None = None

    def make_session_tracker(self) -> SessionTracker:
        """Create the object that tracks session heartbeats and expiry. Tests override this to inject a faulty one."""
        return SessionTracker(self.log, self.machine)

    def make_lock_delay_timer(self) -> LockDelayTimer:
        """Create the object that ends lock-delays. Tests override this to inject a faulty one."""
        return LockDelayTimer(self.log, self.machine)

    def make_budget(self) -> ClientMemoryBudget:
        """Create the memory budget for client buffers. Tests override this to inject a faulty one."""
        return ClientMemoryBudget(self.clock, self.options.held_bytes_max, self.options.held_pause_bytes)

    # --- lifecycle --------------------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Subscribe to the replicated log. The event loop must be running, and the caller must then call `poll` regularly."""
        self._loop = asyncio.get_running_loop()
        self.log.subscribe(MACHINE_ID, self)
        self.index = self.log.index
        leader = self.log.leader
        self.leader_changed(leader, leader == self.node and leader != NO_NODE)
        self._is_running = True

    def stop(self) -> None:
        """Stop the periodic work and disconnect every client. Their sessions stay alive, so they can reconnect elsewhere."""
        self._is_running = False
        self.close_all("the node is stopping")

    def poll(self, now_s: float) -> None:
        """Do the periodic work if it is due. Call this every HEARTBEAT_MS with the monotonic time."""
        if self._is_running and (now_s >= self._tick_due_s or self.machine.sessions):
            self.tick()
            self._tick_due_s = now_s + IDLE_TICK_MS / 1000 if self._is_idle() else now_s

    def _is_idle(self) -> bool:
        """Return whether there is a leader and no session, so that the periodic work may be done less often."""
        has_sessions = self.machine.sessions or self.clients or self._attaching
        has_work = self.container_reaper.due or self.ttl_reaper.unscanned or self.machine.tree.quotas.changed
        return not has_sessions and self._leaderless_since_s is None and not has_work

    def tick(self) -> None:
        """Do the periodic work.

        It relays heartbeats, expires sessions and TTL znodes, deletes empty containers, examines quotas, retries writes that the
        log did not accept, and enforces the memory budget and the connection deadlines. A duty without input is skipped.
        """
        now_s = self.clock.monotonic()
        tree = self.machine.tree
        self.write_refusal = self.options.refuses_writes()
        self.accepted_writes = LOW_SPACE_WRITES if self.write_refusal else BATCHED_WRITES
        self.session_tracker.tick(int(now_s * 1000))
        if self.session_tracker.leading:
            self._tick_reapers(now_s)
        if tree.quotas.changed:
            self.quota_monitor.tick()
        if tree.locks.placeholders:
            self.lock_delay_timer.tick(self.clock.monotonic(), self.session_tracker.leading)
        if self._stalled:
            self._retry_stalled()
        self.budget.sweep(now_s)
        for hook in self.tick_hooks:
            hook(now_s)
        if self._leaderless_since_s is not None:
            self._turn_clients_away()

    def _tick_reapers(self, now_s: float) -> None:
        leading = self.session_tracker.leading
        self.container_reaper.tick(int(now_s * 1000), leading)
        self.ttl_reaper.tick(int(now_s * 1000), self.clock.wall_ms(), leading and not self.write_refusal)

    def _turn_clients_away(self) -> None:
        if not self.is_serving():
            self.close_all("this node has no leader and cannot serve sessions")
        elif not self.accepts_sessions():
            for client in list(self._attaching.values()):
                client.close("this node has no leader; the client should try another node")

    def is_serving(self) -> bool:
        """Return whether this node may serve its connected clients.

        This stays true for a while after the leader is lost, so that connections survive an election.
        """
        return self._leaderless_ms() < self.options.leaderless_close_ms

    def accepts_sessions(self) -> bool:
        """Return whether this node accepts connect requests.

        Without a leader this turns false sooner than `is_serving`, because a connecting client can simply try another node.
        """
        limit_ms = self.options.leaderless_close_ms
        if not self.options.standalone:  # the client has other nodes to try
            limit_ms = min(LEADERLESS_REFUSE_MS, limit_ms)
        return self._leaderless_ms() < limit_ms

    def _leaderless_ms(self) -> float:
        """Return for how long no leader has been known, or 0 if there is one."""
        since = self._leaderless_since_s
        return 0.0 if since is None else (self.clock.monotonic() - since) * 1000

    # --- called by connections --------------------------------------------------------------------------------------------------

    def attach(self, client: ClientConnection, session: SessionId, timeout_ms: int, password: bytes, address: str) -> int:
        """Propose to open a session (`session` is 0) or to resume one. The result is passed to `client.attached` later.

        Returns a nonce that identifies this request, to pass to `forget` if the connection closes. Raises OverloadedError if the
        log does not accept the proposal.
        """
        nonce = self._next_nonce
        self._next_nonce += 1
        low, high = self.options.timeout_ms_min, self.options.timeout_ms_max
        command = encode_attach(session, self.node, nonce, min(max(timeout_ms, low), high), password, address)
        self._attaching[nonce] = client
        if self.log.leader == NO_NODE:
            self._held_attaches[nonce] = command
        elif not self.propose(command):
            del self._attaching[nonce]
            raise OverloadedError("cannot propose the connect request: the log is full")
        return nonce

    def _propose_held(self) -> None:
        held, self._held_attaches = self._held_attaches, {}
        for nonce, command in held.items():
            if not self.propose(command):
                self._attaching[nonce].close("the log is full")

    def forget(self, client: ClientConnection, nonce: int) -> None:
        """Drop a closed connection and its watches. Its session stays alive until it expires."""
        self._attaching.pop(nonce, None)
        self._held_attaches.pop(nonce, None)
        if self.clients.get(client.session) is client:
            del self.clients[client.session]
        self._stalled.pop(client, None)
        self.unflushed.pop(client, None)
        self.watches.remove_watcher(client)

    def schedule_flush_writes(self, client: ClientConnection) -> None:
        """Arrange for the client's collected writes to be proposed at the end of this event loop iteration.

        A client calls this at most once per iteration.
        """
        self._clients_with_writes.append(client)
        if not self._flush_scheduled:
            self._flush_scheduled = True
            assert self._loop is not None, "start() comes first"
            self._loop.call_soon(self._flush_collected_writes)

    def _flush_collected_writes(self) -> None:
        self._flush_scheduled = False
        clients, self._clients_with_writes = self._clients_with_writes, []
        for client in clients:
            if not client.flush_writes():
                self._stalled[client] = None

    def _retry_stalled(self) -> None:
        while self._stalled:
            client = next(iter(self._stalled))
            if not client.flush_writes():
                return
            self._stalled.pop(client, None)

    def propose(self, command: bytes) -> bool:
        """Propose a command to the replicated log. Return False, having proposed nothing, if it is overloaded or leaderless."""
        if self.log.leader == NO_NODE:
            return False
        try:
            self.log.propose(MACHINE_ID, command)
        except OverloadedError:
            self.counters.overloads += 1
            return False
        return True

    def sync(self, done: Callable[[Index | None], None]) -> None:
        """Call `done(zxid)` once this node has applied every write that the cluster has acknowledged so far.

        If no quorum confirms that this node is up to date, call `done(None)`.
        """
        self.log.read_barrier(done)

    # --- log listener -----------------------------------------------------------------------------------------------------------

    def wants_reply(self, command: bytes) -> bool:
        """Return whether this log command came from a client of this node, so that replies must be encoded when it is applied."""
        kind = command[0]
        if kind == REQUESTS:
            _, session, generation, _, _ = REQUESTS_HEADER.unpack_from(command)
            client = self.clients.get(session)
            return client is not None and client.generation == generation
        return kind == ATTACH and ATTACH_HEADER.unpack_from(command)[2] == self.node

    def has_waiters(self) -> bool:
        """Return whether any client is connected or connecting."""
        return bool(self.clients or self._attaching)

    def needs_every_command(self) -> bool:
        """Return whether the log must report every applied command to this service, which is the case while any watch is set."""
        return self.watches.total > 0

    def applied_fast(self, index: Index, result: FastPathResult) -> None:
        """Reply to a setData or create that the state machine applied on its optimised path, if the client is on this node."""
        _, session, xid, path, node = result
        self.index = index
        client = self.clients.get(session.id)
        if client is not None and client.generation == session.generation:
            is_create = node.czxid == index
            reply = encode_reply(xid, index, OK, encode_buffer(path)) if is_create else encode_stat_reply(xid, index, node)
            client.queue_single_reply(reply)

    def applied(self, index: Index, command: bytes, outcome: Outcome) -> None:
        """Deliver the results of an applied log command to local clients: replies, watch events, and opened or ended sessions."""
        self.index = index
        if outcome.attached is not None:
            self._attached(outcome.attached)
            return
        client = self.clients.get(outcome.session) if outcome.session else None
        if client is not None and client.generation == outcome.generation:
            self._send_replies(client, outcome)
        elif outcome.events and self.watches.total:
            self._fire(outcome, None)
        for session in outcome.ended:
            self._session_ended(session, command[0] == EXPIRE)

    def on_event(self, index: Index, event: Event) -> None:
        """Deliver the watch events and close the connections of the sessions that have ended with a task of the fleet."""
        self.applied(index, bytes((EXPIRE,)), self.machine.event_outcome)

    def _send_replies(self, client: ClientConnection, outcome: Outcome) -> None:
        """Send a local client the replies to its applied writes, or disconnect it if its session has moved or ended."""
        if outcome.refused or outcome.replies is None:
            client.close("the session has moved to another connection or has ended")
            return
        if outcome.limit:
            logger.warning("limit reached", {"session": f"{client.session:#x}", "why": outcome.limit})
        position = self._fire(outcome, client) if outcome.events and self.watches.total else 0
        client.queue_replies(outcome.replies, position, len(outcome.replies))
        client.batch_applied(len(outcome.codes))

    def _fire(self, outcome: Outcome, client: ClientConnection | None) -> int:
        """Send the watch events that an applied log command triggers.

        If the writing `client` is itself a watcher, the replies to its earlier operations are queued before each event. Returns
        the number of replies that were queued in this way.
        """
        position = 0
        replies = outcome.replies
        for event in outcome.events:
            for watcher, kind, path in self.watches.fire(event.kind, event.path):
                if watcher is client and replies is not None:
                    before = self.replies_before(event)
                    if before > position:
                        client.queue_replies(replies, position, before)
                        position = before
                if self.may_notify(watcher, event, kind):
                    watcher.notify(kind, path, event.index)
        return position

    def may_notify(self, watcher: ClientConnection, event: TreeEvent, kind: int) -> bool:
        """Return whether the watcher may read the event's znode. If not, the watch is consumed silently (CVE-2024-23944)."""
        acl = event.parent_acl if kind == EVENT_CHILDREN else event.acl
        if acl is OPEN_ACL:
            return True
        session = self.machine.sessions.get(SessionId(watcher.session))
        return permits(acl, PERM_READ, watcher.final_identities if session is None else session.identities)

    def replies_before(self, event: TreeEvent) -> int:
        """Return how many replies a client must get before the watch event `event`, which one of its own writes caused.

        These are the replies to the earlier writes in the same log command.
        """
        return event.position

    def _attached(self, result: Attached) -> None:
        """Close this node's older connection of a session that was just opened or resumed, and answer its client if local."""
        if result.session:
            self.session_tracker.renew(result.session)
            old = self.clients.get(result.session)
            if old is not None and old.generation < result.generation:
                old.close("the session was resumed on a newer connection")
        if result.node != self.node:
            return
        client = self._attaching.pop(result.nonce, None)
        if client is None:
            return  # the client has disconnected meanwhile; the session will expire
        if result.session:
            self.clients[result.session] = client
            if result.is_new:
                self.counters.sessions_created += 1
            else:
                self.counters.sessions_resumed += 1
        else:
            self.counters.sessions_refused += 1
        client.attached(result)

    def _session_ended(self, session: SessionId, is_expired: bool) -> None:
        """Close the connection of an ended session.

        The node that served the session logs its end, and the leader also logs an expiry.
        """
        self.counters.sessions_ended += 1
        self.session_tracker.session_ended(session)
        client = self.clients.pop(session, None)
        if client is not None or (is_expired and self.session_tracker.leading):
            logger.info("session expired" if is_expired else "session closed", {"session": f"{session:#x}"})
        if client is not None:
            client.finish()

    def batch_done(self, index: Index) -> None:
        """After a batch of log commands was applied, send queued output, and retry writes that the log had not accepted."""
        self.index = index
        clients, self.unflushed = self.unflushed, {}
        for client in clients:
            client.flush()
        if self._stalled:
            self._retry_stalled()

    def interrupted(self) -> None:
        """Disconnect every client that has a proposal in flight, because its outcome can no longer be determined."""
        self.counters.interruptions += 1
        held = dict.fromkeys(self._attaching[nonce] for nonce in self._held_attaches)
        unknown = [client for client in self._all_clients() if self.has_unknown_outcome(client) and client not in held]
        if unknown:
            logger.info("clients disconnected", {"count": len(unknown), "why": "the outcome of their pending writes is unknown"})
        for client in unknown:
            client.close("the outcome of its pending writes is unknown")

    def has_unknown_outcome(self, client: ClientConnection) -> bool:
        """Return whether the client has a write in flight, which after a leader change may or may not be applied.

        Such a write is never resent (docs/internals/safety-rules.md, rule 12).
        """
        return client.has_writes_in_flight()

    def leader_changed(self, leader: NodeId, is_self: bool) -> None:
        """Record the current leader, and propose the connect requests and writes that were waiting for a leader."""
        if leader != NO_NODE:
            self._leaderless_since_s = None
        elif self._leaderless_since_s is None:
            self._leaderless_since_s = self.clock.monotonic()
        self.session_tracker.leader_changed(is_self)
        if not is_self:
            self._tick_reapers(self.clock.monotonic())  # they forget what they saw while this node led
        if leader != NO_NODE:
            self._propose_held()
            self._retry_stalled()

    def on_discarded(self) -> None:
        """Disconnect all clients, because this node has dropped its znode tree to free memory for a peer's snapshot."""
        self.close_all("this node is restoring a snapshot")

    def restored(self) -> None:
        """Disconnect all clients after this node has installed a peer's snapshot, since they missed the watch events in it."""
        self.index = self.log.index
        self.close_all("this node has restored a snapshot, which skipped watch events")

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        """Receive session heartbeats from another node."""
        self.session_tracker.receive_heartbeats(sender, message)

    # --- administration and monitoring ------------------------------------------------------------------------------------------

    def close_all(self, reason: str) -> None:
        """Disconnect every client, and log the reason."""
        clients = self._all_clients()
        if clients:
            logger.info("clients disconnected", {"count": len(clients), "why": reason})
        for client in clients:
            client.close(reason)

    def _all_clients(self) -> list[ClientConnection]:
        return [*self._attaching.values(), *self.clients.values()]

    @property
    def mode(self) -> str:
        """The node's role as srvr reports it: standalone, observer, leader or follower."""
        if self.options.standalone:
            return "standalone"
        if self.options.observer:
            return "observer"
        return "leader" if self.session_tracker.leading else "follower"

    def metrics(self) -> dict[str, int | float]:
        """Return the counters and gauges by name, for mntr."""
        counters = self.counters
        numeric = [one.name for one in fields(counters) if one.type in ("int", "float")]
        values: dict[str, int | float] = {name: getattr(counters, name) for name in numeric}
        values.update(counters.requests)
        watches = self.watches.summary()
        values.update(
            sessions=len(self.machine.sessions),
            clients=len(self.clients),
            watches=watches.watches,
            watched_paths=watches.paths,
            znodes=len(self.machine.tree.nodes),
            expiries_proposed=self.session_tracker.expiries_proposed,
            reaps_proposed=self.container_reaper.reaps_proposed,
            stalls=self.session_tracker.stalls,
            clients_held_bytes=self.budget.total_bytes,
            clients_held_back=self.budget.throttled_count,
            clients_evicted=self.budget.evictions,
            index=self.index,
        )
        return values
