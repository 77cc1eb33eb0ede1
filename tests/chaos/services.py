"""Streams and files on a cluster of real nodes, for the tests of upgrades and of recovery."""

from __future__ import annotations

from collections.abc import Sequence

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from loggos.client.files.filesystem import LoggosFileSystem
from loggos.node import ports
from tests.interop.cluster import DEADLINE_S, HOST, Node, ProcessCluster
from tests.waiting import wait_for


def _port(node: Node, offset: int) -> int:
    return node.ports.zookeeper - ports.ZOOKEEPER + offset


def add_data_services(cluster: ProcessCluster) -> None:
    for node in cluster.nodes.values():
        streams = f"[streams]\nport = {_port(node, ports.KAFKA)}\nreplica_port = {_port(node, ports.DATA)}\n"
        files = f"[files]\nport = {_port(node, ports.WEBHDFS)}\n"
        node.config.write_text(node.config.read_text().replace("[voters]", f"{streams}{files}[voters]"))


def file_system(node: Node) -> LoggosFileSystem:
    return LoggosFileSystem(node.address, skip_instance_cache=True)


def webhdfs_url(node: Node) -> str:
    return f"http://{HOST}:{_port(node, ports.WEBHDFS)}/webhdfs/v1"


def kafka(node: Node, **settings: object) -> dict[str, object]:
    return {"bootstrap.servers": f"{HOST}:{_port(node, ports.KAFKA)}", "log_level": 0, **settings}


def wait_brokers(node: Node, count: int) -> None:
    admin = AdminClient(kafka(node))

    def are_live() -> bool:
        try:
            return len(admin.list_topics(timeout=DEADLINE_S).brokers) == count
        except KafkaException:  # the broker is still starting
            return False

    wait_for(are_live, f"{count} brokers are live")


def create_topic(node: Node, name: str, replicas: Sequence[int]) -> None:
    admin = AdminClient(kafka(node))
    admin.create_topics([NewTopic(name, 1, replica_assignment=[list(replicas)])])[name].result(DEADLINE_S)


def produce(node: Node, topic: str, value: bytes) -> None:
    """Send one record with acks=all from a fresh idempotent producer."""
    errors: list[object] = []
    producer = Producer(kafka(node, **{"enable.idempotence": True}))
    producer.produce(topic, value, on_delivery=lambda error, message: errors.append(error))
    producer.flush(DEADLINE_S)
    assert errors == [None]


def produce_in_transaction(node: Node, topic: str, value: bytes) -> None:
    producer = Producer(kafka(node, **{"transactional.id": "writer"}))
    producer.init_transactions(DEADLINE_S)
    producer.begin_transaction()
    producer.produce(topic, value)
    producer.commit_transaction(DEADLINE_S)


def consume(node: Node, topic: str, count: int) -> list[bytes]:
    consumer = Consumer(kafka(node, **{"group.id": "reader", "enable.auto.commit": False}))
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        return [message.value() for message in consumer.consume(count, DEADLINE_S)]
    finally:
        consumer.close()


def committed(node: Node, topic: str, commit: int | None = None) -> int:
    """Return a group's committed offset, after committing `commit` if that is given."""
    consumer = Consumer(kafka(node, **{"group.id": "saved", "enable.auto.commit": False}))
    try:
        if commit is not None:
            consumer.commit(offsets=[TopicPartition(topic, 0, commit)], asynchronous=False)
        return consumer.committed([TopicPartition(topic, 0)], DEADLINE_S)[0].offset
    finally:
        consumer.close()
