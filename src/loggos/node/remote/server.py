"""Serves the replicated log from a node's main (control) process to its child processes, over a local socket.

A child is a *subscriber*: it proposes commands, and keeps copies (*mirrors*) of some state machines.

One relay per state machine listens to the log. Each subscriber first gets the state of its mirrored state machines at one index,
and then everything that the relays receive, in log order.

- A subscriber that does not read never blocks the log. Beyond a limit of unsent bytes it is disconnected, and syncs again.
- `Outbox.proposer` identifies the proposer of an applied command, because services in the control process may propose to the same
  state machine.
- BEGIN, like INTERRUPTED, makes the outcome of all earlier proposals on that connection unknown (safety rule 12).
- Batches that do not concern a subscriber, such as znode writes, only advance its index and clock. That progress is sent at most
  every REMOTE_PROGRESS_MS, and before the answer to a read barrier. A frame per batch would wake every process for each write.
- The node's own snapshot takes precedence: it aborts a state transfer, which then restarts.
- A subscriber that is ahead of this node, because the node restarted from an older snapshot, waits until the node catches up.

Commands and outcomes are opaque here.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from loggos.base.errors import OverloadedError
from loggos.base.events import Event, signatures
from loggos.base.events import encode as encode_event
from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import Buffer, Environment, Priority, Server
from loggos.base.limits import REMOTE_CREDIT_BYTES, REMOTE_QUEUE_BYTES_MAX, REMOTE_STATE_TURN_MS
from loggos.node.alarm import Alarm
from loggos.node.log_listeners import BaseLogListener
from loggos.node.remote.burst import BURST_DEFER_MS, Burst
from loggos.node.remote.codec import (
    LEADER,
    POSITION,
    BatchItem,
    ItemKind,
    OutcomeCodec,
    RemoteFrameType,
    encode_batch_head,
    encode_item,
)
from loggos.node.remote.connection import RejectedConnection, RemoteCommand, RemoteConnection, RemoteProposal
from loggos.node.replica import Replica
from loggos.node.wire import frame

REMOTE_CONNECTIONS_MAX: Final = 64  # subscriber processes per node, including those that are reconnecting
REMOTE_PROGRESS_MS: Final = 250  # how often a subscriber is sent the index while no command concerns it
REMOTE_BATCH_BYTES: Final = 4 << 20  # a larger batch is sent to a subscriber in several frames


class _Relay(BaseLogListener):
    """Listens to one state machine, and relays its applied commands and events to the subscribed child processes."""

    def __init__(self, server: LogServer, machine: int) -> None:
        self._server = server
        self._machine = machine
        self._applying: RemoteProposal | None = None
        self._encode = server.codecs[machine].encode
        self._may_lag: bool = getattr(server.replica.registry.machines[machine], "MIRRORS_MAY_LAG", False)

    def _finish_proposal(self) -> RemoteProposal | None:
        """If a child process awaits the command that is being applied, stop counting it as pending and return its proposal."""
        proposed = self._server.replica.outbox.proposer
        if not isinstance(proposed, RemoteProposal) or not proposed.is_live:
            return None
        proposed.connection.record_outcome(self._machine, proposed.priority, proposed.size)
        return proposed

    def wants_reply(self, command: bytes) -> bool:
        self._applying = self._finish_proposal()
        return self._applying is not None and self._applying.connection.machines[self._machine].replies

    def on_expired(self, command: bytes) -> None:
        proposed = self._finish_proposal()
        if proposed is not None and proposed.connection.number in self._server.subscribers:
            connection = proposed.connection
            index = self._server.replica.index
            item = BatchItem(ItemKind.EXPIRED, connection.number, proposed.priority, self._machine, index, 0, command, b"")
            self._server.add(connection, item)

    def has_waiters(self) -> bool:
        """Return whether a child process waits for the state machine to become active (feature_activation.py)."""
        is_inactive = self._machine in self._server.replica.registry.inactive
        return is_inactive and any(self._machine in each.machines for each in self._server.subscribers.values())

    def needs_every_command(self) -> bool:
        """Return whether a child process keeps a copy of the state machine, or waits for the outcome of its own command."""
        machine = self._machine
        for connection in self._server.subscribers.values():  # called for every write, so it avoids a generator
            if machine in connection.mirrored or connection.outstanding.get(machine):
                return True
        return False

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        proposed = self._applying
        self._applying = None
        machine = self._machine
        owner, priority = (0, 0) if proposed is None else (proposed.connection.number, proposed.priority)
        for connection in list(self._server.subscribers.values()):
            is_own = connection.number == owner
            if is_own or machine in connection.mirrored:
                encoded = self._encode(outcome, is_own and connection.machines[machine].replies)
                item = BatchItem(ItemKind.COMMAND, owner, priority, machine, index, len(outcome.codes), command, encoded)
                self._server.add(connection, item, is_urgent=not self._may_lag)

    def on_event(self, index: Index, event: Event) -> None:
        for connection in list(self._server.subscribers.values()):
            if self._machine in connection.mirrored:
                self._server.add(connection, BatchItem(ItemKind.EVENT, 0, 0, self._machine, index, 0, b"", encode_event(event)))

    def on_discarded(self) -> None:
        """Ignore that the node has freed its state in order to install a peer's snapshot.

        Its child processes keep their own copies of the state until they are sent the restored one.
        """

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        """Pass a message from another node's service on to the child processes that keep a copy of this state machine."""
        concerns = self._server.message_filters.get(self._machine)
        for connection in list(self._server.subscribers.values()):
            if self._machine in connection.mirrored and (concerns is None or concerns(message, connection.opened.name)):
                connection.post(frame(RemoteFrameType.PEER_MESSAGE, bytes((self._machine, sender)), message))


