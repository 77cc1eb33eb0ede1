"""librdkafka's producers continue, without being replaced, after faults that give them no error to act on."""

from __future__ import annotations

import threading

import psutil
import pytest

from loggos.testing import start_cluster
from tests.streams.kafka import running
from tests.streams.kafka.raw import Raw
from tests.streams.transactions.test_clients import DEADLINE_S, PARTITIONS, confluent_kafka, consumer, make_topics, producer
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop]


@pytest.fixture
def cluster():
    with start_cluster(3, kafka=True) as started:
        make_topics(started.kafka, "t")
        yield started


def test_a_producer_sends_offsets_after_it_has_dropped_the_groups_coordinator(cluster):
    with Raw(cluster.nodes[0]["kafka"]) as raw:
        coordinator = raw.request("FindCoordinator", 1, {"key": "g"}).node_id
    reader = consumer(cluster.kafka, "g")
    group = reader.consumer_group_metadata()
    reader.close()
    writer = producer(cluster.kafka, "copier")
    committed = []

    def transact(offset):
        writer.begin_transaction()
        for partition in range(PARTITIONS):
            writer.produce("t", b"value", partition=partition)
        writer.flush(DEADLINE_S)  # so no connection opens later, which would wake the producer by chance
        writer.send_offsets_to_transaction([confluent_kafka.TopicPartition("t", 0, offset)], group, DEADLINE_S)
        writer.commit_transaction(DEADLINE_S)
        committed.append(offset)

    transact(1)
    cluster.faults.kill(coordinator)
    wait_for(lambda: coordinator not in writer.list_topics(timeout=DEADLINE_S).brokers)
    threading.Thread(target=transact, args=(2,), daemon=True).start()  # the call would ignore its timeout
    wait_for(lambda: committed == [1, 2], "the second transaction", DEADLINE_S)


@pytest.fixture
def nodes(tmp_path):
    """Nodes whose brokers have processes of their own, unlike those of `start_cluster`."""
    with running.cluster(tmp_path) as started:
        yield started


def test_a_producer_leaves_a_leader_whose_control_process_is_stopped(nodes):
    servers = ",".join(node["kafka"] for node in nodes)
    make_topics(servers, "t")
    patient = {"socket.timeout.ms": 300_000, "request.timeout.ms": 300_000}
    writer = confluent_kafka.Producer({"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 0} | patient)
    errors = []

    def produce():
        writer.produce("t", b"value", partition=0, on_delivery=lambda error, message: errors.append(error))
        writer.flush(DEADLINE_S)

    def leader(node):
        with Raw(nodes[node - 1]["kafka"]) as raw:
            return raw.request("Metadata", 8, {"topics": [{"name": "t"}]}).topics[0].partitions[0].leader_id

    produce()
    former = leader(1)
    control = psutil.Process(nodes[former - 1]["pid"])
    control.suspend()
    try:
        wait_for(lambda: leader(former % 3 + 1) not in (former, -1), "another leader")
        produce()
        assert errors == [None, None]
    finally:
        control.resume()
