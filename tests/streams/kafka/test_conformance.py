"""Wire-level behaviour that follows Apache Kafka's source, on one broker that all tests share."""

from __future__ import annotations

import gzip
from collections.abc import Iterator
from typing import Any

import cramjam
import pytest

from loggos.protocols.kafka.errors import Code
from loggos.streams.log.batch_header import TRANSACTIONAL
from loggos.testing import start_cluster
from tests.streams.kafka.raw import Raw
from tests.streams.log.test_batch_validation import KEYED, batch

pytestmark = pytest.mark.process
SIZE = len(batch())


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    with start_cluster(1, kafka=True) as cluster:
        yield cluster.kafka


class Topic:
    """A topic with two partitions, and a connection to its broker."""

    def __init__(self, raw: Raw, name: str) -> None:
        self.raw = raw
        self.name = name
        self.id = bytes(16)

    def create(self, settings: dict[str, str]) -> Any:
        configs = [{"name": name, "value": value} for name, value in settings.items()]
        wanted = {"name": self.name, "num_partitions": 2, "replication_factor": 1, "configs": configs}
        (created,) = self.raw.request("CreateTopics", 7, {"topics": [wanted]}).topics
        self.id = created.topic_id
        return created.error_code

    def delete(self) -> None:
        self.raw.request("DeleteTopics", 5, {"topic_names": [self.name]})

    def produce(self, records: bytearray, index: int = 0, version: int = 11, **fields: str) -> Any:
        data = {"name": self.name, "topic_id": self.id, "partition_data": [{"index": index, "records": records}]}
        response = self.raw.request("Produce", version, {"acks": -1, "topic_data": [data], **fields})
        return response.responses[0].partition_responses[0].error_code

    def fetch(self, limits: dict[int, int], version: int = 12, **fields: int) -> Any:
        partitions = [{"partition": number, "partition_max_bytes": limit} for number, limit in limits.items()]
        topic = {"topic": self.name, "topic_id": self.id, "partitions": partitions}
        return self.raw.request("Fetch", version, {"topics": [topic], **fields}).responses[0].partitions


@pytest.fixture
def topic(server: str, request: pytest.FixtureRequest) -> Iterator[Topic]:
    with Raw(server) as raw:
        made = Topic(raw, request.node.originalname)
        assert made.create({}) == Code.NONE
        yield made
        made.delete()


def test_only_the_first_batch_of_a_response_exceeds_a_limit(topic: Topic) -> None:
    for index in (0, 1):
        topic.produce(batch(), index)
    assert [len(each.records) for each in topic.fetch({0: 999, 1: 999}, max_bytes=2 * SIZE - 1)] == [SIZE, 0]
    assert [len(each.records) for each in topic.fetch({0: 1, 1: 1})] == [SIZE, 0]
    assert [len(each.records) for each in topic.fetch({0: 1, 1: SIZE}, session_id=-1)] == [SIZE, SIZE]


def test_a_backlog_satisfies_min_bytes(topic: Topic) -> None:
    for _ in range(2):
        topic.produce(batch())
    assert len(topic.fetch({0: SIZE + 1}, min_bytes=SIZE + 1, max_wait_ms=3_600_000)[0].records) == SIZE


def test_missing_topics_and_partitions_have_their_error_codes(topic: Topic) -> None:
    assert topic.produce(batch(), 9) == topic.fetch({9: 1})[0].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    topic.delete()
    assert topic.produce(batch()) == topic.fetch({0: 1})[0].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert topic.produce(batch(), version=13) == topic.fetch({0: 1}, 13)[0].error_code == Code.UNKNOWN_TOPIC_ID
    listed = topic.raw.request("ListOffsets", 6, {"topics": [{"name": topic.name, "partitions": [{"timestamp": -1}]}]})
    assert listed.topics[0].partitions[0].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION


def test_empty_fields_mean_what_null_does(topic: Topic) -> None:
    assert topic.raw.request("Metadata", 12, {"topics": [{"name": "", "topic_id": topic.id}]}).topics[0].name == topic.name
    resource = {"resource_type": 2, "resource_name": topic.name, "configuration_keys": []}
    assert topic.raw.request("DescribeConfigs", 4, {"resources": [resource]}).results[0].configs


def test_offset_fetch_ignores_the_member_of_a_classic_group(topic: Topic) -> None:
    offsets = [{"name": topic.name, "partitions": [{"committed_offset": 7}]}]
    topic.raw.request("OffsetCommit", 9, {"group_id": "g", "topics": offsets})
    asked = {"group_id": "g", "member_id": "m", "member_epoch": 1, "topics": None}
    assert topic.raw.request("OffsetFetch", 9, {"groups": [asked]}).groups[0].topics[0].partitions[0].committed_offset == 7


def test_requests_of_a_connection_take_effect_in_order(topic: Topic) -> None:
    topic.produce(batch())
    delete = ("DeleteRecords", 2, {"topics": [{"name": topic.name, "partitions": [{"offset": 1}]}]})
    earliest = ("ListOffsets", 6, {"topics": [{"name": topic.name, "partitions": [{"timestamp": -2}]}]})
    assert topic.raw.pipeline(delete, earliest)[1].topics[0].partitions[0].offset == 1


