"""Administration by the clients that people use: confluent-kafka, kafka-python and aiokafka."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.admin import NewTopic as AioNewTopic
from confluent_kafka import KafkaError, KafkaException, Producer, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ConfigSource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourceType,
)
from kafka import KafkaAdminClient
from kafka import TopicPartition as PythonPartition
from kafka.admin import NewTopic as PythonNewTopic

from loggos.protocols.kafka.client import Kafka
from loggos.protocols.kafka.errors import Code
from loggos.streams.topics.settings import TOPIC_SETTINGS
from tests.streams.kafka.running import catch_up, cluster
from tests.waiting import wait_for

pytestmark = pytest.mark.process

PREFERRED = 0  # elections, in kafka-python


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[dict[str, Any]]]:
    with cluster(tmp_path_factory.mktemp("cluster")) as nodes:
        yield nodes


@pytest.fixture(scope="module")
def bootstrap(nodes: list[dict[str, Any]]) -> str:
    return ",".join(node["kafka"] for node in nodes)


@pytest.fixture(scope="module")
def admin(bootstrap: str) -> AdminClient:
    return AdminClient({"bootstrap.servers": bootstrap})


def refused(future: Any) -> KafkaError:
    with pytest.raises(KafkaException) as caught:
        future.result()
    error: KafkaError = caught.value.args[0]
    return error


def create(admin: AdminClient, topic: NewTopic, **options: Any) -> Any:
    made = admin.create_topics([topic], **options)[topic.topic]
    if made.exception() is None:
        all_know(admin)
    return made


def all_know(admin: AdminClient) -> None:
    catch_up(",".join([f"{node.host}:{node.port}" for node in admin.describe_cluster().result().nodes]))


def settings_of(admin: AdminClient, name: str) -> dict[str, ConfigEntry]:
    all_know(admin)
    resource = ConfigResource(ResourceType.TOPIC, name)
    found: dict[str, ConfigEntry] = admin.describe_configs([resource])[resource].result()
    return found


def alter(admin: AdminClient, name: str, setting: str, value: str | None, operation: AlterConfigOpType) -> Any:
    all_know(admin)
    entry = ConfigEntry(setting, value, incremental_operation=operation)
    resource = ConfigResource(ResourceType.TOPIC, name, incremental_configs=[entry])
    return admin.incremental_alter_configs([resource])[resource]


def partitions(admin: AdminClient, name: str) -> list[Any]:
    """By their numbers."""
    all_know(admin)
    found = admin.describe_topics(TopicCollection([name]))[name].result().partitions
    return sorted(found, key=lambda each: each.id)


def test_a_topic_is_made_extended_and_dropped(admin: AdminClient) -> None:
    create(admin, NewTopic("made", 2, 3, config={"retention.ms": "60000"})).result()
    assert [len(each.replicas) for each in partitions(admin, "made")] == [3, 3]
    admin.create_partitions([NewPartitions("made", 5)])["made"].result()
    assert [each.id for each in partitions(admin, "made")] == [0, 1, 2, 3, 4]
    less = refused(admin.create_partitions([NewPartitions("made", 3)])["made"])
    assert (less.code(), less.str()) == (Code.INVALID_PARTITIONS, "topic made has 5 partitions, and cannot have 3")
    admin.delete_topics(["made"])["made"].result()
    assert refused(admin.delete_topics(["made"])["made"]).code() == Code.UNKNOWN_TOPIC_OR_PARTITION


def test_create_topics_follows_an_explicit_replica_assignment(admin: AdminClient) -> None:
    create(admin, NewTopic("placed", 2, replica_assignment=[[3, 1], [2, 3]])).result()
    assert [[node.id for node in each.replicas] for each in partitions(admin, "placed")] == [[3, 1], [2, 3]]
    wrong = refused(create(admin, NewTopic("misplaced", 1, replica_assignment=[[9]])))
    assert (wrong.code(), wrong.str()) == (Code.INVALID_REPLICA_ASSIGNMENT, "the cluster has no broker 9; it has [1, 2, 3]")


def test_an_invalid_topic_is_rejected_with_the_reason(admin: AdminClient) -> None:
    create(admin, NewTopic("there", 1, 1)).result()
    for topic, code, why in (
        (NewTopic("there", 1, 1), Code.TOPIC_ALREADY_EXISTS, "topic there already exists"),
        (NewTopic("a b", 1, 1), Code.INVALID_TOPIC_EXCEPTION, "not ' '"),
        (NewTopic("wide", 1, 4), Code.INVALID_REPLICATION_FACTOR, "4 is not possible: the cluster has 3 brokers"),
        (NewTopic("vast", 100_000, 1), Code.INVALID_PARTITIONS, "a topic must have 1 to 10000 partitions, not 100000"),
        (NewTopic("odd", 1, 1, config={"retention": "1"}), Code.INVALID_CONFIG, "there is no setting 'retention' for topics"),
        (NewTopic("odd", 1, 1, config={"retention.ms": "x"}), Code.INVALID_CONFIG, "a whole number of at least -1, not 'x'"),
    ):
        error = refused(create(admin, topic))
        assert error.code() == code and why in error.str()


def test_a_check_makes_nothing(admin: AdminClient) -> None:
    create(admin, NewTopic("checked", 1, 1), validate_only=True).result()
    assert refused(create(admin, NewTopic("checked", 1, 9), validate_only=True)).code() == Code.INVALID_REPLICATION_FACTOR
    assert "checked" not in admin.list_topics().topics


def test_many_partitions_are_made_in_steps(admin: AdminClient) -> None:
    create(admin, NewTopic("many", 900, 1)).result()
    found = partitions(admin, "many")
    assert len(found) == 900
    leaders = [each.leader.id for each in found]
    assert [leaders.count(node) for node in (1, 2, 3)] == [300, 300, 300]
    admin.delete_topics(["many"])["many"].result()


def test_settings_are_read_changed_and_given_up(admin: AdminClient) -> None:
    create(admin, NewTopic("set", 1, 1, config={"retention.ms": "60000"})).result()
    found = settings_of(admin, "set")
    assert set(found) == set(TOPIC_SETTINGS) - {"loggos.schema"}
    assert (found["retention.ms"].value, found["retention.ms"].source) == ("60000", ConfigSource.DYNAMIC_TOPIC_CONFIG.value)
    assert found["segment.ms"].source == ConfigSource.DEFAULT_CONFIG.value
    alter(admin, "set", "cleanup.policy", "compact", AlterConfigOpType.APPEND).result()
    assert settings_of(admin, "set")["cleanup.policy"].value == "delete,compact"
    alter(admin, "set", "cleanup.policy", "delete", AlterConfigOpType.SUBTRACT).result()
    alter(admin, "set", "retention.ms", None, AlterConfigOpType.DELETE).result()
    found = settings_of(admin, "set")
    assert (found["cleanup.policy"].value, found["retention.ms"].value) == ("compact", "604800000")
    error = refused(alter(admin, "set", "segment.bytes", "1", AlterConfigOpType.SET))
    assert (error.code(), error.str()) == (
        Code.INVALID_CONFIG,
        "segment.bytes must be a whole number from 1048576 to 2147483647, not '1'",
    )


def broker_settings(bootstrap: str, name: str) -> dict[str, Any]:
    """Of one broker, or (no name, which librdkafka does not allow) what all of them received."""
    with Kafka(bootstrap) as kafka:
        asked = {"resource_type": ResourceType.BROKER.value, "resource_name": name, "configuration_keys": None}
        asking = {"resources": [asked], "include_synonyms": True, "include_documentation": True}
        found = (kafka.broker(int(name)) if name else kafka.any()).ask("DescribeConfigs", asking).results[0]
    assert found.error_code == Code.NONE
    return {each.name: each for each in found.configs}


def alter_config(bootstrap: str, name: str, setting: str, value: str | None) -> tuple[int, str]:
    """None: give the setting up."""
    with Kafka(bootstrap) as kafka:
        change = {"name": setting, "config_operation": int(value is None), "value": value}
        asked = {"resource_type": ResourceType.BROKER.value, "resource_name": name, "configs": [change]}
        broker = kafka.broker(int(name)) if name else kafka.any()
        answer = broker.ask("IncrementalAlterConfigs", {"resources": [asked], "validate_only": False}).responses[0]
    catch_up(bootstrap)
    return answer.error_code, answer.error_message or ""


def test_a_broker_shows_its_settings(admin: AdminClient) -> None:
    resource = ConfigResource(ResourceType.BROKER, "2")
    found = admin.describe_configs([resource])[resource].result()
    assert (found["node.id"].value, found["default.replication.factor"].value) == ("2", "3")
    assert found["node.id"].is_read_only and not found["log.retention.ms"].is_read_only
    assert found["log.retention.ms"].value == TOPIC_SETTINGS["retention.ms"].default


def test_brokers_are_given_settings_while_they_run(bootstrap: str, admin: AdminClient) -> None:
    name, own, everywhere = "log.retention.ms", ConfigSource.DYNAMIC_BROKER_CONFIG, ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG
    create(admin, NewTopic("plain", 1, 3)).result()
    for broker, value in (("", "1000000"), ("2", "2000000"), ("", "3000000")):
        assert alter_config(bootstrap, broker, name, value) == (Code.NONE, "")
    reported = lambda broker: [(each.value, each.source) for each in broker_settings(bootstrap, broker)[name].synonyms]
    default = (TOPIC_SETTINGS["retention.ms"].default, ConfigSource.DEFAULT_CONFIG.value)
    wait_for(lambda: reported("1") == [("3000000", everywhere.value), default], "broker 1 has it")
    wait_for(lambda: reported("2") == [("2000000", own.value), ("3000000", everywhere.value), default], "broker 2 has both")
    assert reported("") == [("3000000", everywhere.value)]
    assert settings_of(admin, "plain")["retention.ms"].value in ("2000000", "3000000"), "as the broker has it that was asked"
    for broker in ("", "2"):
        assert alter_config(bootstrap, broker, name, None) == (Code.NONE, "")
    wait_for(lambda: settings_of(admin, "plain")["retention.ms"].value == default[0], "the default counts")


@pytest.mark.parametrize(
    "name, setting, value, code, why",
    [
        ("", "num.partitions", "5", Code.INVALID_REQUEST, "cannot be changed while a broker runs"),
        ("", "retention.ms", "5", Code.INVALID_CONFIG, "there is no setting 'retention.ms' for running brokers"),
        (
            "1",
            "log.retention.ms",
            "soon",
            Code.INVALID_CONFIG,
            "log.retention.ms must be a whole number of at least -1, not 'soon'",
        ),
        ("1", "min.insync.replicas", "1", Code.INVALID_CONFIG, "can only be set for all brokers: leave the broker id empty"),
    ],
)
def test_an_invalid_broker_setting_is_rejected_with_the_reason(
    bootstrap: str, name: str, setting: str, value: str, code: Code, why: str
) -> None:
    error, message = alter_config(bootstrap, name, setting, value)
    assert error == code and why in message


def test_the_cluster_is_described(admin: AdminClient, nodes: list[dict[str, Any]]) -> None:
    found = admin.describe_cluster().result()
    brokers = sorted(found.nodes, key=lambda node: node.id)
    assert [f"{broker.host}:{broker.port}" for broker in brokers] == [node["kafka"] for node in nodes]
    assert found.cluster_id == admin.list_topics().cluster_id


def test_a_partition_moves_with_its_records_and_its_preferred_leader_leads(bootstrap: str, admin: AdminClient) -> None:
    create(admin, NewTopic("moved", 1, replica_assignment=[[1, 2]])).result()
    producer = Producer({"bootstrap.servers": bootstrap})
    for number in range(100):
        producer.produce("moved", b"%d" % number)
    assert producer.flush(60) == 0
    place = TopicPartition("moved", 0)
    client = KafkaAdminClient(bootstrap_servers=bootstrap)
    try:
        client.alter_partition_reassignments({PythonPartition("moved", 0): [3]})
        wait_for(lambda: nodes_of(admin, "moved") == [3], "the partition has moved")
        assert offset_of(admin, place, OffsetSpec.latest()) == 100
        client.alter_partition_reassignments({PythonPartition("moved", 0): [1, 3]})
        catch_up(bootstrap)
        wait_for(lambda: not client.list_partition_reassignments(), "all are in sync")
        assert partitions(admin, "moved")[0].leader.id == 3
        client.elect_leaders(PREFERRED, {"moved": [0]})
        wait_for(lambda: partitions(admin, "moved")[0].leader.id == 1, "the preferred leader leads")
        assert offset_of(admin, place, OffsetSpec.latest()) == 100
    finally:
        client.close()


def test_records_before_an_offset_are_deleted_on_all_replicas(bootstrap: str, admin: AdminClient) -> None:
    create(admin, NewTopic("cleared", 1, replica_assignment=[[1, 2]])).result()
    producer = Producer({"bootstrap.servers": bootstrap})
    for number in range(10):
        producer.produce("cleared", b"%d" % number)
        producer.flush(60)
    place = TopicPartition("cleared", 0)
    assert admin.delete_records([TopicPartition("cleared", 0, 7)])[place].result().low_watermark == 7
    error = refused(admin.delete_records([TopicPartition("cleared", 0, 11)])[place])
    assert error.code() == Code.OFFSET_OUT_OF_RANGE
    client = KafkaAdminClient(bootstrap_servers=bootstrap)
    try:
        client.alter_partition_reassignments({PythonPartition("cleared", 0): [2]})
        wait_for(lambda: nodes_of(admin, "cleared") == [2], "the other replica leads")
        assert offset_of(admin, place, OffsetSpec.earliest()) == 7
    finally:
        client.close()


def offset_of(admin: AdminClient, place: TopicPartition, which: Any) -> int:
    """Once its leader tells: one that has just begun waits for its followers."""

    def reported() -> Any:
        asked = admin.list_offsets({place: which})[place]
        return asked.result() if asked.exception() is None else None

    return int(wait_for(reported, "its leader tells an offset").offset)


def nodes_of(admin: AdminClient, topic: str) -> list[int]:
    return [node.id for node in partitions(admin, topic)[0].replicas]


def test_kafka_python_administers(bootstrap: str) -> None:
    client = KafkaAdminClient(bootstrap_servers=bootstrap)
    try:
        client.create_topics([PythonNewTopic(name="python", num_partitions=2, replication_factor=3)])
        catch_up(bootstrap)
        assert "python" in client.list_topics()
        assert len(client.describe_cluster()["cluster_id"]) == 22
        assert len(client.describe_log_dirs()) >= 1
        client.delete_topics(["python"])
    finally:
        client.close()


def test_aiokafka_administers(bootstrap: str) -> None:
    async def run() -> None:
        client = AIOKafkaAdminClient(bootstrap_servers=bootstrap)
        await client.start()
        try:
            await client.create_topics([AioNewTopic("aio", 2, 3)])
            catch_up(bootstrap)
            assert "aio" in await client.list_topics()
            assert len((await client.describe_topics(["aio"]))[0]["partitions"]) == 2
            await client.delete_topics(["aio"])
        finally:
            await client.close()

    asyncio.run(run())
