"""Stock clients read `__consumer_offsets` from real brokers."""

import json
import struct
import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from loggos.testing import start_cluster
from tests.backups.test_end_to_end import running, send
from tests.cli.kit import loggos, loggos_json
from tests.interop import kafka
from tests.streams.clients.test_tools import DEADLINE_S, said

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.full]
NAME = "__consumer_offsets"


def create_orders(cluster):
    """Create the topic `orders` with one record, and return the settings of a consumer."""
    settings = {"bootstrap.servers": cluster.kafka, "log_level": 0}
    producer = Producer(settings)
    producer.produce("orders", b"one", partition=0)
    assert producer.flush(DEADLINE_S) == 0
    return settings | {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}


def next_offset(monitor):
    while (record := monitor.poll(DEADLINE_S)).key()[:2] != b"\0\1":
        pass
    return record.value() and struct.unpack_from(">q", record.value(), 2)[0]


def commit_in_transaction(cluster, consumer, offset, end):
    producer = Producer({"bootstrap.servers": cluster.kafka, "log_level": 0, "transactional.id": "copier"})
    producer.init_transactions(DEADLINE_S)
    producer.begin_transaction()
    producer.send_offsets_to_transaction([TopicPartition("orders", 0, offset)], consumer.consumer_group_metadata(), DEADLINE_S)
    end(producer, DEADLINE_S)


def test_a_monitor_sees_commits_and_deletions_through_a_failover_and_no_aborted_offset():
    with start_cluster(3, kafka=True) as cluster:
        settings = create_orders(cluster)
        with closing(Consumer(settings)) as consumer, closing(Consumer(settings | {"group.id": "monitor"})) as monitor:
            consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
            monitor.subscribe([NAME])
            assert next_offset(monitor) == 1
            commit_in_transaction(cluster, consumer, 2, Producer.abort_transaction)
            commit_in_transaction(cluster, consumer, 3, Producer.commit_transaction)
            assert next_offset(monitor) == 3
            cluster.faults.kill(monitor.list_topics(NAME, DEADLINE_S).topics[NAME].partitions[0].leader)
            commit_in_transaction(cluster, consumer, 4, Producer.commit_transaction)
            assert next_offset(monitor) == 4
            admin = AdminClient({"bootstrap.servers": cluster.kafka, "log_level": 0})
            admin.delete_topics(["orders"])["orders"].result(DEADLINE_S)
            assert next_offset(monitor) is None


def test_a_restored_cluster_continues_the_topic_and_no_command_overwrites_it(tmp_path):
    def commit_and_read(cluster, offset, count):
        with closing(Consumer(cluster.kafka | {"group.id": "billing", "enable.auto.commit": False})) as consumer:
            consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)
            consumer.assign([TopicPartition(NAME, 0, 0)])
            return [next_offset(consumer) for _ in range(count)]

    with running(tmp_path / "original", 1) as cluster:
        send(cluster, "orders", [b"one"])
        assert commit_and_read(cluster, 1, count=1) == [1]
        loggos("backup", str(tmp_path / "backup"), "--unencrypted", "--cluster", cluster.zookeeper)
        assert loggos_json("status", "--cluster", cluster.zookeeper)["problems"] == []
        assert b"read-only" in loggos("erase", "key", NAME, "billing", "--yes", "--cluster", cluster.zookeeper, code=1).stderr
        restore = ["restore", str(tmp_path / "backup"), "--topic", "orders", "--as", NAME]
        assert b"reserved" in loggos(*restore, "--cluster", cluster.zookeeper, code=2).stderr
    loggos("restore", str(tmp_path / "backup"), "--data", str(tmp_path / "copy"), "--nodes", "1")
    with running(tmp_path / "copy", 1) as cluster:
        assert commit_and_read(cluster, 2, count=2) == [1, 2]


def formatted(cluster, formatter):
    """Return the key and the value of the one record, among the first two, that Kafka's formatter prints."""
    package = "org.apache.kafka.tools.consumer"
    options = ["--bootstrap-server", cluster.kafka, "--topic", NAME, "--from-beginning", "--max-messages", "2"]
    options += ["--partition", "0", "--formatter", f"{package}.{formatter}"]
    (line,) = said(*kafka.java(f"{package}.ConsoleConsumer", *options))
    record = json.loads(line)
    return record["key"]["data"], record["value"]["data"]


def test_the_formatters_of_apache_kafka_decode_the_records():
    if why := kafka.missing():
        pytest.skip(why)
    with start_cluster(1, kafka=True) as cluster, closing(Consumer(create_orders(cluster) | {"client.id": "till"})) as consumer:
        consumer.subscribe(["orders"])
        consumer.commit(consumer.poll(DEADLINE_S), asynchronous=False)
        key, value = formatted(cluster, "OffsetsMessageFormatter")
        assert key == {"group": "billing", "topic": "orders", "partition": 0} and value["offset"] == 1
        assert value["commitTimestamp"] / 1000 == pytest.approx(time.time(), abs=600)
        key, value = formatted(cluster, "GroupMetadataMessageFormatter")
        assert key == {"group": "billing"} and [member["clientId"] for member in value["members"]] == ["till"]
