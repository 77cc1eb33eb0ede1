"""Adjusts the Kafka metadata when `loggos recover` rebuilds a cluster from one node. It runs offline, with all brokers fenced."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from loggos.base.recovery_floor import RecoveryFloor
from loggos.streams.topics.commands import REBALANCE_LEVEL, Topics
from loggos.streams.topics.table_rows import RECOVERED_PRODUCERS, Counter, PartitionRow
from loggos.streams.transactions.commands import EPOCH_LAST, Transactions
from loggos.streams.transactions.table_rows import ProducerIdentity, TransactionState


def recover_topics(
    topics: Topics, node: int, directory: int, voters: Collection[int], floor: RecoveryFloor, level: int = 0
) -> list[str]:
    """Adjust the topic metadata for a cluster that is rebuilt from one surviving `node` and its data directory `directory`.

    Producer ids and partition epochs jump ahead, so that none is issued twice. A partition whose ISR includes this node's replica
    loses its replicas on nodes outside `voters`. If the feature `level` allows, it regains them when nodes join.

    Returns the other partitions, as "topic-number". They keep all their replicas, because a broker deletes its copy of a
    partition that is not assigned to it, and another node's copy may be the only complete one.
    """
    producers = topics.counters.get("producers") or Counter("producers", 0)
    first_producer = floor.next_producer_id(producers.value)
    topics.counters.put(replace(producers, value=first_producer))
    topics.counters.put(Counter(RECOVERED_PRODUCERS, first_producer))
    elsewhere = []
    for partition in list(topics.partitions):
        if any((replica.node, replica.directory) == (node, directory) for replica in partition.isr):
            restricted = _restricted(partition, voters)
            partition = restricted.with_factor(partition.replication_factor) if level >= REBALANCE_LEVEL else restricted
        else:
            elsewhere.append(f"{topics.topics[partition.topic].name}-{partition.number}")
        leader_epoch = floor.next_epoch(partition.leader_epoch)
        epoch = floor.next_epoch(partition.epoch)
        topics.partitions.put(
            replace(partition, leader=0, leader_broker_epoch=0, leader_epoch=leader_epoch, epoch=epoch, reported_ends=())
        )
    return sorted(elsewhere)


def _restricted(partition: PartitionRow, voters: Collection[int]) -> PartitionRow:
    """Return the partition with only the replicas on the nodes in `voters`.

    If it loses any, an ongoing reassignment is cancelled.
    """
    replicas = tuple([node for node in partition.replicas if node in voters])
    if replicas == partition.replicas:
        return partition
    isr = tuple([replica for replica in partition.isr if replica.node in voters])
    return replace(partition, replicas=replicas, isr=isr, adding=(), removing=())


def retire_transactional_producers(transactions: Transactions) -> None:
    """After a disaster recovery, make every transactional id get a new producer id, so that no epoch is issued twice.

    An open transaction may have lost records, so its producer is fenced. It is aborted when it times out or its id is used again.
    """
    for row in list(transactions.ids):
        if row.state is TransactionState.ONGOING or row.state.is_decided:
            exhausted = ProducerIdentity(row.identity.producer, EPOCH_LAST + 1)
            transactions.ids.put(replace(row, identity=exhausted, previous_identity=None))
        else:
            transactions.ids.drop(row.name)
