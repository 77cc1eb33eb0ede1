"""The follower's end of a replication connection, on which a leader pushes batches. link.py is the leader's end.

- Batches are acknowledged in the order in which they arrived, and only once they are synced, unless the topic acknowledges from
  memory.
- A partition accepts batches only after the leader has sent an OPEN message in the leader epoch that this broker's metadata
  shows. An OPEN for an older epoch is ignored, and one for a newer epoch waits until the metadata has caught up.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Protocol, cast

import msgspec

from loggos.base.errors import PeerError
from loggos.base.interfaces import Buffer
from loggos.base.limits import REPLICA_FRAME_BYTES_MAX
from loggos.node.bulk_frames import BulkFrameReader
from loggos.node.wire import frame
from loggos.streams.log.batch_header import BatchHeader, CorruptRecordsError, verified_batches
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.replicas.partition import LocalReplica
from loggos.streams.replicas.wire import (
    COUNT,
    PROTOCOL,
    BrokerHello,
    LeaderLog,
    PartitionId,
    ReplicaFrame,
    decode_end,
    decode_hello,
    decode_leader_log,
    decode_partition,
    decode_records,
    encode_end,
)
from loggos.streams.topics.table_rows import PartitionKey

logger = logging.getLogger(__name__)


class FollowerContext(Protocol):
    """The interface that the follower's end of a replication connection needs from its broker."""

    @property
    def partitions(self) -> dict[PartitionKey, LocalReplica]:
        """The local replicas, by partition."""

    def hello(self) -> BrokerHello:
        """Return the handshake message with which this broker identifies itself on a replication connection."""

    def check_peer(self, hello: BrokerHello) -> None:
        """Raise PeerError unless the sender of a handshake message is a member of this broker's cluster."""

    def fenced_epoch(self, node: int) -> int:
        """Return the epoch of the broker on `node` if it is fenced, and otherwise 0."""


class _PendingAck(msgspec.Struct, frozen=True):
    """An acknowledgement that a follower will send to the leader once the partition `log` is durable up to the offset `end`.

    `log` is None if there is nothing to wait for, because the follower rejected the records. The acknowledgement normally carries
    `frames`, the number of messages with records received on this connection so far. If `message` is set, it is sent instead.
    """

    partition_id: PartitionId
    log: PartitionLog | None
    end: int
    frames: int
    message: tuple[ReplicaFrame, bytes, bytes] | None = None


def _append_across_start(log: PartitionLog, records: Buffer, batch: BatchHeader) -> None:
    """Append a follower's first batch when the log start offset is inside that batch, as it may be after DeleteRecords."""
    start = log.start
    if start != log.end or batch.end <= start:
        raise PeerError(f"the leader sent offset {batch.base} of {log.name}, whose log ends at {log.end}")
    log.reset(batch.base)
    log.append(records, batch)
    log.delete_before(start)


