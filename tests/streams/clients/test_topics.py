"""Topics are made, changed and removed; what cannot be is refused with Kafka's code."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

from loggos.protocols.kafka.client import Kafka, raise_for_error
from loggos.protocols.kafka.errors import Code
from loggos.streams.log.batch_header import CODECS, header
from tests.streams.clients.client import Record, Refused
from tests.streams.clients.conftest import Bench
from tests.streams.kafka.running import catch_up
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop]

DEFAULTS = {
    "cleanup.policy": "delete",
    "compression.type": "producer",
    "max.message.bytes": "1048588",
    "message.timestamp.type": "CreateTime",
    "retention.bytes": "-1",
    "retention.ms": "604800000",
    "segment.bytes": "1073741824",
    "unclean.leader.election.enable": "false",
}
NO_KEY = {Code.INVALID_RECORD, Code.UNKNOWN_SERVER_ERROR}  # aiokafka does not know the former


def refusal(call: Callable[[], object]) -> int:
    with pytest.raises(Refused) as refused:
        call()
    return refused.value.code


def test_a_topic_is_made_changed_and_removed(bench: Bench) -> None:
    topic, admin = bench.make(2, retention_ms="1000000"), bench.admin
    found = admin.settings(topic)
    assert {name: found[name] for name in DEFAULTS} == DEFAULTS | {"retention.ms": "1000000"}
    admin.change(topic, {"retention.ms": "2000000", "cleanup.policy": "compact,delete"})
    catch_up(bench.client.servers)
    wait_for(lambda: admin.settings(topic)["retention.ms"] == "2000000")
    assert admin.settings(topic)["cleanup.policy"] == "compact,delete"
    admin.grow(topic, 5)
    catch_up(bench.client.servers)
    wait_for(lambda: admin.topics()[topic] == 5)
    bench.producer().write(topic, [Record(b"x", b"key", partition=4)])
    admin.delete(topic)
    wait_for(lambda: topic not in admin.topics())


def test_invalid_admin_requests_get_kafkas_error_codes(bench: Bench) -> None:
    topic, admin = bench.make(3), bench.admin
    assert refusal(lambda: admin.create(topic, 1, {})) == Code.TOPIC_ALREADY_EXISTS
    assert refusal(lambda: admin.create("no/topic", 1, {})) == Code.INVALID_TOPIC_EXCEPTION
    assert refusal(lambda: admin.create(f"{topic}2", 0, {})) == Code.INVALID_PARTITIONS
    assert refusal(lambda: admin.create(f"{topic}2", 1, {"retention.ms": "soon"})) == Code.INVALID_CONFIG
    assert refusal(lambda: admin.create(f"{topic}2", 1, {"no.such.thing": "1"})) == Code.INVALID_CONFIG
    assert refusal(lambda: admin.grow(topic, 3)) == Code.INVALID_PARTITIONS
    assert refusal(lambda: admin.grow(f"{topic}2", 3)) == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert refusal(lambda: admin.delete(f"{topic}2")) == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert refusal(lambda: admin.change(topic, {"cleanup.policy": "shred"})) == Code.INVALID_CONFIG
    assert refusal(lambda: admin.delete_records(topic, 0, 5)) == Code.OFFSET_OUT_OF_RANGE
    assert admin.topics()[topic] == 3 and f"{topic}2" not in admin.topics()


def stored_codec(bench: Bench) -> str:
    """How the topic's first batch is compressed, as its leader gives it out."""
    with Kafka(bench.client.servers) as kafka:
        (topic,) = kafka.any().ask("Metadata", {"topics": [{"name": bench.topic}]}).topics
        place = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
        asked = {"topic": bench.topic, "topic_id": topic.topic_id, "partitions": [place]}
        limits = {"max_wait_ms": 0, "min_bytes": 0, "max_bytes": 1 << 20}
        found = kafka.broker(topic.partitions[0].leader_id).ask("Fetch", {**limits, "topics": [asked]})
    return CODECS[header(found.responses[0].partitions[0].records).codec]


