"""What `loggos recover` does to producer ids, partitions and transactions."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from loggos.base.recovery_floor import RecoveryFloor
from loggos.base.state_machine import Outcome, TableOutcomeCodec
from loggos.protocols.kafka.errors import Code
from loggos.streams.disaster_recovery import recover_topics, retire_transactional_producers
from loggos.streams.topics.commands import PRODUCER_ID_BLOCK, ReserveProducerIds
from loggos.streams.topics.table_rows import PartitionRow, Replica
from loggos.streams.transactions.commands import ABORTED_FIRST, AddToTxn, EndTxn, InitProducer, unpack_identity
from loggos.streams.transactions.table_rows import ProducerIdentity, TransactionState
from tests.streams.groups.kit import TOPIC
from tests.streams.transactions.test_commands import P0, Log

INT32_MAX = 2**31 - 1
INT64_MAX = 2**63 - 1


def floor_in(year: int, day: int = 1) -> RecoveryFloor:
    return RecoveryFloor(int(datetime(year, 1, day, tzinfo=UTC).timestamp() * 1000))


def recover(log: Log, floor: RecoveryFloor, voters: tuple[int, ...] = (1,)) -> list[str]:
    retire_transactional_producers(log.transactions)
    return recover_topics(log.machine.topics, 1, 1, voters, floor)


@pytest.mark.parametrize("year", [1970, 2026, 2087])
def test_a_transactional_producer_can_start_after_a_recovery(year: int) -> None:
    """Its id and epoch travel to the data process as one 64-bit number."""
    log = Log()
    issued = log.request(ReserveProducerIds()) + PRODUCER_ID_BLOCK
    recover(log, floor_in(year))
    fresh = log.request(ReserveProducerIds())
    mark = log.request(InitProducer("x", 60_000, fresh))
    outcome = Outcome([0], [mark])
    assert TableOutcomeCodec().decode(TableOutcomeCodec().encode(outcome, True)) == outcome
    assert fresh > issued and mark <= INT64_MAX
    assert unpack_identity(mark) == ProducerIdentity(fresh, 0)


def test_recovering_one_copy_twice_repeats_no_producer_id_or_epoch() -> None:
    first, second = Log(), Log()
    recover(first, floor_in(2026, day=1))
    recover(second, floor_in(2026, day=2))
    assert second.request(ReserveProducerIds()) > first.request(ReserveProducerIds()) + 10**9
    earlier, later = first.machine.topics.partitions[P0], second.machine.topics.partitions[P0]
    assert later.leader_epoch > earlier.leader_epoch + 50_000
    assert later.epoch > earlier.epoch + 50_000


def test_counters_rise_and_epochs_fit_32_bits_although_the_clock_went_back() -> None:
    log = Log()
    recover(log, floor_in(2087))
    producer, before = log.request(ReserveProducerIds()), log.machine.topics.partitions[P0]
    recover(log, floor_in(2026))
    after = log.machine.topics.partitions[P0]
    assert log.request(ReserveProducerIds()) > producer + 10**9
    assert before.leader_epoch < after.leader_epoch <= INT32_MAX
    assert before.epoch < after.epoch <= INT32_MAX


@pytest.mark.parametrize(
    ("isr", "replicas", "elsewhere"),
    [
        ((Replica(1, 1), Replica(3, 3)), (2, 1), []),
        ((Replica(3, 3),), (3, 2, 1), ["t-0"]),
        ((Replica(1, 99), Replica(3, 3)), (3, 2, 1), ["t-0"]),  # node 1 was in sync on another disk
    ],
)
def test_replicas_are_dropped_only_where_the_recovered_node_is_in_sync(
    isr: tuple[Replica, ...], replicas: tuple[int, ...], elsewhere: list[str]
) -> None:
    log = Log()
    log.machine.topics.partitions.put(PartitionRow(TOPIC, 0, (3, 2, 1), isr, leader=3))
    assert recover(log, floor_in(2026), voters=(1, 2)) == elsewhere
    partition = log.machine.topics.partitions[P0]
    assert (partition.replicas, partition.leader) == (replicas, 0)
    assert partition.isr == tuple(replica for replica in isr if replica.node in replicas)


def test_an_idle_transactional_id_gets_a_fresh_producer_id() -> None:
    log = Log()
    old = log.begin()
    recover(log, floor_in(2026))
    assert log.begin() == ProducerIdentity(log.fresh, 0) != old


def test_an_open_transaction_cannot_be_committed_because_it_may_have_lost_records() -> None:
    log = Log()
    old = log.producer()
    assert log.request(AddToTxn("x", old, (P0,))) == 0
    recover(log, floor_in(2026))
    assert not log.transactions.may_write(*P0, old)
    assert log.request(EndTxn("x", old, True)) == -Code.PRODUCER_FENCED
    assert log.begin() == ABORTED_FIRST
    log.marked(P0)
    assert log.state is TransactionState.ABORTED
    assert log.begin() == ProducerIdentity(log.fresh, 0)


def test_a_decided_transaction_is_completed() -> None:
    log = Log()
    old = log.producer()
    assert log.request(AddToTxn("x", old, (P0,))) == log.request(EndTxn("x", old, True)) == 0
    recover(log, floor_in(2026))
    assert old.producer < log.transactions.first_live_producer <= log.request(ReserveProducerIds())
    assert log.transactions.ids["x"].marker == old
    log.marked(P0)
    assert log.state is TransactionState.COMMITTED
    assert log.begin() == ProducerIdentity(log.fresh, 0)
