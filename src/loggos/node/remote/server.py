"""The cell's end of the Log port over a local socket: what other processes of this node propose and follow.

A hub for each machine is its follower in the cell. Each connected process gets the state of the machines that it follows, as of
one index, then all that the hubs are told, in log order. Rules:
- A process that does not read never holds back the cell: beyond a bound of unsent bytes it is cut off, and syncs again.
- Whose command is being applied the node's outbox knows (`Outbox.proposer`): services of the cell's process may propose for the
  same machine.
- A BEGIN, like an INTERRUPTED, makes the fate of everything proposed before it on that connection unknown (rule 12).
- Batches that hold nothing for any process, such as znode writes, only advance its index and clock. That progress is sent at most
  once per heartbeat interval, and before the answer to a read barrier: a frame per batch would wake every process for each write.
- A node's own snapshot goes first: it ends a walk for a connecting process, which then begins again.
- A process that has seen more of the log than this node, which came back from an older snapshot, waits until that has caught up.

It must not know what commands and outcomes mean.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from typing import Any

from loggos.base.errors import OverloadedError
from loggos.base.events import Event, signatures
from loggos.base.events import encode as encode_event
from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import Buffer, Environment, Priority, Server
from loggos.base.limits import (
    REMOTE_BATCH_BYTES,
    REMOTE_CONNECTIONS_MAX,
    REMOTE_CREDIT_BYTES,
    REMOTE_PROGRESS_MS,
    REMOTE_QUEUE_BYTES_MAX,
    REMOTE_STATE_TURN_MS,
)
from loggos.node.alarm import Alarm
from loggos.node.remote.codec import (
    LEADER,
    POSITION,
    BatchItem,
    ItemKind,
    OutcomeCodec,
    RemoteFrameType,
    encode_batch_head,
    encode_item,
    size_of,
)
from loggos.node.remote.connection import RejectedConnection, RemoteCommand, RemoteConnection, RemoteProposal
from loggos.node.replica import Replica
from loggos.node.wire import frame


class _Relay:
    """One machine's Follower in the cell. What the log says to all followers alike, one hub hands on for all (`speaks`)."""

    def __init__(self, server: LogServer, machine: int, is_primary: bool) -> None:
        self._server, self._machine, self._is_primary = server, machine, is_primary
        self._applying: RemoteProposal | None = None

    def _is_mirrored(self) -> bool:
        return any(connection.mirrors(self._machine) for connection in self._server.subscribers.values())

    def _proposed(self) -> RemoteProposal | None:
        """What this node's command that is being applied is to a process that waits for it."""
        proposed = self._server.replica.outbox.proposer
        if not isinstance(proposed, RemoteProposal) or not proposed.is_live:
            return None
        proposed.connection.record_outcome(self._machine, proposed.priority, proposed.size)
        return proposed

    def wants_reply(self, command: bytes) -> bool:
        self._applying = self._proposed()
        return self._applying is not None and self._applying.connection.machines[self._machine].replies

    def on_expired(self, command: bytes) -> None:
        proposed = self._proposed()
        if proposed is not None:
            number, index = proposed.connection.number, self._server.replica.index
            item = BatchItem(ItemKind.EXPIRED, number, proposed.priority, self._machine, index, 0, command, b"")
            self._server.add(item, item)

    def has_waiters(self) -> bool:
        return any(self._machine in connection.machines for connection in self._server.subscribers.values())

    def needs_every_command(self) -> bool:
        """Where a process has a copy of the machine, or waits for what its own command did."""
        machine = self._machine
        for connection in self._server.subscribers.values():  # asked for every write, so it spares a generator
            if machine in connection.mirrored or connection.outstanding.get(machine):
                return True
        return False

    def applied_fast(self, index: Index, result: object) -> None:
        """A command of another service of this node: no process waits for it."""

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        proposed, self._applying = self._applying, None
        if proposed is None and not self._is_mirrored():
            return
        encode = self._server.codecs[self._machine].encode
        item = BatchItem(ItemKind.COMMAND, 0, 0, self._machine, index, len(outcome.codes), command, encode(outcome, False))
        if proposed is None:
            self._server.add(item)
            return
        owner = proposed.connection
        item = item._replace(owner=owner.number, priority=proposed.priority)
        has_replies = owner.machines[self._machine].replies
        self._server.add(item, item._replace(outcome=encode(outcome, True)) if has_replies else item)

    def on_event(self, index: Index, event: Event) -> None:
        if self._is_mirrored():
            self._server.add(BatchItem(ItemKind.EVENT, 0, 0, self._machine, index, 0, b"", encode_event(event)))

    def batch_done(self, index: Index) -> None:
        if self._is_primary:
            self._server.batch_done()

    def interrupted(self) -> None:
        if self._is_primary:
            self._server.end_epochs()

    def leader_changed(self, leader: NodeId, is_self: bool) -> None:
        if self._is_primary:
            self._server.leader_changed(is_self)

    def restored(self) -> None:
        if self._is_primary:
            self._server.restored()

    def on_discarded(self) -> None:
        """The processes keep their copies until the next state comes."""

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        """A process without a copy of the machine only proposes to it, so a note would wake it for nothing."""
        for connection in list(self._server.subscribers.values()):
            if connection.mirrors(self._machine):
                connection.post(frame(RemoteFrameType.PEER_MESSAGE, bytes((self._machine, sender)), message))