class FollowerConnection(asyncio.BufferedProtocol):
    """An incoming replication connection, on which another broker pushes the records of the partitions that it leads.

    `on_closed(self)` is called when the connection has closed.
    """

    def __init__(self, broker: FollowerContext, on_closed: Callable[[FollowerConnection], None]) -> None:
        self._broker = broker
        self._on_closed = on_closed
        self._opened: dict[PartitionKey, PartitionId] = {}
        # OPEN messages for leader epochs that the local metadata does not show yet
        self._early: dict[PartitionKey, tuple[PartitionId, LeaderLog]] = {}
        self._pending_acks: deque[_PendingAck] = deque()
        self._count = 0
        self.peer = 0  # the other broker's node id, once it has started the handshake
        self._frames = BulkFrameReader(self._received, ReplicaFrame)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Record the transport. The leader sends the first message."""
        self._transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer into which the next bytes from the leader are read."""
        return self._frames.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        """Handle the messages that `nbytes` more bytes complete. Invalid messages or corrupt records close the connection."""
        try:
            self._frames.buffer_updated(nbytes)
        except (PeerError, CorruptRecordsError) as error:
            logger.warning("replication connection closed", {"why": str(error)})
            self._transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        """Notify the broker that the connection has closed."""
        self._frames.close()
        self._on_closed(self)

    def close(self) -> None:
        """Close the connection at once."""
        self._transport.abort()

    def _send_frame(self, kind: ReplicaFrame, *body: Buffer) -> None:
        self._transport.writelines(frame(kind, *body))

    def send_welcome(self) -> None:
        """Send this broker's identity and disk status to the leader, and whether the leader was fenced.

        This does nothing until the leader has started the handshake.
        """
        if self.peer:
            welcome = msgspec.structs.replace(self._broker.hello(), fenced_epoch=self._broker.fenced_epoch(self.peer))
            self._send_frame(ReplicaFrame.WELCOME, msgspec.json.encode(welcome))

    # --- frames from the leader -------------------------------------------------------------------------------------------------

    def _received(self, kind: ReplicaFrame, body: memoryview) -> None:
        if not self.peer:
            own = self._broker.hello()
            hello = decode_hello(body) if kind is ReplicaFrame.HELLO else None
            if hello is None or (hello.protocol, hello.cluster) != (PROTOCOL, own.cluster):
                raise PeerError("the peer is not a broker of this cluster")
            self._broker.check_peer(hello)
            self.peer = hello.node
            self._frames.size_max = REPLICA_FRAME_BYTES_MAX
            self.send_welcome()
            return
        if kind is ReplicaFrame.RECORDS:
            self._append(*decode_records(body))
            return
        partition_id, rest = decode_partition(body)
        if kind is ReplicaFrame.OPEN:
            self._open(partition_id, decode_leader_log(rest))
        elif kind in (ReplicaFrame.WATERMARK, ReplicaFrame.READ_LEASE):
            self._on_watermark(kind, partition_id, decode_end(rest))
        else:
            raise PeerError(f"a leader sent {kind.name}")

    def _on_watermark(self, kind: ReplicaFrame, partition_id: PartitionId, watermark: int) -> None:
        if not self._is_open(partition_id):  # the log may differ from this leader's
            return
        partition = self._broker.partitions[partition_id.key]
        partition.update_watermark(watermark)
        if kind is ReplicaFrame.READ_LEASE and partition.accept_read_lease():
            self._send_frame(ReplicaFrame.READABLE, partition_id.packed(), encode_end(partition.readable_from))

    def _open(self, partition_id: PartitionId, leader_log: LeaderLog) -> None:
        self._early.pop(partition_id.key, None)
        if self._opened.pop(partition_id.key, None) is not None:
            # The log may be cut below the ends that these wait for. Acknowledgements leave in order, so one that never became due
            # would block every partition on this connection. An earlier OPENED is dropped, because the leader would take it for
            # the reply to this request, and count its end before that is synced.
            self._pending_acks = deque(
                msgspec.structs.replace(due, log=None) if due.partition_id.key == partition_id.key else due
                for due in self._pending_acks
                if due.message is None or due.partition_id.key != partition_id.key
            )
        partition = self._broker.partitions.get(partition_id.key)
        if partition is None or partition.row.leader_epoch < partition_id.epoch:
            self._early[partition_id.key] = partition_id, leader_log
        elif partition.row.leader_epoch == partition_id.epoch and partition.leader_state is None:
            end = partition.truncate_to_leader(leader_log)
            self._opened[partition_id.key] = partition_id
            # The leader counts this end as replicated, so OPENED waits for the disk like any acknowledgement.
            self._pending_acks.append(
                _PendingAck(partition_id, partition.log, end, 0, (ReplicaFrame.OPENED, partition_id.packed(), encode_end(end)))
            )
            self.send_acks()

    def on_partitions_changed(self) -> None:
        """After partition metadata has changed, stop accepting replicated records from leaders whose epoch is outdated.

        Also retry the requests to start replication that a leader sent before this broker knew of its leader epoch.
        """
        # REFUSED must precede `send_acks`, which stops waiting for the disk once a partition is closed. In the other order, the
        # former leader would count batches that were never synced.
        for partition_id in list(self._opened.values()):
            if not self._is_open(partition_id):
                self._reject(partition_id)
        for partition_id, leader_log in list(self._early.values()):
            self._open(partition_id, leader_log)
        self.send_acks()

    def _is_open(self, partition_id: PartitionId) -> bool:
        partition = self._broker.partitions.get(partition_id.key)
        return (
            partition is not None
            and partition.row.leader_epoch == partition_id.epoch
            and self._opened.get(partition_id.key) == partition_id
        )

    def _append(self, partition_id: PartitionId, follows: int, watermark: int, records: memoryview) -> None:
        self._count += 1
        partition = self._broker.partitions[partition_id.key] if self._is_open(partition_id) else None
        # Compaction leaves gaps between offsets, so only `follows` can show that a message is missing.
        if partition is None or follows != partition.log.end:
            self._reject(partition_id)
            # Both ends count messages, so a rejected one is acknowledged too.
            self._pending_acks.append(_PendingAck(partition_id, None, 0, self._count))
            self.send_acks()
            return
        log = partition.log
        for whole, batch in verified_batches(records):
            if batch.base < log.end:
                _append_across_start(log, whole, batch)
            else:
                log.append(whole, batch)
        if log.sparse_end > follows:  # the leader may have compacted all that is committed
            log.sparse_end = max(log.sparse_end, watermark)
        partition.update_watermark(watermark)
        self._pending_acks.append(_PendingAck(partition_id, log, log.end, self._count))
        if log.settings.is_in_memory:
            self.send_acks()

    def _reject(self, partition_id: PartitionId) -> None:
        """Send the leader a REFUSED message: this follower ignores the partition's batches until replication is restarted."""
        if self._opened.pop(partition_id.key, None) is not None:
            self._send_frame(ReplicaFrame.REFUSED, partition_id.packed())

    # --- acknowledgements -------------------------------------------------------------------------------------------------------

    def send_acks(self) -> None:
        """Send the leader this follower's acknowledgements for the replicated batches that have become durable.

        An acknowledgement is the number of messages with records handled on this connection so far, including rejected ones. The
        leader does not count those as replicated, because it was notified of each rejection first.
        """
        due = self._pending_acks
        count = 0
        while due and self._is_done(due[0]):
            done = due.popleft()
            if done.message is None:
                count = done.frames
            elif self._is_open(done.partition_id):
                if count:
                    self._send_frame(ReplicaFrame.FLUSHED, COUNT.pack(count))
                    count = 0
                self._send_frame(done.message[0], *done.message[1:])
        if count:
            self._send_frame(ReplicaFrame.FLUSHED, COUNT.pack(count))

    def _is_done(self, due: _PendingAck) -> bool:
        return (
            due.log is None or due.log.flushed >= due.end or due.log.durable_end >= due.end or not self._is_open(due.partition_id)
        )
