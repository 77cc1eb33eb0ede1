"""What brokers answer to producers' requests, word for word."""

from __future__ import annotations

import time
from typing import Any

import pytest

from loggos.protocols.kafka.errors import Code
from loggos.streams.log.batch_header import CONTROL, HEADER, HEADER_BYTES, LENGTH_AT, MAGIC, TRANSACTIONAL, write_crc
from loggos.testing import Cluster
from tests.streams.kafka.raw import PATIENCE_S, Raw
from tests.streams.kafka.running import catch_up

pytestmark = pytest.mark.process
ALL = -1
RECORD = bytes((2 * 7, 0, 0, 0, 1, 2, ord("v"), 0))  # without a key


def batch(producer: int, epoch: int, sequence: int, attributes: int = 0) -> bytes:
    """Of one record."""
    length = HEADER_BYTES + len(RECORD) - LENGTH_AT - 4
    made = bytearray(HEADER.pack(0, length, 0, MAGIC, 0, attributes, 0, 1, 1, producer, epoch, sequence, 1) + RECORD)
    write_crc(made)
    return bytes(made)


class Partition:
    """The first one of topic `t`."""

    def __init__(self, cluster: Cluster) -> None:
        self._servers = cluster.kafka.split(",")
        topic = {"name": "t", "num_partitions": 1, "replication_factor": -1, "assignments": [], "configs": []}
        with Raw(self._servers[0]) as raw:
            (made,) = raw.request("CreateTopics", 7, {"topics": [topic], "timeout_ms": 10_000}).topics
        assert made.error_code == Code.NONE
        self.id = made.topic_id
        catch_up(cluster.kafka)

    def leader(self) -> tuple[int, str]:
        """Its node, and where that is."""
        until = time.monotonic() + PATIENCE_S
        while time.monotonic() < until:
            for server in self._servers:
                try:
                    with Raw(server) as raw:
                        answer = raw.request("Metadata", 12, {"topics": [{"name": "t", "topic_id": bytes(16)}]})
                except (OSError, AssertionError):
                    continue
                node = answer.topics[0].partitions[0].leader_id
                found = [broker for broker in answer.brokers if broker.node_id == node]
                if found:
                    return node, f"{found[0].host}:{found[0].port}"
            time.sleep(0.05)
        raise AssertionError("nobody leads it")

    def produce(self, records: bytes, name: str | None = None) -> tuple[int, int]:
        """The error, and the offset. Who leads no more is asked no more."""
        data = [{"topic_id": self.id, "partition_data": [{"index": 0, "records": records}]}]
        message: dict[str, Any] = {"transactional_id": name, "acks": ALL, "timeout_ms": 10_000, "topic_data": data}
        while True:
            try:
                with Raw(self.leader()[1]) as raw:
                    reported = raw.request("Produce", 13, message).responses[0].partition_responses[0]
            except OSError:  # it has just died
                continue
            if reported.error_code not in (Code.NOT_LEADER_OR_FOLLOWER, Code.NOT_ENOUGH_REPLICAS):
                return reported.error_code, reported.base_offset


@pytest.mark.parametrize("kafka_cluster", [3], indirect=True)
def test_a_batch_that_comes_again_is_kept_once_under_any_leader(kafka_cluster: Cluster) -> None:
    partition = Partition(kafka_cluster)
    with Raw(partition.leader()[1]) as raw:
        me = raw.request("InitProducerId", 5, {"transactional_id": None, "transaction_timeout_ms": 0})
    assert (me.error_code, me.producer_epoch) == (Code.NONE, 0)
    for sequence in (0, 1):
        assert partition.produce(batch(me.producer_id, 0, sequence)) == (Code.NONE, sequence)
    assert partition.produce(batch(me.producer_id, 0, 0)) == (Code.NONE, 0)
    assert partition.produce(batch(me.producer_id, 0, 3)) == (Code.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)
    kafka_cluster.faults.kill(partition.leader()[0])
    assert partition.produce(batch(me.producer_id, 0, 1)) == (Code.NONE, 1)
    assert partition.produce(batch(me.producer_id, 0, 2)) == (Code.NONE, 2)


def test_each_transaction_has_an_epoch_of_its_own(kafka_cluster: Cluster) -> None:
    """KIP-890: a partition joins by its first batch, and EndTxn gives the next epoch."""
    partition = Partition(kafka_cluster)
    with Raw(kafka_cluster.kafka) as raw:
        me = raw.request("InitProducerId", 5, {"transactional_id": "a", "transaction_timeout_ms": 600_000})
        identity = {"transactional_id": "a", "producer_id": me.producer_id}
        for epoch, offset in ((0, 0), (1, 2)):
            first = batch(me.producer_id, epoch, 0, TRANSACTIONAL)
            assert partition.produce(first, "b")[0] == Code.INVALID_PRODUCER_ID_MAPPING
            assert partition.produce(first, "a") == (Code.NONE, offset)
            for _ in range(2):
                ended = raw.request("EndTxn", 5, {**identity, "producer_epoch": epoch, "committed": True})
                assert (ended.error_code, ended.producer_id, ended.producer_epoch) == (Code.NONE, me.producer_id, epoch + 1)
            late = batch(me.producer_id, epoch, 1, TRANSACTIONAL)
            assert partition.produce(late, "a")[0] == Code.INVALID_PRODUCER_EPOCH


def test_transactional_batches_without_an_id_and_control_batches_are_rejected(kafka_cluster: Cluster) -> None:
    partition = Partition(kafka_cluster)
    assert partition.produce(batch(7, 0, 0, TRANSACTIONAL)) == (Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, -1)
    assert partition.produce(batch(-1, -1, -1, CONTROL)) == (Code.INVALID_RECORD, -1), "only brokers end transactions"


def test_a_request_that_was_held_up_on_an_older_connection_does_not_end_the_next_transaction(kafka_cluster: Cluster) -> None:
    """Clients below EndTxn 5 have one epoch for all their transactions."""
    partition = Partition(kafka_cluster)
    with Raw(kafka_cluster.kafka) as old, Raw(kafka_cluster.kafka) as new:
        me = new.request("InitProducerId", 2, {"transactional_id": "a", "transaction_timeout_ms": 600_000})
        identity = {"transactional_id": "a", "producer_id": me.producer_id, "producer_epoch": 0}
        joining = {f"v3_and_below_{name}": value for name, value in identity.items()}
        joining["v3_and_below_topics"] = [{"name": "t", "partitions": [0]}]
        for sequence in (0, 1):
            (topic,) = new.request("AddPartitionsToTxn", 3, joining).results_by_topic_v3_and_below
            assert topic.results_by_partition[0].partition_error_code == Code.NONE
            assert partition.produce(batch(me.producer_id, 0, sequence, TRANSACTIONAL), "a")[0] == Code.NONE
            if not sequence:
                assert new.request("EndTxn", 3, identity | {"committed": True}).error_code == Code.NONE
        with pytest.raises(AssertionError, match="closed the connection"):
            old.request("EndTxn", 3, identity | {"committed": True})
        assert (
            new.request("DescribeTransactions", 0, {"transactional_ids": ["a"]}).transaction_states[0].transaction_state
            == "Ongoing"
        )
        assert new.request("EndTxn", 3, identity | {"committed": False}).error_code == Code.NONE
