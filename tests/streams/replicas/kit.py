"""One replica of a partition, in isolation. Its proposals are recorded, and the test decides what is durable."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from loggos.base.events import RegistrationLive
from loggos.base.state_machine import Command, Outcome
from loggos.streams.log.batch_header import header
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.replicas.link import ReplicaLink
from loggos.streams.replicas.partition import ACKS_ALL, AppendResult, LocalReplica
from loggos.streams.replicas.remote_replica import RemoteReplica
from loggos.streams.topics.commands import DATA, Topics
from loggos.streams.topics.table_rows import PartitionRow as Row
from loggos.streams.topics.table_rows import Replica, Topic
from tests.streams.log.log_host import ManualClock, batch
from tests.streams.simulation.client import batch as sent

TOPIC = bytes(16)


class UnreachablePeer:
    """A connection to a node that does not respond."""

    def add(self, copy: RemoteReplica) -> None:
        copy.sent = None

    drop = add


class Node:
    """The context of broker 1 in a cluster of three. The brokers' epochs and directory ids are 10, 20 and 30."""

    def __init__(self) -> None:
        self.node, self.clock, self.topics, self.proposed = 1, ManualClock(), Topics(), list[Command]()
        self.full_nodes: list[int] = []
        self.links = cast(dict[int, ReplicaLink], {node: UnreachablePeer() for node in (2, 3)})
        self.topics.topics.put(Topic(TOPIC, "kept", 1))
        for node in (1, 2, 3):
            self.topics.handle_event(RegistrationLive(node, DATA, 10 * node, 10 * node))
        log = PartitionLog("kept", cast(Any, None), lambda log: None)
        self.partition = LocalReplica(self, Row(TOPIC, 0, (1, 2, 3), ()), log, 2)

    def propose(self, command: Command, answer: Callable[[Outcome | None], None]) -> None:
        self.proposed.append(command)
        self._answer = answer

    def answer(self) -> None:
        """Complete the last proposal with an unknown outcome."""
        self._answer(None)

    def read_barrier(self, then: Callable[[bool], None]) -> None:
        self.learn = then

    def feed_soon(self, partition: LocalReplica) -> None:
        pass

    def set_in_sync(self, *in_sync: int, leader: int = 1, epoch: int = 1, change: int = 1) -> None:
        """Set the partition's leader and in-sync replicas, as the metadata log would."""
        isr = tuple([Replica(node, 10 * node) for node in in_sync])
        row = Row(TOPIC, 0, (1, 2, 3), isr, leader, 10 * leader, epoch, change)
        self.topics.partitions.put(row)
        self.partition.update(row, 10)

    def produce(self, producer: tuple[int, int] = (-1, -1), sequence: int = -1) -> list[AppendResult]:
        """Produce a batch. The returned value receives the response when it arrives."""
        received = list[AppendResult]()
        self.partition.produce(memoryview(sent([b"one"], 0, producer, sequence)), ACKS_ALL, received.append)
        return received

    def flush(self) -> None:
        self.partition.log.submitted = self.partition.log.end
        self.partition.log.mark_flushed(self.partition.log.end)

    def append(self, epoch: int) -> None:
        """Append to the replica as its leader would."""
        records = batch(self.partition.log.end, epoch=epoch)
        self.partition.log.append(records, header(records))