def test_a_producer_continues_on_a_recreated_topic_without_reordering(topic: Topic) -> None:
    numbered = [batch(producer=1, epoch=0, sequence=sequence) for sequence in range(5)]
    assert topic.produce(numbered[2], 1) == Code.NONE
    topic.delete()
    assert topic.produce(numbered[3]) == Code.UNKNOWN_TOPIC_OR_PARTITION
    topic.create({})
    assert topic.produce(numbered[4]) == Code.NOT_ENOUGH_REPLICAS, "it would overtake the batch that was rejected"
    assert [topic.produce(each) for each in numbered[3:]] == [Code.NONE, Code.NONE]


@pytest.mark.parametrize("mode", ["sampled", "full"])
def test_undecodable_batches_are_rejected(topic: Topic, mode: str) -> None:
    topic.delete()
    assert topic.create({"loggos.record.validation": mode}) == Code.NONE
    broken = [
        batch(b"not gzip at all", attributes=1),
        batch(gzip.compress(KEYED)[:-3], attributes=1),
        batch(gzip.compress(KEYED[:-1]), attributes=1),
        batch(bytes(cramjam.lz4.compress(KEYED)), attributes=3),  # linked blocks
        batch(KEYED + b"\0"),
        batch(KEYED * 99 + KEYED[:-1] + b"\1", records=100),  # -1 headers
    ]
    assert [topic.produce(each) for each in broken] == [Code.INVALID_RECORD] * len(broken)
    assert topic.produce(batch(gzip.compress(KEYED * 9), attributes=1, records=9)) == Code.NONE


def test_ambiguous_requests_are_invalid(topic: Topic) -> None:
    both = {"topics": [{"name": topic.name, "topic_id": bytes(range(16))}]}
    assert topic.raw.request("DeleteTopics", 6, both).responses[0].error_code == Code.INVALID_REQUEST
    assert topic.raw.request("FindCoordinator", 3, {"key_type": 9}).error_code == Code.INVALID_REQUEST
    assert topic.raw.request("FindCoordinator", 4, {"coordinator_keys": []}).coordinators == []
    assert topic.raw.request("LeaveGroup", 2, {"group_id": "h", "member_id": ""}).error_code == Code.UNKNOWN_MEMBER_ID


def test_settings_of_kafka_4(topic: Topic) -> None:
    topic.delete()
    assert topic.create({"remote.storage.enable": "true"}) == topic.create({"compression.gzip.level": "0"}) == Code.INVALID_CONFIG
    levels = {"compression.gzip.level": "1", "compression.lz4.level": "5", "compression.zstd.level": "-5"}
    assert topic.create({**levels, "compression.type": "zstd", "remote.storage.enable": "false"}) == Code.NONE
    assert topic.produce(batch()) == Code.NONE


def test_no_batch_overtakes_a_first_batch_that_the_producer_splits(topic: Topic) -> None:
    topic.delete()
    topic.create({"max.message.bytes": str(SIZE)})
    numbered = [batch(producer=1, epoch=0, sequence=sequence) for sequence in range(3)]
    assert topic.produce(batch(KEYED * 2, records=2, producer=1, epoch=0, sequence=0)) == Code.MESSAGE_TOO_LARGE
    assert topic.produce(numbered[2]) == Code.NOT_ENOUGH_REPLICAS
    assert [topic.produce(each) for each in numbered] == [Code.NONE] * 3


def test_null_and_contradictory_settings_are_rejected(topic: Topic) -> None:
    def alter(api: str, **config: Any) -> Any:
        resource = {"resource_type": 2, "resource_name": topic.name, "configs": [config]}
        return topic.raw.request(api, 1, {"resources": [resource]}).responses[0].error_code

    for api in ("AlterConfigs", "IncrementalAlterConfigs"):
        assert alter(api, name="retention.ms", value=None) == Code.INVALID_REQUEST
    assert alter("IncrementalAlterConfigs", name="retention.ms", value=None, config_operation=1) == Code.NONE
    assert alter("IncrementalAlterConfigs", name="max.compaction.lag.ms", value="5") == Code.NONE
    assert alter("IncrementalAlterConfigs", name="min.compaction.lag.ms", value="6") == Code.INVALID_CONFIG
    topic.delete()
    assert topic.create({"min.compaction.lag.ms": "6", "max.compaction.lag.ms": "5"}) == Code.INVALID_CONFIG


def test_duplicate_partitions_and_empty_transactional_ids_are_invalid(topic: Topic) -> None:
    partitions = [{"partition_index": number, "timestamp": -2} for number in (0, 1, 0)]
    (listed,) = topic.raw.request("ListOffsets", 6, {"topics": [{"name": topic.name, "partitions": partitions}]}).topics
    assert [each.error_code for each in listed.partitions] == [Code.INVALID_REQUEST, Code.NONE, Code.INVALID_REQUEST]
    for api in ("AddOffsetsToTxn", "EndTxn"):
        assert topic.raw.request(api, 3, {"transactional_id": "", "group_id": "g"}).error_code == Code.INVALID_REQUEST
    (described,) = topic.raw.request("DescribeTransactions", 0, {"transactional_ids": [""]}).transaction_states
    assert described.error_code == Code.INVALID_REQUEST