@pytest.mark.parametrize("client", ["confluent"], indirect=True)
@pytest.mark.parametrize("codec", ["uncompressed", "gzip", "snappy", "lz4", "zstd"])
def test_a_topic_has_its_records_compressed_as_it_wants(bench: Bench, codec: str) -> None:
    bench.make(compression_type=codec)
    records = [Record(b"%d " % number * 200, b"k", partition=0) for number in range(300)]
    other = "gzip" if codec == "lz4" else "lz4"
    written = bench.producer({"compression.type": other, "linger.ms": 50}).write(bench.topic, records)
    assert stored_codec(bench) == codec.replace("uncompressed", "none")
    assert bench.reader().read(300) == written
    assert bench.reader({0: 150}).read(150) == written[150:]


def test_a_compacted_topic_takes_no_record_without_a_key(bench: Bench) -> None:
    bench.make(cleanup_policy="compact")
    producer = bench.producer()
    producer.write(bench.topic, [Record(b"1", b"key", partition=0)])
    assert refusal(lambda: producer.write(bench.topic, [Record(b"2", partition=0)])) in NO_KEY
    assert bench.reader().ends(bench.topic, 0) == (0, 1)


@pytest.mark.parametrize("client", [pytest.param("confluent", marks=pytest.mark.full)], indirect=True)
def test_compaction_keeps_the_newest_record_of_each_key(bench: Bench) -> None:
    bench.make(cleanup_policy="compact", min_cleanable_dirty_ratio="0.01", segment_bytes="1048576")
    records = [Record(b"%d" % number * 50_000, b"%d" % (number % 3), partition=0) for number in range(10, 70)]
    written = bench.producer().write(bench.topic, records)

    def has_lost_the_first() -> bool:
        reader = bench.client.consumer({})
        reader.start_at(bench.topic, {0: 0})
        found: list[Record] = []
        wait_for(lambda: bool(found), step=lambda: found.extend(reader.poll()))
        reader.close()
        return found[0].offset > 2

    wait_for(has_lost_the_first, step=lambda: time.sleep(1))  # both look for work now and then
    found: list[Record] = []
    reader = bench.reader()
    wait_for(lambda: bool(found) and found[-1].offset == 59, step=lambda: found.extend(reader.poll()))
    assert {each.key: each.value for each in found} == {each.key: each.value for each in written}
    assert [each.offset for each in found] == sorted({each.offset for each in found})
    assert all(written[each.offset].value == each.value for each in found), "a record keeps its offset"


@pytest.mark.parametrize("client", ["confluent"], indirect=True)
def test_brokers_are_given_the_defaults_of_topics_while_they_run(bench: Bench) -> None:
    topic, default = bench.make(), DEFAULTS["max.message.bytes"]
    with Kafka(bench.client.servers) as kafka:

        def alter_config(operation: int, value: str | None) -> None:
            change = {"name": "message.max.bytes", "config_operation": operation, "value": value}
            asked = {"resource_type": 4, "resource_name": "", "configs": [change]}
            raise_for_error(
                kafka.any().ask("IncrementalAlterConfigs", {"resources": [asked]}).responses[0].error_code, "settings"
            )
            catch_up(bench.client.servers)

        alter_config(0, "1000")
        try:
            wait_for(lambda: bench.admin.settings(topic)["max.message.bytes"] == "1000")
            assert refusal(lambda: bench.producer().write(topic, [Record(b"x" * 2_000, partition=0)])) == Code.MESSAGE_TOO_LARGE
        finally:
            alter_config(1, None)
        wait_for(lambda: bench.admin.settings(topic)["max.message.bytes"] == default)
    bench.producer().write(topic, [Record(b"x" * 2_000, partition=0)])


@pytest.mark.parametrize("client", ["confluent"], indirect=True)
def test_a_client_over_its_quota_is_asked_to_wait(bench: Bench) -> None:
    bench.make()
    entity = [{"entity_type": "client-id", "entity_name": bench.topic}]
    change = {"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 10_000.0, "remove": False}]}
    with Kafka(bench.client.servers) as kafka:
        raise_for_error(
            kafka.any().ask("AlterClientQuotas", {"entries": [change], "validate_only": False}).entries[0].error_code, "quota"
        )
        reported: list[float] = []
        waits = lambda event: reported.append(event.throttle_time)
        producer = bench.producer({"client.id": bench.topic, "throttle_cb": waits, "linger.ms": 0})
        wait_for(lambda: any(reported), step=lambda: producer.write(bench.topic, [Record(b"x" * 20_000, partition=0)]))
