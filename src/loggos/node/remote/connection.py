"""One process that follows the log, as the cell sees it: its socket, what it has out, and what it may say (codec.py).

What it says wrong closes its connection, with a word, and harms nobody else.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import msgspec

from loggos.base.errors import NotReadyError, PeerError
from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import Buffer, Priority
from loggos.base.limits import REMOTE_BARRIERS_MAX, REMOTE_OPEN_DEADLINE_MS, REMOTE_STALL_MS
from loggos.node.batch import EXPIRING, RUN_HEADER, count_valid_runs, decode_expiring, parse_runs
from loggos.node.remote.codec import (
    CONTEXT,
    GRANT,
    PROPOSE,
    PROTOCOL,
    OpenRequest,
    RemoteFrameType,
    Subscription,
    Welcome,
    decode_greeting,
    size_of,
    unpack,
)
from loggos.node.wire import FrameReader, frame

if TYPE_CHECKING:
    from loggos.node.remote.server import LogServer

_WRITE_HIGH_BYTES: Final = 1 << 20  # a socket holds so much of a snapshot before the walk waits


RemoteCommand = tuple[int, int, bytes]  # machine, its end (0: none), command


class RemoteProposal(NamedTuple):
    """A command that a connection has handed over; void once the connection's epoch moved on."""

    connection: RemoteConnection
    epoch: int
    priority: Priority
    size: int

    @property
    def is_live(self) -> bool:
        return not self.connection.closed and self.connection.epoch == self.epoch