class LogServer:
    """One per node. Make it where services are attached, before anything is applied; then `await start(path)`.

    `machines`: whose log other processes follow. `codecs`: of these machines.
    """

    state_turn_ms = REMOTE_STATE_TURN_MS

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        machines: Iterable[int],
        codecs: Mapping[int, OutcomeCodec],
        *,
        cluster: str,
        log: Callable[..., Any],
        credit_bytes: int = REMOTE_CREDIT_BYTES,
        queue_bytes_max: int = REMOTE_QUEUE_BYTES_MAX,
    ) -> None:
        self.env, self.replica, self.codecs, self.cluster, self.log = env, replica, dict(codecs), cluster, log
        self.credit_bytes, self.queue_bytes_max = credit_bytes, queue_bytes_max
        self.event_signatures: dict[int, tuple[str, ...]] = {}  # which kinds of events the machines that are served hear
        self.subscribers: dict[
            int, RemoteConnection
        ] = {}  # by number: they hear everything, at least what comes after their state
        # the log was full: tried again when something was applied
        self.held: dict[Priority, deque[tuple[RemoteProposal, RemoteCommand]]] = {priority: deque() for priority in Priority}
        self._sync_queue: deque[RemoteConnection] = deque()  # connections that need the state, in order
        self._sync_requested = asyncio.Event()
        self._connections: dict[RemoteConnection, None] = {}
        self._server: Server | None = None
        self._last_number = 0
        self._was_leader = False  # by this node, as far as the processes were told
        self._items: list[tuple[BatchItem, list[Buffer]]] = []  # of the batch that is being applied
        self._own: dict[int, dict[int, list[Buffer]]] = {}  # connection → place in the batch → the item with its replies
        self._items_bytes = 0
        self._is_batch_open = False  # a part of the batch that is being applied has been sent
        self._sent_level = 0  # the feature level of the last batch that was sent
        self._progress_alarm = Alarm(env.loop, self._end_progress_pause)
        self._is_progress_paused = False
        self._has_unsent_progress = False
        for machine in machines:
            assert machine in self.codecs, f"machine {machine} has no codec for its outcomes"
            replica.subscribe(machine, _Relay(self, machine, is_primary=not self.event_signatures))
            self.event_signatures[machine] = signatures(getattr(replica.registry.machines[machine], "HEARS", ()))

    async def start(self, path: str) -> None:
        """Serve at `path`. OSError when another process does, or the path is too long."""
        self._server = await self.env.network.listen_local(path, self._accept)
        self.env.spawner.spawn(self._keep_syncing(), "serve-state")

    def stop(self) -> None:
        if self._server is not None:
            self._server.close()
        for connection in list(self._connections):
            connection.disconnect("this node stops")

    def _accept(self) -> asyncio.BaseProtocol:
        self._last_number += 1
        if len(self._connections) >= REMOTE_CONNECTIONS_MAX:
            self.log("following process refused", connection=self._last_number, why="too many connections")
            return RejectedConnection()
        connection = RemoteConnection(self, self._last_number)
        self._connections[connection] = None
        return connection

    def closed(self, connection: RemoteConnection) -> None:
        """It hears nothing any more."""
        self.subscribers.pop(connection.number, None)

    def forget(self, connection: RemoteConnection) -> None:
        self._connections.pop(connection, None)

    # --- to the processes ----------------------------------------------------------------------------------------------------

    def add(self, item: BatchItem, own: BatchItem | None = None) -> None:
        """One more of the batch that is being applied; its owner is told `own` instead."""
        if own is not None:
            self._own.setdefault(own.owner, {})[len(self._items)] = encode_item(own)
        buffers = encode_item(item)
        self._items.append((item, buffers))
        self._items_bytes += size_of(buffers)
        if self._items_bytes > REMOTE_BATCH_BYTES:
            self._emit(is_done=False)

    def _emit(self, is_done: bool) -> None:
        registry = self.replica.registry
        self._is_batch_open = not is_done
        self._has_unsent_progress = False
        self._sent_level = registry.stamps.level
        items, self._items, self._items_bytes = self._items, [], 0
        owned, self._own = self._own, {}
        head = encode_batch_head(registry.stamps, registry.index, is_done)
        common: dict[tuple[int, ...], list[Buffer]] = {}  # by the machines that are copied
        for connection in list(self.subscribers.values()):
            own, mirrored = owned.get(connection.number), connection.mirrored
            if own is None and mirrored in common:
                connection.post(common[mirrored])
                continue
            parts = [
                buffers if own is None else own.get(position, buffers)
                for position, (item, buffers) in enumerate(items)
                if item.machine in mirrored or item.owner == connection.number
            ]
            buffers = frame(RemoteFrameType.BATCH, head, *chain(*parts))
            if own is None:
                common[mirrored] = buffers
            connection.post(buffers)

    def batch_done(self) -> None:
        if self._items or self._is_batch_open or self._sent_level != self.replica.level:
            self._emit(is_done=True)
        elif self.subscribers:
            self._has_unsent_progress = True
            if not self._is_progress_paused:
                self._end_progress_pause()
        self._retry_held()
        if self._sync_queue:
            self._sync_requested.set()  # somebody may wait for this index

    def send_progress(self) -> None:
        """Bring every process up to this node's index. Must not be called while a batch is being applied."""
        if self._has_unsent_progress and self.replica.registry.has_state:
            self._emit(is_done=True)

    def _end_progress_pause(self) -> None:
        self._is_progress_paused = self._has_unsent_progress
        if self._is_progress_paused:
            self.send_progress()
            self._progress_alarm.within(REMOTE_PROGRESS_MS)

    def leader_changed(self, is_self: bool) -> None:
        self.send_progress()
        for connection in list(self.subscribers.values()):
            connection.post(self._leader_frame())
        if self._was_leader and not is_self:
            self.end_epochs()  # behind the news: what a process proposes under the next epoch it does not judge as leader
        self._was_leader = is_self

    def end_epochs(self) -> None:
        """What processes judged while this node led is no other leader's to take, nor what is still on its way here (rule 13).
        What the log has, it may yet apply."""
        for held in self.held.values():
            held.clear()
        for connection in list(self.subscribers.values()):
            connection.interrupt()
            connection.post(frame(RemoteFrameType.INTERRUPTED))

    def restored(self) -> None:
        """The state was replaced: every process needs it anew."""
        self._has_unsent_progress = False
        for connection in list(self.subscribers.values()):
            self.sync(connection)

    def _leader_frame(self) -> list[Buffer]:
        replica = self.replica
        return frame(RemoteFrameType.LEADER, LEADER.pack(replica.leader, replica.leader == replica.node, replica.cluster_ms))

    # --- from the processes --------------------------------------------------------------------------------------------------

    def propose(self, proposed: RemoteProposal, command: RemoteCommand) -> None:
        """NotReadyError: its feature level is not in force."""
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

    # --- state ---------------------------------------------------------------------------------------------------------------

    def sync(self, connection: RemoteConnection) -> None:
        """It shall have the state; until then it hears nothing."""
        self.subscribers.pop(connection.number, None)
        if connection not in self._sync_queue:
            self._sync_queue.append(connection)
        self._sync_requested.set()

    async def _keep_syncing(self) -> None:
        """One connection after another: a machine's state is walked over by one at a time."""
        while True:
            await self._sync_requested.wait()
            self._sync_requested.clear()
            while (connection := self._next_to_sync()) is not None:
                await self.replica.snapshots.creator.wait_until_idle()
                if not connection.closed and not await self._send_state(connection):
                    self.sync(connection)

    def _next_to_sync(self) -> RemoteConnection | None:
        """The first that needs the state and has not seen more than this node; none while this node has no state itself."""
        registry = self.replica.registry
        for connection in self._sync_queue if registry.has_state else ():
            if connection.closed or connection.opened.seen <= registry.index:
                self._sync_queue.remove(connection)
                return connection
        return None

    async def _send_state(self, connection: RemoteConnection) -> bool:
        """From BEGIN on the connection hears everything. False: the walk was ended, the state must be sent again. As much leaves
        in one turn of the loop as may hold up others."""
        registry, clock = self.replica.registry, self.env.clock
        if not registry.has_state:
            return False
        assert not self._items, "a batch is being applied"
        mirrored, restores = connection.mirrored, registry.restores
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
            connection.post(frame(RemoteFrameType.CHUNK, bytes((piece[0],)), piece[1]))
            if connection.is_full() or (clock.monotonic() - turn_s) * 1000 >= self.state_turn_ms:
                if not await connection.drain():
                    connection.disconnect("it takes nothing of its snapshot")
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
