"""What one replica does with what it receives."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from loggos.base.events import RegistrationFenced
from loggos.protocols.kafka.errors import Code
from loggos.protocols.kafka.topic_config import LOG_APPEND_TIME
from loggos.streams.kafka.fetch import EARLIEST, LATEST, _find_offset
from loggos.streams.log.partition_log import UNSYNCED_BATCHES_MAX
from loggos.streams.replicas.watermark_and_truncation import LeaderEpoch
from loggos.streams.replicas.wire import LeaderLog
from loggos.streams.topics.commands import DATA, ChangeIsr
from loggos.streams.topics.settings import REPLICATED, SYNCED, TopicSettings
from loggos.streams.topics.table_rows import Replica
from tests.streams.log.log_host import NOON_MS
from tests.streams.replicas.kit import TOPIC, Node


def test_a_batch_that_too_few_have_when_it_is_safe_is_not_acknowledged() -> None:
    node = Node()
    node.set_in_sync(1, 2)
    received = node.produce()
    node.flush()
    assert received == [], "node 2 has not got it"
    node.set_in_sync(1, change=2)
    assert [each.error for each in received] == [Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND]
    node.set_in_sync(1, 2, change=3)
    received = node.produce()
    node.flush()
    node.partition.on_follower_ack(Replica(2, 20), 2)
    assert [(each.error, each.base) for each in received] == [(Code.NONE, 1)]


def test_a_follower_that_dies_before_it_joins_holds_up_nothing() -> None:
    node = Node()
    node.set_in_sync(1, 2)
    node.partition.on_follower_ack(Replica(2, 20), 0)
    node.partition.on_follower_ack(Replica(3, 30), 0)
    assert node.proposed == [ChangeIsr(TOPIC, 0, 1, 1, ((1, 10), (2, 20), (3, 30)))]
    received = node.produce()
    node.flush()
    node.partition.on_follower_ack(Replica(2, 20), 1)
    assert received == [], "the log may have taken node 3"
    node.topics.handle_event(RegistrationFenced(3, DATA, 30))
    node.answer()
    node.partition.on_follower_ack(Replica(2, 20), 1)
    assert [each.error for each in received] == [Code.NONE], "the log takes it no more"
    assert len(node.proposed) == 1


def test_an_opening_that_comes_late_cuts_nothing_that_the_leader_counts() -> None:
    """It was sent over an earlier connection, which broke, and is read after what came over the next one."""
    node = Node()
    node.set_in_sync(1, 2, leader=2)
    late = LeaderLog(0, 0, 0, ())
    assert node.partition.truncate_to_leader(late) == 0
    node.append(epoch=1)
    node.flush()
    assert node.partition.truncate_to_leader(late) == 1, "the leader has heard that it is on this disk"
    node.set_in_sync(1, 2, leader=2, epoch=2, change=2)
    assert node.partition.truncate_to_leader(LeaderLog(0, 1, 1, (LeaderEpoch(2, 0),))) == 0, "another leader's log is another one"


def test_a_follower_deletes_nothing_for_what_may_be_cut() -> None:
    node = Node()
    node.set_in_sync(1, 2, leader=2)
    node.partition.truncate_to_leader(LeaderLog(0, 0, 0, ()))
    node.append(epoch=1)
    node.append(epoch=1)
    node.flush()
    assert node.partition.log.high_watermark() == 0
    node.partition.update_watermark(1)
    assert node.partition.log.high_watermark() == 1
    node.set_in_sync(1, epoch=2, change=2)
    assert node.partition.leader_state is not None and node.partition.leader_state.watermark == 2, "it is in sync alone"


def test_a_duplicate_batch_gets_the_original_log_append_time() -> None:
    node = Node()
    node.set_in_sync(1, 2)
    node.partition.log.settings = TopicSettings(message_timestamp_type=LOG_APPEND_TIME)
    first = node.produce(producer=(7, 0), sequence=0)
    node.clock.now_ms += 5
    again = node.produce(producer=(7, 0), sequence=0)
    node.flush()
    node.partition.on_follower_ack(Replica(2, 20), 1)
    assert [(each.base, each.time_ms) for each in first + again] == [(0, NOON_MS), (0, NOON_MS)]


def test_a_follower_with_a_full_disk_leaves_the_isr_instead_of_blocking_writes() -> None:
    node = Node()
    node.set_in_sync(1, 2, 3)
    node.partition.on_follower_ack(Replica(2, 20), 0)
    node.partition.on_follower_ack(Replica(3, 30), 0)
    node.full_nodes = [3]
    node.partition.review_isr()
    assert node.proposed == [], "it has all that the others have"
    received = node.produce()
    node.flush()
    node.partition.on_follower_ack(Replica(2, 20), 1)
    assert received == [] and node.proposed == [ChangeIsr(TOPIC, 0, 1, 1, ((1, 10), (2, 20)))]
    node.answer()
    node.set_in_sync(1, 2, change=2)
    assert [each.error for each in received] == [Code.NONE]
    node.partition.on_follower_ack(Replica(3, 30), 1)
    assert len(node.proposed) == 1, "it would leave again with the next record"
    node.full_nodes = []
    node.partition.review_isr()
    assert node.proposed[1:] == [ChangeIsr(TOPIC, 0, 2, 1, ((1, 10), (2, 20), (3, 30)))]


def test_a_leader_with_a_full_disk_yields_to_a_replica_with_free_space() -> None:
    node = Node()
    node.set_in_sync(1, 2, 3)
    node.produce()
    node.full_nodes = [1, 2, 3]
    node.partition.on_follower_ack(Replica(2, 20), 1)
    assert node.proposed == [], "nobody could take more than it does"
    node.full_nodes = [1, 3]
    node.partition.review_isr()
    assert node.proposed == [ChangeIsr(TOPIC, 0, 1, 1, ((2, 20),))]


def test_a_leader_confirms_its_leadership_before_reporting_a_sequence_gap() -> None:
    for is_current, leader, error in ((True, 1, Code.OUT_OF_ORDER_SEQUENCE_NUMBER), (True, 2, None), (False, 1, None)):
        node = Node()
        node.set_in_sync(1, 2)
        node.produce(producer=(7, 0), sequence=0)
        received = node.produce(producer=(7, 0), sequence=9)
        assert received == []
        node.set_in_sync(1, 2, leader=leader, epoch=leader, change=2)
        node.learn(is_current)
        assert [each.error for each in received] == [error or Code.NOT_LEADER_OR_FOLLOWER]


def test_replicated_durability_acknowledges_before_the_sync_unless_the_disk_lags() -> None:
    for durability, waiting, is_enough in (
        (SYNCED, 1, False),
        (REPLICATED, 1, True),
        (REPLICATED, UNSYNCED_BATCHES_MAX + 1, False),
    ):
        node = Node()
        node.set_in_sync(1, 2)
        node.partition.log.settings = TopicSettings(loggos_durability=durability)
        received = [node.produce() for _ in range(waiting)]
        node.partition.on_follower_ack(Replica(2, 20), waiting)
        node.partition.feed()
        assert bool(received[0]) is is_enough, "nothing has come to the leader's disk"
        node.flush()
        assert [each.error for each in received[0]] == [Code.NONE]


def test_list_offsets_returns_the_leader_epoch_in_which_an_offset_was_written() -> None:
    def position(timestamp: int) -> tuple[int, int]:
        asked = SimpleNamespace(partition_index=0, current_leader_epoch=-1, timestamp=timestamp)
        answer = asyncio.run(_find_offset(node.partition, asked, False))
        return answer["offset"], answer["leader_epoch"]

    node = Node()
    node.append(epoch=1)
    node.append(epoch=3)
    node.set_in_sync(1, epoch=4)
    node.flush()
    assert [position(EARLIEST), position(LATEST)] == [(0, 1), (2, 4)]
    node.partition.log.delete_before(1)
    assert position(EARLIEST) == (1, 3)
    node.partition.log.delete_before(2)
    assert position(EARLIEST) == (2, 4)


def test_a_waiting_fetch_is_woken_only_by_the_last_replica() -> None:
    node = Node()
    node.set_in_sync(1, 2, 3)
    woken = []
    node.partition.add_waiter(lambda: woken.append(True))
    node.produce()
    node.flush()
    node.partition.on_follower_ack(Replica(2, 20), 1)
    assert not woken
    node.partition.on_follower_ack(Replica(3, 30), 1)
    assert woken


def test_a_truncated_batch_is_neither_written_nor_acknowledged_when_another_takes_its_offset() -> None:
    """Kafka's group coordinator acknowledged such writes (KAFKA-20634)."""
    node = Node()
    node.set_in_sync(1, 2)
    received = node.produce()
    node.set_in_sync(1, 2, leader=2, epoch=2, change=2)
    node.partition.truncate_to_leader(LeaderLog(0, 1, 0, (LeaderEpoch(2, 0),)))
    assert node.partition.log.unwritten == []
    node.append(epoch=2)
    node.flush()
    node.partition.update_watermark(1)
    assert [each.error for each in received] == [Code.NOT_LEADER_OR_FOLLOWER]