def test_a_write_outside_the_transaction_is_abortable_from_version_11(topic: Topic) -> None:
    identity = topic.raw.request("InitProducerId", 2, {"transactional_id": "x", "transaction_timeout_ms": 60_000})
    records = batch(attributes=TRANSACTIONAL, producer=identity.producer_id, epoch=identity.producer_epoch, sequence=0)
    assert topic.produce(records, version=10, transactional_id="x") == Code.INVALID_TXN_STATE
    assert topic.produce(records, version=11, transactional_id="x") == Code.TRANSACTION_ABORTABLE
    assert topic.produce(records, transactional_id="unknown") == Code.INVALID_PRODUCER_ID_MAPPING


def test_a_commit_for_a_missing_topic_creates_no_group(topic: Topic) -> None:
    offsets = [{"name": "missing", "partitions": [{"committed_offset": 7}]}]
    (answer,) = topic.raw.request("OffsetCommit", 9, {"group_id": "unborn", "topics": offsets}).topics
    assert answer.partitions[0].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert "unborn" not in [group.group_id for group in topic.raw.request("ListGroups", 4, {}).groups]


def test_offsets_outside_the_transaction_are_abortable_from_version_4(topic: Topic) -> None:
    identity = topic.raw.request("InitProducerId", 2, {"transactional_id": "y", "transaction_timeout_ms": 60_000})
    message = {"group_id": "g", "producer_id": identity.producer_id, "producer_epoch": identity.producer_epoch}
    message["topics"] = [{"name": topic.name, "partitions": [{"committed_offset": 7}]}]

    def commit(name: str, version: int) -> Any:
        return (
            topic.raw.request("TxnOffsetCommit", version, {**message, "transactional_id": name})
            .topics[0]
            .partitions[0]
            .error_code
        )

    assert commit("y", 3) == Code.INVALID_TXN_STATE
    assert commit("y", 4) == Code.TRANSACTION_ABORTABLE
    assert commit("", 4) == Code.INVALID_REQUEST


def test_batches_behind_a_transient_error_get_that_error(topic: Topic) -> None:
    producer = topic.raw.request("InitProducerId", 2, {"transactional_id": None}).producer_id

    def produce(*sequences: int) -> list[Any]:
        return [topic.produce(batch(producer=producer, epoch=0, sequence=sequence)) for sequence in sequences]

    assert produce(1, 0) == [Code.NONE, Code.OUT_OF_ORDER_SEQUENCE_NUMBER]
    topic.delete()
    topic.create({})
    assert produce(1, 0) == [Code.NOT_ENOUGH_REPLICAS, Code.NONE]
    assert produce(2, 3) == [Code.NOT_ENOUGH_REPLICAS] * 2
    assert produce(2, 3) == [Code.OUT_OF_ORDER_SEQUENCE_NUMBER] * 2, "the retries do not fill the gap"
    assert produce(1, 2, 3) == [Code.NONE] * 3


def test_no_transactional_batch_overtakes_a_rejected_first_batch(topic: Topic) -> None:
    topic.delete()
    topic.create({"max.message.bytes": str(SIZE)})
    identity = topic.raw.request("InitProducerId", 2, {"transactional_id": "z", "transaction_timeout_ms": 60_000})
    added = {"transactional_id": "z", "producer_id": identity.producer_id, "producer_epoch": identity.producer_epoch}
    added["topics"] = [{"name": topic.name, "partitions": [0]}]
    topic.raw.request("AddPartitionsToTxn", 3, {f"v3_and_below_{name}": value for name, value in added.items()})

    def produce(sequence: int, count: int = 1, version: int = 11) -> Any:
        fields = {"producer": identity.producer_id, "epoch": identity.producer_epoch, "sequence": sequence}
        return topic.produce(
            batch(KEYED * count, records=count, attributes=TRANSACTIONAL, **fields), 0, version, transactional_id="z"
        )

    assert produce(4, version=12) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER, "with KIP-890 each transaction starts at 0"
    assert produce(5, count=2) == Code.NOT_ENOUGH_REPLICAS
    assert produce(5, count=2) == Code.MESSAGE_TOO_LARGE
    assert produce(7) == Code.NOT_ENOUGH_REPLICAS
    assert [produce(sequence) for sequence in (5, 6, 7)] == [Code.NONE] * 3


def test_an_epoch_before_the_log_start_ends_at_the_log_start(topic: Topic) -> None:
    for _ in range(2):
        topic.produce(batch())
    topic.raw.request("DeleteRecords", 2, {"topics": [{"name": topic.name, "partitions": [{"offset": 1}]}]})
    partitions = [{"leader_epoch": epoch} for epoch in (0, 1, 2)]
    (found,) = topic.raw.request("OffsetForLeaderEpoch", 4, {"topics": [{"topic": topic.name, "partitions": partitions}]}).topics
    assert [each.end_offset for each in found.partitions] == [1, 2, -1]
