"""Prepares the streams state for a recovered cluster (`loggos recover`). Runs offline, after all brokers were fenced."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from loggos.base.recovery_floor import RecoveryFloor
from loggos.streams.topics.records import RECOVERED_PRODUCERS, Counter, PartitionRow
from loggos.streams.topics.rules import Topics
from loggos.streams.transactions.records import ProducerIdentity, TransactionState
from loggos.streams.transactions.rules import EPOCH_LAST, Transactions


def recover_topics(topics: Topics, node: int, directory: int, voters: Collection[int], floor: RecoveryFloor) -> list[str]:
    """Raise producer ids and epochs, and drop the replicas of removed nodes where `node` has all acknowledged records.

    `directory` is the id of that node's data directory. Returns the other partitions, as "topic-number". They keep all their
    replicas, because a broker deletes its copy of a partition that is not assigned to it.
    """
    producers = topics.counters.get("producers") or Counter("producers", 0)
    first_producer = floor.next_producer_id(producers.value)
    topics.counters.put(replace(producers, value=first_producer))
    topics.counters.put(Counter(RECOVERED_PRODUCERS, first_producer))
    elsewhere = []
    for partition in list(topics.partitions):
        if any((replica.node, replica.directory) == (node, directory) for replica in partition.isr):
            partition = _restricted(partition, voters)
        else:
            elsewhere.append(f"{topics.topics[partition.topic].name}-{partition.number}")
        leader_epoch = floor.next_epoch(partition.leader_epoch)
        epoch = floor.next_epoch(partition.epoch)
        topics.partitions.put(
            replace(partition, leader=0, leader_broker_epoch=0, leader_epoch=leader_epoch, epoch=epoch, reported_ends=())
        )
    return sorted(elsewhere)


def _restricted(partition: PartitionRow, voters: Collection[int]) -> PartitionRow:
    """Return the partition with only its replicas on `voters`. If it loses any, a reassignment in progress is cancelled."""
    replicas = tuple([node for node in partition.replicas if node in voters])
    if replicas == partition.replicas:
        return partition
    isr = tuple([replica for replica in partition.isr if replica.node in voters])
    return replace(partition, replicas=replicas, isr=isr, adding=(), removing=())


def retire_transactional_producers(transactions: Transactions) -> None:
    """Give every transactional id a fresh producer id at its next start, so that no lost epoch is issued again.

    An open transaction may have lost records, so its producer is fenced. It is aborted when it times out or its id is used again.
    """
    for row in list(transactions.ids):
        if row.state is TransactionState.ONGOING or row.state.is_decided:
            exhausted = ProducerIdentity(row.identity.producer, EPOCH_LAST + 1)
            transactions.ids.put(replace(row, identity=exhausted, previous_identity=None))
        else:
            transactions.ids.drop(row.name)