class RemoteConnection(asyncio.Protocol):
    """One process."""

    opened: OpenRequest  # what it said first

    def __init__(self, server: LogServer, number: int) -> None:
        self._server, self.number = server, number
        self._reader = FrameReader(self._frame, RemoteFrameType)
        self._transport: asyncio.Transport | None = None
        self._outgoing: list[Buffer] = []
        self._outgoing_bytes = 0
        self._writable = asyncio.Event()
        self._writable.set()
        self._barriers = 0
        self.machines: dict[int, Subscription] = {}  # that it follows; none before it has said which
        self.mirrored: tuple[
            int, ...
        ] = ()  # of those the ones that it has a copy of; of others it hears what its own commands did
        self.closed = False
        self.epoch = 0
        self.outstanding_bytes = dict.fromkeys(Priority, 0)  # each urgency has a credit of its own
        self.outstanding: dict[int, int] = {}  # how many commands, by machine
        self._handlers: dict[RemoteFrameType, Callable[[bytes], None]] = {
            RemoteFrameType.PROPOSE: self._on_propose,
            RemoteFrameType.BARRIER: self._on_barrier,
            RemoteFrameType.SEND_TO_PEER: self._on_send_to_peer,
        }

    def mirrors(self, machine: int) -> bool:
        return machine in self.mirrored

    def record_proposal(self, machine: int, priority: Priority, size: int) -> None:
        self.outstanding_bytes[priority] += size
        self.outstanding[machine] = self.outstanding.get(machine, 0) + 1

    def record_outcome(self, machine: int, priority: Priority, size: int) -> None:
        self.outstanding_bytes[priority] -= size
        self.outstanding[machine] -= 1

    # --- the socket ----------------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=_WRITE_HIGH_BYTES)
        self._server.env.loop.call_later(REMOTE_OPEN_DEADLINE_MS / 1000, self._open_deadline)

    def _open_deadline(self) -> None:
        if not self.machines:
            self.disconnect("it did not say what it wants")

    def data_received(self, data: bytes) -> None:
        if self.closed:
            return
        try:
            self._reader.feed(data)
        except PeerError as error:
            self.refuse(str(error), is_final=not self.machines)

    def connection_lost(self, error: Exception | None) -> None:
        self._close()
        self._server.forget(self)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    # --- out -----------------------------------------------------------------------------------------------------------------

    def post(self, buffers: Iterable[Buffer]) -> None:
        """Queue for the end of the turn."""
        if self.closed or self._transport is None:
            return
        if not self._outgoing:
            self._server.env.loop.call_soon(self.flush)
        before = len(self._outgoing)
        self._outgoing.extend(buffers)
        self._outgoing_bytes += size_of(self._outgoing[before:])
        if self._outgoing_bytes + self._transport.get_write_buffer_size() > self._server.queue_bytes_max:
            self.disconnect("it does not read")

    def flush(self) -> None:
        if self._outgoing and self._transport is not None and not self.closed:
            self._transport.writelines(self._outgoing)
        self._outgoing, self._outgoing_bytes = [], 0

    def is_full(self) -> bool:
        """Is as much of a snapshot on its way as the socket holds?"""
        return self._outgoing_bytes >= _WRITE_HIGH_BYTES // 2

    async def drain(self) -> bool:
        """Wait until it takes more; False: it takes nothing. A broken connection has room for what goes nowhere."""
        self.flush()
        if not self._writable.is_set():
            try:
                await asyncio.wait_for(self._writable.wait(), REMOTE_STALL_MS / 1000)
            except TimeoutError:
                return False
        else:
            await asyncio.sleep(0)
        return True

    def refuse(self, reason: str, is_final: bool) -> None:
        """Say why, then close. `is_final`: trying again will not help."""
        self.post(frame(RemoteFrameType.REFUSED, bytes((is_final,)), reason.encode()))
        self.flush()
        self._server.log("following process refused", connection=self.number, why=reason)
        self._close()
        if self._transport is not None:
            self._transport.close()

    def disconnect(self, reason: str) -> None:
        if not self.closed:
            self._server.log("following process cut off", connection=self.number, why=reason)
            self._close()
            if self._transport is not None:
                self._transport.abort()

    def _close(self) -> None:
        self.closed = True
        self._outgoing, self._outgoing_bytes = [], 0
        self._writable.set()
        self._server.closed(self)

    def interrupt(self) -> None:
        """The fate of what it has out is unknown to it from now on."""
        self.epoch += 1
        self.outstanding_bytes = dict.fromkeys(Priority, 0)
        self.outstanding.clear()

    # --- in ------------------------------------------------------------------------------------------------------------------

    def _frame(self, kind: RemoteFrameType, body: bytes) -> None:
        if not self.machines:
            self._open(kind, body)
            return
        handler = self._handlers.get(kind)
        if handler is None:
            raise PeerError(f"a following process sent {kind.name}")
        handler(body)

    def _open(self, kind: RemoteFrameType, body: bytes) -> None:
        if kind is not RemoteFrameType.OPEN:
            raise PeerError("a connection that does not begin with what it wants")
        opened, server = decode_greeting(body, OpenRequest), self._server
        if opened.cell != server.cluster:
            raise PeerError(f"it is of cell {opened.cell!r}, this node of {server.cluster!r}: check its configuration")
        if not opened.machines:
            raise PeerError("it follows no machine")
        for subscription in opened.machines:
            self._check(subscription)
        self.opened, self.machines = opened, {subscription.machine: subscription for subscription in opened.machines}
        self.mirrored = tuple(sorted(subscription.machine for subscription in opened.machines if subscription.state))
        welcome = Welcome(PROTOCOL, self.number, server.replica.node, server.credit_bytes)
        self.post(frame(RemoteFrameType.WELCOME, msgspec.json.encode(welcome)))
        server.sync(self)
        server.log("following process connected", connection=self.number, process=opened.name[:100], machines=[*self.machines])

    def _check(self, subscription: Subscription) -> None:
        """Its copy of the machine must come to the same state as the cell's."""
        event_signatures = self._server.event_signatures.get(subscription.machine)
        if event_signatures is None:
            raise PeerError(
                f"it follows machine {subscription.machine}, which this node does not serve: run one version of Loggos"
            )
        if subscription.state and subscription.hears != event_signatures:
            differs = sorted({*subscription.hears} ^ {*event_signatures})
            raise PeerError(
                f"its machine {subscription.machine} does not hear the events of this node's: {differs}: run one version"
            )

    def _on_propose(self, body: bytes) -> None:
        epoch, priority = unpack(PROPOSE, body)
        if epoch > self.epoch:
            raise PeerError(f"commands of epoch {epoch}; this connection is at {self.epoch}")
        if priority not in self.outstanding_bytes:
            raise PeerError(f"commands of urgency {priority}, which nobody knows: run one version of Loggos")
        runs = body[PROPOSE.size :]
        if count_valid_runs(runs, self.machines) < 0:
            raise PeerError("a proposal that is no run of commands for the machines that it follows")
        if epoch == self.epoch:
            for machine, _, _, at, end in parse_runs(runs):
                command = runs[at:end]
                self._propose(
                    Priority(priority), decode_expiring(command) if machine == EXPIRING else (machine, 0, command), end - at
                )

    def _propose(self, priority: Priority, command: RemoteCommand, length: int) -> None:
        size, outstanding = length + RUN_HEADER.size, self.outstanding_bytes[priority]
        if outstanding and outstanding + size > self._server.credit_bytes:
            raise PeerError(f"{outstanding} bytes are with the log, and {size} more pass its credit")
        try:
            self._server.propose(RemoteProposal(self, self.epoch, priority, size), command)
        except NotReadyError as error:
            raise PeerError(str(error)) from None

    def _on_barrier(self, body: bytes) -> None:
        (context,) = unpack(CONTEXT, body)
        if self._barriers >= REMOTE_BARRIERS_MAX:
            raise PeerError(f"more than {REMOTE_BARRIERS_MAX} read barriers at once")
        self._barriers += 1
        self._server.replica.read_barrier(lambda index: self._barrier_done(context, index))

    def _barrier_done(self, context: int, index: Index | None) -> None:
        self._barriers -= 1
        self._server.send_progress()
        self.post(frame(RemoteFrameType.BARRIER_DONE, GRANT.pack(context, -1 if index is None else index)))

    def _on_send_to_peer(self, body: bytes) -> None:
        if len(body) < 2:
            raise PeerError("a note to nobody")
        if body[1] not in self.machines:
            raise PeerError(f"a note for machine {body[1]}, which it does not follow")
        self._server.replica.send_to_peer(NodeId(body[0]), body[1], body[2:])


class RejectedConnection(asyncio.Protocol):
    """One connection too many."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast(asyncio.Transport, transport).abort()
