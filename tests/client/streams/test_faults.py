"""`cluster.topic` through cancellation, producer errors, changes to the topic, and brokers that hang."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import count, islice
from typing import Any

import pytest

import loggos
from loggos.client import NotSent, kafka_admin
from loggos.host.processes import child_environment
from loggos.protocols.kafka.client import Kafka
from loggos.testing import Cluster, start_cluster

confluent_kafka = pytest.importorskip("confluent_kafka")
sender = pytest.importorskip("loggos.client.streams.sender")
topics = pytest.importorskip("loggos.client.streams.topic")
pytestmark = [pytest.mark.process, pytest.mark.interop]
PATIENCE_S = 60.0


def test_a_cancelled_send_does_not_affect_later_ones(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with loggos.connect_async(cluster.hosts) as connected:
            topic = connected.topic(name, int, settings={"linger.ms": 100})
            await topic.send(0)
            for sending in (topic.send(1), topic.send_all([2, 3])):
                task: asyncio.Task[Any] = asyncio.create_task(sending)
                await asyncio.sleep(0)  # the task queues its records
                assert task.cancel()
            assert (await topic.send(4, timeout=PATIENCE_S)).offset >= 3

    asyncio.run(main())


def test_a_cancelled_read_ends(cluster: Cluster, name: str) -> None:
    async def main() -> None:
        async with loggos.connect_async(cluster.hosts) as connected:
            topic = connected.topic(name, int)
            await topic.send(0)
            records = topic.read()
            assert (await anext(records)).value == 0
            waiting = asyncio.ensure_future(anext(records))
            await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait([waiting], timeout=PATIENCE_S)
            assert waiting.cancelled()

    asyncio.run(main())


ABANDONED_READ = """
import asyncio, sys
from loggos.client.streams.topic import AsyncTopic, BrokerAccess

