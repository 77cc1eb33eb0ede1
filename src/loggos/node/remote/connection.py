"""The main process's end of the connection to one child process (the *subscriber*) that follows the log: see codec.py.

A protocol violation closes only that connection, after a REFUSED frame with the reason.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, Protocol, cast

import msgspec

from loggos.base.errors import NotReadyError, PeerError
from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import Buffer, Environment, Priority
from loggos.base.limits import REMOTE_BARRIERS_MAX
from loggos.base.timeouts import is_set_within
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
    unpack,
)
from loggos.node.replica import Replica
from loggos.node.wire import FrameReader, frame

REMOTE_OPEN_DEADLINE_MS: Final = 10_000  # a local connection that has not sent OPEN by then is closed
REMOTE_STALL_MS: Final = 10_000  # a subscriber that reads none of its snapshot for this long is disconnected
_WRITE_HIGH_BYTES: Final = 1 << 20  # a snapshot transfer pauses when this much is buffered
_PRIORITIES: Final = {priority.value: priority for priority in Priority}


RemoteCommand = tuple[int, int, bytes]  # state machine id, deadline (0 for none), command


class RemoteProposal(msgspec.Struct, frozen=True):
    """A command that a child process has proposed through the node's main process and that is not applied yet."""

    connection: RemoteConnection
    epoch: int
    priority: Priority
    size: int

    @property
    def is_live(self) -> bool:
        """Whether the child process that proposed the command is still connected and waiting for its outcome."""
        return not self.connection.closed and self.connection.epoch == self.epoch


class ConnectionOwner(Protocol):
    """The interface that a child process's connection needs from `LogServer`, which serves the replicated log to it."""

    env: Environment
    replica: Replica
    cluster: str
    log: Callable[..., Any]
    credit_bytes: int
    queue_bytes_max: int
    event_signatures: dict[int, tuple[str, ...]]

    def propose(self, proposed: RemoteProposal, command: RemoteCommand) -> None: ...
    def sync(self, connection: RemoteConnection) -> None: ...
    def send_progress(self, connection: RemoteConnection) -> None: ...
    def closed(self, connection: RemoteConnection) -> None: ...
    def forget(self, connection: RemoteConnection) -> None: ...


