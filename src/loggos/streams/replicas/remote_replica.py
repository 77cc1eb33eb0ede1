"""A replica at another node, as the partition's leader feeds it: first it is opened, then all that it lacks is sent in order.

What is still in memory goes from there; who is further behind is fed from the files until it has caught up. One way for both:
what comes next is what follows `sent`.
"""

from __future__ import annotations

from typing import Protocol

from loggos.base.interfaces import Buffer
from loggos.base.limits import REPLICA_PIECE_BYTES
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.replicas.wire import PartitionId


class ReplicaChannel(Protocol):
    """To the node that has it."""

    def open(self, remote: RemoteReplica) -> None: ...

    def has_capacity(self) -> bool: ...

    def send(self, remote: RemoteReplica, follows: int, chunks: list[Buffer], end: int) -> None: ...

    def read_later(self, remote: RemoteReplica) -> None:
        """Read what follows `copy.sent` from the disk, and give it to `copy.read`."""
        ...


class RemoteReplica:
    """`place`: of the partition in the epoch in which it is fed. `sent`: how far; None: it is not open. `times`: how often it was
    opened; what was sent before the last time says nothing any more. `failure`: why the leader cannot read what follows `sent`.
    `announced`: the log start offset and the high watermark that the follower was sent last. `needs_aligned_start`: the
    follower can start its log only at a batch boundary."""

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
        self.partition_id, self.log, self.channel = partition_id, log, channel
        self.sent: int | None = None
        self.is_reading = False
        self.generation = 0
        self.failure = ""
        self.announced = (0, 0)
        self.needs_aligned_start = False

    @property
    def start(self) -> int:
        """The offset from which the follower is sent records. It learns of DeleteRecords from the cluster's log as well."""
        return self.log.batch_aligned_start if self.needs_aligned_start else self.log.start

    def open(self) -> None:
        self.sent = None
        self.generation += 1
        self.failure = ""
        self.channel.open(self)

    def on_opened(self, end: int) -> None:
        """It has the same up to there."""
        self.sent = end
        self.feed()

    def feed(self) -> None:
        """Send what it lacks, as much as may be on its way."""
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
        """Send the final log start offset and high watermark of a quiet partition: the follower's retention needs them, and
        they otherwise travel only with records. Opening it again carries both."""
        if self.sent == self.log.end and self.announced != (self.log.start, self.log.safe_end()):
            self.open()

    def on_read(self, generation: int, chunks: list[Buffer], end: int) -> None:
        """This was read for it, the last time that it was opened or earlier."""
        self.is_reading = False
        if chunks and generation == self.generation and self.sent is not None:
            self._send(chunks, end)
        self.feed()

    def _send(self, chunks: list[Buffer], end: int) -> None:
        assert self.sent is not None
        follows, self.sent = self.sent, end
        self.channel.send(self, follows, chunks, end)
