"""Fixtures that run each client test against three Loggos nodes, and in the full tier against Apache Kafka as the reference."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack

import pytest

from loggos.testing import start_cluster
from tests.interop import kafka
from tests.streams.clients.client import Client, Consumer, Producer, Settings
from tests.streams.clients.with_aiokafka import AioKafka
from tests.streams.clients.with_confluent import Confluent
from tests.streams.clients.with_kafka_python import KafkaPython
from tests.streams.kafka.running import catch_up
from tests.waiting import wait_for

CLIENTS = {"confluent": Confluent, "aiokafka": AioKafka, "python": KafkaPython}
APACHE = {"group.initial.rebalance.delay.ms": "0", "log.cleaner.backoff.ms": "200"}


@pytest.fixture(scope="module", params=["loggos", pytest.param("apache", marks=pytest.mark.full)])
def servers(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if request.param == "loggos":
        with start_cluster(3, kafka=True) as cluster:
            yield cluster.kafka
        return
    why = kafka.missing()
    if why is not None:
        pytest.skip(why)
    with kafka.running(tmp_path_factory.mktemp("kafka"), APACHE) as address:
        yield address


@pytest.fixture(params=list(CLIENTS))
def client(request: pytest.FixtureRequest, servers: str) -> Client:
    return CLIENTS[request.param](servers)


class Bench:
    """Creates a test's Kafka clients, and closes them when the test ends. `topic` is a name that is unique to the test."""

    def __init__(self, client: Client, topic: str, closing: ExitStack) -> None:
        self.client, self.topic, self._closing = client, topic, closing
        self.admin = client.admin()
        closing.callback(self.admin.close)

    def make(self, partitions: int = 1, **settings: str) -> str:
        """Create the test's topic, wait until the metadata lists all its partitions, and return its name."""
        self.admin.create(self.topic, partitions, {name.replace("_", "."): value for name, value in settings.items()})
        catch_up(self.client.servers)
        wait_for(lambda: self.admin.topics().get(self.topic) == partitions)
        return self.topic

    def producer(self, settings: Settings = {}) -> Producer:  # noqa: B006 (never changed)
        made = self.client.producer(settings)
        self._closing.callback(made.close)
        return made

    def consumer(self, settings: Settings = {}) -> Consumer:  # noqa: B006
        made = self.client.consumer(settings)
        self._closing.callback(made.close)
        return made

    def reader(self, offsets: Mapping[int, int] | None = None, settings: Settings = {}) -> Consumer:  # noqa: B006
        """Return a consumer of the test's topic. `offsets` maps partitions to start offsets, and defaults to `{0: 0}`."""
        made = self.consumer(settings)
        made.start_at(self.topic, {0: 0} if offsets is None else offsets)
        return made


@pytest.fixture
def bench(request: pytest.FixtureRequest, client: Client) -> Iterator[Bench]:
    topic = "".join(each if each.isalnum() else "-" for each in request.node.name)
    with ExitStack() as closing:
        yield Bench(client, topic, closing)