class RemoteConnection(asyncio.Protocol):
    """The main process's end of the local socket to one child process that follows the replicated log."""

    opened: OpenRequest  # its first frame

    def __init__(self, server: ConnectionOwner, number: int) -> None:
        self._server = server
        self.number = number
        self._reader = FrameReader(self._frame, RemoteFrameType)
        self._transport: asyncio.Transport | None = None
        self._outgoing: list[Buffer] = []
        self._outgoing_bytes = 0
        self._writable = asyncio.Event()
        self._writable.set()
        self._barriers = 0
        self.machines: dict[int, Subscription] = {}  # its subscriptions; empty before OPEN
        self.mirrored: tuple[int, ...] = ()  # the state machines that it mirrors; of the others it sees only its own commands
        self.closed = False
        self.epoch = 0
        self.outstanding_bytes = dict.fromkeys(Priority, 0)  # each priority has its own credit
        self.outstanding: dict[int, int] = {}  # the number of commands, by state machine
        self._handlers: dict[RemoteFrameType, Callable[[bytes], None]] = {
            RemoteFrameType.PROPOSE: self._on_propose,
            RemoteFrameType.BARRIER: self._on_barrier,
            RemoteFrameType.SEND_TO_PEER: self._on_send_to_peer,
        }

    def record_proposal(self, machine: int, priority: Priority, size: int) -> None:
        """Count a proposal of `size` bytes against the child process's limit on pending proposals."""
        self.outstanding_bytes[priority] += size
        self.outstanding[machine] = self.outstanding.get(machine, 0) + 1

    def record_outcome(self, machine: int, priority: Priority, size: int) -> None:
        """Stop counting a finished proposal of `size` bytes against the child process's limit on pending proposals."""
        self.outstanding_bytes[priority] -= size
        self.outstanding[machine] -= 1

    # --- the socket ----------------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=_WRITE_HIGH_BYTES)
        self._server.env.loop.call_later(REMOTE_OPEN_DEADLINE_MS / 1000, self._open_deadline)

    def _open_deadline(self) -> None:
        if not self.machines:
            self.disconnect("no OPEN frame within the deadline")

    def data_received(self, data: bytes) -> None:
        if self.closed:
            return
        try:
            self._reader.feed(data)
        except PeerError as error:
            self.refuse(str(error), is_final=not self.machines)

    def connection_lost(self, error: Exception | None) -> None:
        self._reader.close()
        self._close()
        self._server.forget(self)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    # --- sending ----------------------------------------------------------------------------------------------------------------

    def post(self, buffers: list[Buffer], *, defer: bool = False) -> None:
        """Send encoded messages to the child process. With `defer`, they wait for the next `flush`.

        A child process with too much unread data is disconnected.
        """
        if self.closed or self._transport is None:
            return
        self._outgoing += buffers
        self._outgoing_bytes += sum(map(len, buffers))
        if self._outgoing_bytes + self._transport.get_write_buffer_size() > self._server.queue_bytes_max:
            self.disconnect("too much unread output")
        elif not defer:
            self.flush()

    def flush(self) -> None:
        """Send the queued messages to the child process."""
        if self._outgoing and not self.closed and self._transport is not None and not self._transport.is_closing():
            self._transport.writelines(self._outgoing)
        self._outgoing = []
        self._outgoing_bytes = 0

    def is_full(self) -> bool:
        """Return whether so much output is queued for the child process that sending it a snapshot should pause."""
        return self._outgoing_bytes >= _WRITE_HIGH_BYTES // 2

    async def drain(self) -> bool:
        """Write the queued messages to the child process's socket, and wait until that socket accepts more data.

        Return False on a timeout, and otherwise True, even if the connection has closed.
        """
        self.flush()
        if not self._writable.is_set():
            return await is_set_within(self._writable, REMOTE_STALL_MS / 1000)
        await asyncio.sleep(0)
        return True

    def refuse(self, reason: str, is_final: bool) -> None:
        """Reject a child process's subscription to the replicated log: send it `reason`, and close its connection.

        `is_final` means that reconnecting will not help.
        """
        self.post(frame(RemoteFrameType.REFUSED, bytes((is_final,)), reason.encode()))
        self._server.log("subscriber rejected", connection=self.number, why=reason)
        self._close()
        if self._transport is not None:
            self._transport.close()

    def disconnect(self, reason: str) -> None:
        """Log the reason and abort the connection."""
        if not self.closed:
            self._server.log("subscriber disconnected", connection=self.number, why=reason)
            self._close()
            if self._transport is not None:
                self._transport.abort()

    def _close(self) -> None:
        self.closed = True
        self._outgoing = []
        self._outgoing_bytes = 0
        self._writable.set()
        self._server.closed(self)

    def interrupt(self) -> None:
        """Give up on all pending proposals of this child process, so that their outcomes are not reported to it."""
        self.epoch += 1
        self.outstanding_bytes = dict.fromkeys(Priority, 0)
        self.outstanding.clear()

    # --- receiving --------------------------------------------------------------------------------------------------------------

    def _frame(self, kind: RemoteFrameType, body: bytes) -> None:
        if not self.machines:
            self._open(kind, body)
            return
        handler = self._handlers.get(kind)
        if handler is None:
            raise PeerError(f"the subscriber sent an unexpected {kind.name} frame")
        handler(body)

    def _open(self, kind: RemoteFrameType, body: bytes) -> None:
        if kind is not RemoteFrameType.OPEN:
            raise PeerError("the connection does not begin with an OPEN frame")
        opened = decode_greeting(body, OpenRequest)
        server = self._server
        if opened.cluster != server.cluster:
            raise PeerError(
                f"the subscriber belongs to cluster {opened.cluster!r}, not {server.cluster!r}: check its configuration"
            )
        if not opened.machines:
            raise PeerError("the OPEN frame names no state machine")
        for subscription in opened.machines:
            self._check(subscription)
        self.opened = opened
        self.machines = {subscription.machine: subscription for subscription in opened.machines}
        self.mirrored = tuple(sorted(subscription.machine for subscription in opened.machines if subscription.state))
        welcome = Welcome(PROTOCOL, self.number, server.replica.node, server.credit_bytes)
        self.post(frame(RemoteFrameType.WELCOME, msgspec.json.encode(welcome)))
        server.sync(self)
        server.log("subscriber connected", connection=self.number, process=opened.name[:100], machines=[*self.machines])

    def _check(self, subscription: Subscription) -> None:
        """Raise PeerError unless this node serves the requested state machine, and both sides agree on the events it consumes."""
        event_signatures = self._server.event_signatures.get(subscription.machine)
        if event_signatures is None:
            raise PeerError(f"this node does not serve state machine {subscription.machine}: run the same Loggos version")
        if subscription.state and subscription.event_signatures != event_signatures:
            differs = sorted({*subscription.event_signatures} ^ {*event_signatures})
            raise PeerError(
                f"the events of state machine {subscription.machine} differ in {differs}: run the same Loggos version"
            )

    def _on_propose(self, body: bytes) -> None:
        epoch, priority = unpack(PROPOSE, body)
        if epoch > self.epoch:
            raise PeerError(f"the proposal has epoch {epoch}, but the connection is at epoch {self.epoch}")
        if priority not in _PRIORITIES:
            raise PeerError(f"the proposal has the unknown priority {priority}: run the same Loggos version")
        runs = body[PROPOSE.size :]
        if count_valid_runs(runs, self.machines) < 0:
            raise PeerError("the proposal is malformed, or names a state machine without a subscription")
        if epoch == self.epoch:
            for machine, _, _, at, end in parse_runs(runs):
                data = runs[at:end]
                command = decode_expiring(data) if machine == EXPIRING else (machine, 0, data)
                self._propose(_PRIORITIES[priority], command, len(data))

    def _propose(self, priority: Priority, command: RemoteCommand, length: int) -> None:
        size = length + RUN_HEADER.size
        outstanding = self.outstanding_bytes[priority]
        if outstanding and outstanding + size > self._server.credit_bytes:
            raise PeerError(f"{outstanding} bytes are pending, and {size} more exceed the subscriber's credit")
        try:
            self._server.propose(RemoteProposal(self, self.epoch, priority, size), command)
        except NotReadyError as error:
            raise PeerError(str(error)) from None

    def _on_barrier(self, body: bytes) -> None:
        (context,) = unpack(CONTEXT, body)
        if self._barriers >= REMOTE_BARRIERS_MAX:
            raise PeerError(f"more than {REMOTE_BARRIERS_MAX} read barriers at once")
        self._barriers += 1
        self.flush()  # so that the subscriber catches up while a quorum confirms the barrier
        self._server.replica.read_barrier(lambda index: self._barrier_done(context, index))

    def _barrier_done(self, context: int, index: Index | None) -> None:
        self._barriers -= 1
        self._server.send_progress(self)
        self.post(frame(RemoteFrameType.BARRIER_DONE, GRANT.pack(context, -1 if index is None else index)))

    def _on_send_to_peer(self, body: bytes) -> None:
        if len(body) < 2:
            raise PeerError("the peer message has no destination")
        if body[1] not in self.machines:
            raise PeerError(f"the peer message is for state machine {body[1]}, which has no subscription")
        self._server.replica.send_to_peer(NodeId(body[0]), body[1], body[2:])


class RejectedConnection(asyncio.Protocol):
    """The asyncio protocol for a child process's connection that exceeds the connection limit. It closes it immediately."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast(asyncio.Transport, transport).abort()