class LogServer(BaseLogListener):
    """Serves the replicated log of the state machines `machines` to this node's child processes, over a local socket.

    `codecs` serialise each state machine's results. Create it before the log replica starts, then `await start(path)`.
    `message_filters` decide, by state machine, whether a peer message is relayed to the child with a given name.
    """

    state_turn_ms = REMOTE_STATE_TURN_MS

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        machines: Collection[int],
        codecs: Mapping[int, OutcomeCodec],
        *,
        cluster: str,
        log: Callable[..., Any],
        message_filters: Mapping[int, Callable[[bytes, str], bool]] | None = None,
        credit_bytes: int = REMOTE_CREDIT_BYTES,
        queue_bytes_max: int = REMOTE_QUEUE_BYTES_MAX,
    ) -> None:
        self.env = env
        self.replica = replica
        self.codecs = dict(codecs)
        self.cluster = cluster
        self.log = log
        self.message_filters = message_filters or {}
        self.credit_bytes = credit_bytes
        self.queue_bytes_max = queue_bytes_max
        self.event_signatures: dict[int, tuple[str, ...]] = {}  # of the events that each served state machine consumes
        # By number: the connections whose state transfer has begun, and which therefore receive the log.
        self.subscribers: dict[int, RemoteConnection] = {}
        # Proposals that found the log overloaded. They are retried after each applied batch.
        self.held: dict[Priority, deque[tuple[RemoteProposal, RemoteCommand]]] = {priority: deque() for priority in Priority}
        self._sync_queue: deque[RemoteConnection] = deque()  # the connections that need the state, in order
        self._sync_requested = asyncio.Event()
        self._connections: dict[RemoteConnection, None] = {}
        self._server: Server | None = None
        self._last_number = 0
        self._was_leader = False  # whether the subscribers were last notified that this node leads
        self._items: dict[RemoteConnection, list[Buffer]] = {}  # the unsent ones of the batch that is being applied
        self._items_bytes = 0
        self._is_urgent = False  # whether that batch is urgent (burst.py)
        self._is_own = False  # whether a subscriber proposed one of its commands
        self._sent_level = 0  # the feature level of the last batch that was sent
        self._progress_alarm = Alarm(env.loop, self._end_progress_pause)
        self._is_progress_paused = False
        self._behind: dict[int, RemoteConnection] = {}  # by number: the subscribers that were not sent the latest batch
        self._burst = Burst()
        self._flush_alarm = Alarm(env.loop, self._flush)
        replica.subscribe(next(iter(machines)), self)  # for the callbacks that are the same for all state machines
        for machine in machines:
            assert machine in self.codecs, f"state machine {machine} has no codec for its outcomes"
            replica.subscribe(machine, _Relay(self, machine))
            self.event_signatures[machine] = signatures(getattr(replica.registry.machines[machine], "CONSUMES", ()))

    async def start(self, path: str) -> None:
        """Listen on the Unix socket `path`. Raises OSError if another process listens there, or if the path is too long."""
        self._server = await self.env.network.listen_local(path, self._accept)
        self.env.spawner.spawn(self._keep_syncing(), "serve-state")

    def stop(self) -> None:
        """Stop listening, and disconnect all child processes."""
        if self._server is not None:
            self._server.close()
        for connection in list(self._connections):
            connection.disconnect("this node is stopping")

    def _accept(self) -> asyncio.BaseProtocol:
        self._last_number += 1
        if len(self._connections) >= REMOTE_CONNECTIONS_MAX:
            self.log("subscriber rejected", connection=self._last_number, why="too many connections")
            return RejectedConnection()
        connection = RemoteConnection(self, self._last_number)
        self._connections[connection] = None
        return connection

    def closed(self, connection: RemoteConnection) -> None:
        """Stop sending the replicated log to a child process whose `connection` is closing."""
        self.subscribers.pop(connection.number, None)
        self._behind.pop(connection.number, None)

    def forget(self, connection: RemoteConnection) -> None:
        """Stop counting a child process's closed `connection` towards the limit on connections to the node's local socket."""
        self._connections.pop(connection, None)

    # --- to the subscribers -----------------------------------------------------------------------------------------------------

    def add(self, connection: RemoteConnection, item: BatchItem, is_urgent: bool = True) -> None:
        """Queue `item`, an applied log command or an event between state machines, for sending to a child process."""
        buffers = encode_item(item)
        self._items.setdefault(connection, []).extend(buffers)
        self._items_bytes += sum(map(len, buffers))
        self._is_urgent = self._is_urgent or is_urgent
        self._is_own = self._is_own or item.owner == connection.number
        if self._items_bytes > REMOTE_BATCH_BYTES:
            self._emit(is_done=False, defer=False)

    def _emit(self, is_done: bool, defer: bool) -> None:
        registry = self.replica.registry
        head = encode_batch_head(registry.stamps, registry.index, is_done)
        for connection, items in self._items.items():
            self._behind.pop(connection.number, None)
            connection.post(frame(RemoteFrameType.BATCH, head, *items), defer=defer)
        self._items = {} if is_done else {connection: [] for connection in self._items}
        self._items_bytes = 0
        if defer:
            self._flush_alarm.within(BURST_DEFER_MS)

    def _flush(self) -> None:
        for connection in list(self.subscribers.values()):
            connection.flush()

    def batch_done(self, index: Index) -> None:
        """Send a fully applied log entry to the child processes, and retry the proposals that were held back by overload.

        Those that the entry does not concern only get a rate-limited update of the log index.
        """
        level = self.replica.registry.stamps.level
        if level != self._sent_level:
            self._sent_level = level
            self._items = {connection: self._items.get(connection, []) for connection in self.subscribers.values()}
            self._is_urgent = True
        now_s = self.env.clock.monotonic()
        self._burst.record(now_s, self._is_urgent, self._is_own)
        if self._is_urgent and now_s < self._burst.peers_lag_until_s and self._was_leader:
            self.replica.read_barrier(lambda index: None)  # its round of heartbeats carries the commit to the bystanders
        self._is_urgent = self._is_own = False
        self._behind.update(self.subscribers)
        if self._items:
            self._emit(is_done=True, defer=now_s < self._burst.bystander_until_s)
        if self._behind and not self._is_progress_paused:
            self._end_progress_pause()
        if any(self.held.values()):
            self._retry_held()
        if self._sync_queue:
            self._sync_requested.set()  # a subscriber may be waiting for this index

    def has_waiters(self) -> bool:
        """Return whether the leader should announce each commit to this node at once, for the sake of its child processes."""
        if self.env.clock.monotonic() < self._burst.bystander_until_s:
            return self.replica.outbox.has_sent or self.replica.barriers.has_pending
        return bool(self.subscribers)

    def needs_every_command(self) -> bool:
        """Return False, because the relay of each state machine decides that."""
        return False

    def on_discarded(self) -> None:
        """Ignore that the node has freed its state, as the relays do."""

    def send_progress(self, connection: RemoteConnection) -> None:
        """Send this node's current log index to a child process if it lacks it. Do not call this while applying an entry."""
        registry = self.replica.registry
        if registry.has_state and self._behind.pop(connection.number, None) is not None:
            connection.post(frame(RemoteFrameType.BATCH, encode_batch_head(registry.stamps, registry.index, True)))

    def _end_progress_pause(self) -> None:
        self._is_progress_paused = bool(self._behind)
        if self._is_progress_paused:
            for connection in list(self._behind.values()):
                self.send_progress(connection)
            self._progress_alarm.within(REMOTE_PROGRESS_MS)

    def leader_changed(self, leader: NodeId, is_self: bool) -> None:
        """Report the current leader to all child processes, and give up on their proposals if this node has stopped leading."""
        for connection in list(self.subscribers.values()):
            self.send_progress(connection)
            connection.post(self._leader_frame())
        if self._was_leader and not is_self:
            self.interrupted()  # after LEADER, so that a subscriber makes no decision as leader under the next epoch
        self._was_leader = is_self

    def interrupted(self) -> None:
        """Notify all child processes that the outcome of their pending proposals is unknown, and drop those not yet submitted.

        Decisions made while this node led must not reach another leader, even if they are still in transit (safety rule 13).
        """
        for held in self.held.values():
            held.clear()
        for connection in list(self.subscribers.values()):
            connection.interrupt()
            connection.post(frame(RemoteFrameType.INTERRUPTED))

    def restored(self) -> None:
        """Send the whole state to every child process again, because a peer's snapshot has replaced it."""
        for connection in list(self.subscribers.values()):
            self.sync(connection)
        self._sync_requested.set()  # others may have connected during the installation

    def _leader_frame(self) -> list[Buffer]:
        replica = self.replica
        return frame(RemoteFrameType.LEADER, LEADER.pack(replica.leader, replica.leader == replica.node, replica.cluster_ms))

    # --- from the subscribers ---------------------------------------------------------------------------------------------------

    def propose(self, proposed: RemoteProposal, command: RemoteCommand) -> None:
        """Propose a child process's command, or queue it while the log is overloaded.

        Raises NotReadyError if the feature level that it needs is not active.
        """
        proposed.connection.record_proposal(command[0], proposed.priority, proposed.size)
        if self.held[proposed.priority] or not self._try_propose(proposed, command):
            self.held[proposed.priority].append((proposed, command))

    def _try_propose(self, proposed: RemoteProposal, command: RemoteCommand) -> bool:
        machine, until_ms, data = command
        try:
            self.replica.propose(machine, data, proposed, priority=proposed.priority, until_ms=until_ms)
        except OverloadedError:
            return False
        return True

    def _retry_held(self) -> None:
        for held in self.held.values():
            while held and (not held[0][0].is_live or self._try_propose(*held[0])):
                held.popleft()

    # --- state transfer ---------------------------------------------------------------------------------------------------------

    def sync(self, connection: RemoteConnection) -> None:
        """Schedule sending a snapshot of the replicated state to the child process at `connection`.

        The child receives no log entries until that transfer begins.
        """
        self.subscribers.pop(connection.number, None)
        self._behind.pop(connection.number, None)
        if connection not in self._sync_queue:
            self._sync_queue.append(connection)
        self._sync_requested.set()

    async def _keep_syncing(self) -> None:
        """Send the whole state to the queued child processes one at a time, because only one snapshot can be in progress."""
        while True:
            await self._sync_requested.wait()
            self._sync_requested.clear()
            while (connection := self._next_to_sync()) is not None:
                await self.replica.snapshots.creator.wait_until_idle()
                if not connection.closed and not await self._send_state(connection):
                    self.sync(connection)

    def _next_to_sync(self) -> RemoteConnection | None:
        """Dequeue and return the next child connection to be sent the state, or None if there is none.

        A child whose log index is ahead of this node's must wait, and all must wait while this node is installing a snapshot.
        """
        registry = self.replica.registry
        for connection in self._sync_queue if registry.has_state else ():
            if connection.closed or connection.opened.seen <= registry.index:
                self._sync_queue.remove(connection)
                return connection
        return None

    async def _send_state(self, connection: RemoteConnection) -> bool:
        """Send the whole state to a child process in chunks, and subscribe it to the log from that point on.

        Return False if another snapshot or a restore aborted the transfer, which must then be repeated.
        """
        registry = self.replica.registry
        clock = self.env.clock
        if not registry.has_state:
            return False
        assert not self._items, "a batch is being applied"
        mirrored = connection.mirrored
        restores = registry.restores
        slices = registry.slices(mirrored)
        walks = [registry.walks[machine] for machine in mirrored]
        self._begin(connection)
        turn_s = clock.monotonic()
        while not connection.closed:
            if registry.restores != restores or [registry.walks[machine] for machine in mirrored] != walks:
                return False
            piece = next(slices, None)
            if piece is None:
                break
            connection.post(frame(RemoteFrameType.CHUNK, bytes((piece[0],)), piece[1]), defer=True)
            if connection.is_full() or (clock.monotonic() - turn_s) * 1000 >= self.state_turn_ms:
                if not await connection.drain():
                    connection.disconnect("the state transfer has stalled")
                    return True
                turn_s = clock.monotonic()
        connection.post(frame(RemoteFrameType.END))
        connection.post(self._leader_frame())
        return True

    def _begin(self, connection: RemoteConnection) -> None:
        registry = self.replica.registry
        connection.interrupt()
        self.subscribers[connection.number] = connection
        connection.post(frame(RemoteFrameType.BEGIN, POSITION.pack(registry.index, *registry.stamps)))
