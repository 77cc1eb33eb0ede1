"""The leader's view of one follower replica. The leader opens the replica, and then sends it every missing batch in order.

Recent batches are sent from memory. A follower that is further behind is served from the segments until it has caught up. In both
cases the next batch is the one after `sent`.
"""

from __future__ import annotations

from typing import Protocol

from loggos.base.interfaces import Buffer
from loggos.base.limits import REPLICA_PIECE_BYTES
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.replicas.wire import PartitionId


class ReplicaChannel(Protocol):
    """The connection to the follower's node. `ReplicaLink` implements it."""

    def open(self, remote: RemoteReplica) -> None:
        """Send OPEN for this replica, if the connection is up."""

    def has_capacity(self) -> bool:
        """Return whether the send window allows more records."""

    def send(self, remote: RemoteReplica, follows: int, chunks: list[Buffer], end: int) -> None:
        """Send the batches between the offsets `follows` and `end`."""

    def read_later(self, remote: RemoteReplica) -> None:
        """Read the batches after `remote.sent` from disk, and pass them to `remote.on_read`."""
        ...


class RemoteReplica:
    """The replication state of one follower replica in one leader epoch.

    - `sent` is the offset up to which batches were sent, or None while the replica is not open.
    - `generation` counts how often it was opened. Acknowledgements of earlier generations are ignored.
    - `failure` is why the leader cannot read the batches after `sent`.
    - `announced` is the log start offset and high watermark that the follower was last sent.
    - `needs_aligned_start` means that the follower can start its log only at a batch boundary.
    """

    __slots__ = (
        "announced",
        "failure",
        "is_reading",
        "log",
        "needs_aligned_start",
        "partition_id",
        "sent",
        "generation",
        "channel",
    )

    def __init__(self, partition_id: PartitionId, log: PartitionLog, channel: ReplicaChannel) -> None:
        self.partition_id = partition_id
        self.log = log
        self.channel = channel
        self.sent: int | None = None
        self.is_reading = False
        self.generation = 0
        self.failure = ""
        self.announced = (0, 0)
        self.needs_aligned_start = False

    @property
    def start(self) -> int:
        """The offset from which the follower is sent records. It also learns of DeleteRecords from the cluster log."""
        return self.log.batch_aligned_start if self.needs_aligned_start else self.log.start

    def open(self) -> None:
        """Start or restart replication. Nothing is sent until the follower has responded."""
        self.sent = None
        self.generation += 1
        self.failure = ""
        self.channel.open(self)

    def on_opened(self, end: int) -> None:
        """Start sending at `end`, up to which the follower's log matches the leader's."""
        self.sent = end
        self.feed()

    def feed(self) -> None:
        """Send the missing batches, as far as the send window allows."""
        while self.sent is not None and self.sent < self.log.end and not self.is_reading and self.channel.has_capacity():
            if self.sent < self.start:  # the follower starts over: a gap could hide a transaction marker or a tombstone
                self.open()
                return
            if self.failure:
                return
            found = self.log.read_cached(self.sent, REPLICA_PIECE_BYTES, self.log.end)
            if found is None:
                self.is_reading = True
                self.channel.read_later(self)
                return
            self._send(*found)

    def announce(self) -> None:
        """Send the final log start offset and high watermark of an idle partition, by opening the replica again.

        The follower's retention needs them, and they otherwise travel only with records.
        """
        if self.sent == self.log.end and self.announced != (self.log.start, self.log.high_watermark()):
            self.open()

    def on_read(self, generation: int, chunks: list[Buffer], end: int) -> None:
        """Send batches that were read from disk, unless the replica was reopened during the read."""
        self.is_reading = False
        if chunks and generation == self.generation and self.sent is not None:
            self._send(chunks, end)
        self.feed()

    def _send(self, chunks: list[Buffer], end: int) -> None:
        assert self.sent is not None
        follows, self.sent = self.sent, end
        self.channel.send(self, follows, chunks, end)