records = AsyncTopic(BrokerAccess(sys.argv[1], str, {}), sys.argv[2], int).read()
loop = asyncio.new_event_loop()
loop.run_until_complete(anext(records))
waiting = asyncio.ensure_future(anext(records), loop=loop)
loop.run_until_complete(asyncio.sleep(0))
"""


@pytest.mark.slow
def test_a_program_exits_although_a_task_still_reads(cluster: Cluster, name: str) -> None:
    with cluster.connect() as connected:
        connected.topic(name, int).send(0)
    program = [sys.executable, "-c", ABANDONED_READ, cluster.kafka, name]
    assert subprocess.run(program, env=child_environment(), timeout=PATIENCE_S, check=False).returncode == 0


def test_the_loop_runs_while_the_producers_queue_is_full(cluster: Cluster, name: str) -> None:
    taken: list[int] = []

    def values() -> Iterator[int]:
        for number in range(50):
            taken.append(number)
            yield number

    async def main() -> None:
        async with loggos.connect_async(cluster.hosts, kafka=cluster.kafka) as connected:
            topic = connected.topic(name, int, settings={"queue.buffering.max.messages": 10})
            await topic.send(-1)
            cluster.faults.pause(1)
            try:
                sending = asyncio.create_task(topic.send_all(values()))
                while len(taken) < 10:  # noqa: ASYNC110
                    await asyncio.sleep(0)
                await asyncio.sleep(0.05)
                assert len(taken) <= 11
                assert not sending.done()
            finally:
                cluster.faults.heal()
            assert await sending == 50

    asyncio.run(main())


class FailingProducer:
    """A real producer that behaves as after a fatal error once `has_failed` is set."""

    def __init__(self, created: list[FailingProducer], settings: dict[str, Any]) -> None:
        self.has_failed = False
        self._real = confluent_kafka.Producer(settings)
        self.poll = self._real.poll
        self.list_topics = self._real.list_topics
        self.purge = self._real.purge
        created.append(self)

    def produce(self, *arguments: Any, **options: Any) -> None:
        if self.has_failed:
            raise confluent_kafka.KafkaException(confluent_kafka.KafkaError(confluent_kafka.KafkaError._FATAL))
        self._real.produce(*arguments, **options)

    def __len__(self) -> int:
        return len(self._real)


def test_a_producer_is_replaced_after_a_fatal_error(cluster: Cluster, name: str) -> None:
    created: list[FailingProducer] = []
    failing_sender = partial(sender.RecordSender, producer=partial(FailingProducer, created))
    with closing(topics.BrokerAccess(cluster.kafka, str, {}, failing_sender)) as brokers:
        first = topics.Topic(brokers, name, int)
        second = topics.Topic(brokers, f"{name}-other", int)
        assert [first.send(0).offset, second.send(0).offset] == [0, 0]
        created[0].has_failed = True
        assert [first.send(1).offset, second.send(1).offset] == [1, 1]
        assert len(created) == 2


class InterruptedProducer(FailingProducer):
    """A real producer in which Ctrl-C arrives while it takes a record."""

    def produce(self, *arguments: Any, **options: Any) -> None:
        super().produce(*arguments, **options)
        raise KeyboardInterrupt


@pytest.mark.slow
def test_closing_after_ctrl_c_waits_for_just_the_queued_records(cluster: Cluster, name: str, caplog: Any) -> None:
    interrupted_sender = partial(sender.RecordSender, producer=partial(InterruptedProducer, []))
    with closing(topics.BrokerAccess(cluster.kafka, str, {}, interrupted_sender)) as brokers:
        topic = topics.Topic(brokers, name, int)
        with pytest.raises(KeyboardInterrupt):
            topic.send_all([1, 2])
    assert (topic._route.produced, topic._route.reported) == (1, 1) and "may be lost" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("group", [None, "recreated"])
def test_a_recreated_topic_is_written_and_read_from_its_start(
    cluster: Cluster, admin: Kafka, name: str, group: str | None
) -> None:
    kafka_admin.create(admin, name, 1, 1, {})
    with cluster.connect() as connected:
        topic = connected.topic(name, int)
        topic.send_all(range(3))
        with closing(topic.read(group, timeout=PATIENCE_S)) as records:
            assert [record.value for record in islice(records, 3)] == [0, 1, 2]
            kafka_admin.drop(admin, name)
            kafka_admin.create(admin, name, 1, 1, {})
            assert topic.send_all(range(10, 20)) == 10  # more than before, so that the old position is in range
            assert [record.value for record in islice(records, 10)] == list(range(10, 20))
        assert topic.send(20).offset == 10


@pytest.mark.slow
@pytest.mark.parametrize("group", [None, "grown"])
def test_added_partitions_are_written_and_read(cluster: Cluster, admin: Kafka, name: str, group: str | None) -> None:
    kafka_admin.create(admin, name, 1, 1, {})
    with cluster.connect(kafka_settings={"topic.metadata.refresh.interval.ms": 200}) as connected:
        topic = connected.topic(name, int)
        topic.send(-1)
        with closing(topic.read(group, timeout=PATIENCE_S)) as records:
            assert next(records).value == -1
            kafka_admin.alter(admin, name, 2, {}, ())
            last = next(number for number in count() if topic.send(number, key=str(number)).partition == 1)
            assert sorted(record.value for record in islice(records, last + 1)) == list(range(last + 1))


@pytest.mark.slow
def test_a_send_reaches_the_successor_of_a_leader_that_hangs() -> None:
    with start_cluster(3, kafka=True) as nodes, nodes.connect() as connected:
        topic = connected.topic("orders", int)
        topic.send(0)
        with Kafka(nodes.kafka) as kafka:
            leader = kafka_admin.topic(kafka, "orders")["partitions"][0]["leader"]
        nodes.faults.pause(leader)
        try:
            assert topic.send(1, timeout=55).offset == 1  # librdkafka's default would wait for the hung broker for 60 s
        finally:
            nodes.faults.heal()


@pytest.mark.slow
def test_without_brokers_a_send_fails_and_a_groups_read_ends_with_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with closing(topics.BrokerAccess(address, str, {})) as brokers:
            topic = topics.Topic(brokers, "orders", int)
            with pytest.raises(NotSent, match=r"not acknowledged in 0\.1 s"):
                topic.send(1, timeout=0.1)
            assert list(topic.read("billing", timeout=0.1)) == []
    assert f"a reader of orders is waiting for the brokers: no broker at {address}" in caplog.text
