"""Replicas that catch up are held back as `kafka-reassign-partitions --throttle` says, and never push producers aside."""

from __future__ import annotations

import asyncio
from typing import cast

import msgspec

from loggos.base.limits import REPLICA_PIECE_BYTES, REPLICA_STALL_CHECKS_MAX
from loggos.node.wire import FrameReader, frame
from loggos.sim.environment.hosts import SimEnvironment
from loggos.streams.log.store import PartitionStore
from loggos.streams.replicas.link import REPLICA_CATCH_UP_PARTITIONS, ReplicaLink
from loggos.streams.replicas.remote_replica import RemoteReplica
from loggos.streams.replicas.throttle import FOLLOWER_RATE, LEADER_RATE, ReplicationThrottle, ThrottleRate, throttle_rates
from loggos.streams.replicas.wire import COUNT, PartitionId, RecordsFrame, ReplicaFrame, decode_partition, encode_end
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.settings import TopicSettings
from loggos.streams.topics.table_rows import BrokerSettings, PartitionRow, Replica, Setting
from tests.streams.log.log_host import TOPIC, FakeBrokerContext, LogHost, append, flushed


def test_a_rate_holds_for_the_replicas_that_their_topic_names() -> None:
    topics, in_sync = Topics(), (Replica(1, 10), Replica(2, 20))
    for number, leader in enumerate((1, 2, 2)):
        topics.partitions.put(PartitionRow(TOPIC, number, (1, 2, 3), in_sync, leader=leader))
    topics.broker_settings.put(BrokerSettings(0, (Setting(FOLLOWER_RATE, "600"), Setting(LEADER_RATE, "100"))))
    topics.broker_settings.put(BrokerSettings(2, (Setting(LEADER_RATE, "50"),)))
    named = TopicSettings(leader_replication_throttled_replicas=("0:1", "1:2"), follower_replication_throttled_replicas=("0:3",))
    first, second, third = (topics.partitions[TOPIC, number] for number in range(3))
    assert throttle_rates(topics, named, first, 3) == [ThrottleRate(LEADER_RATE, 1, 100), ThrottleRate(FOLLOWER_RATE, 3, 300)], (
        "two leaders feed node 3"
    )
    assert throttle_rates(topics, named, second, 3) == [ThrottleRate(LEADER_RATE, 2, 50)]
    assert throttle_rates(topics, named, third, 3) == throttle_rates(topics, TopicSettings(), first, 3) == []


def test_the_throttle_delay_decreases_as_time_passes() -> None:
    pace, limits = ReplicationThrottle(), [ThrottleRate(LEADER_RATE, 1, 100)]
    assert pace.wait_s(limits, 0, 5.0) == 0
    assert pace.wait_s(limits, 200, 5.0) == 2
    assert pace.wait_s(limits, 100, 6.0) == 2
    assert pace.wait_s([ThrottleRate(LEADER_RATE, 1, 100), ThrottleRate(FOLLOWER_RATE, 3, 10)], 0, 7.5) == 0.5
    assert pace.wait_s(limits, 0, 9.0) == 0


class Way:
    """To a copy; counts what comes."""

    window_bytes = 1

    def __init__(self, link: ReplicaLink) -> None:
        self._link, self.ends = link, list[int]()

    def open(self, remote: RemoteReplica) -> None:
        pass

    def send(self, remote: RemoteReplica, records: RecordsFrame) -> None:
        remote.sent = records.end
        self.ends.append(records.end)

    def read_later(self, remote: RemoteReplica) -> None:
        self._link.read_later(remote)


class Follower(asyncio.Protocol):
    """It takes what comes, and says that it is on its disk when the test does."""

    def __init__(self) -> None:
        self.records = 0
        self._reader = FrameReader(self._received, ReplicaFrame)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)

    def _received(self, kind: ReplicaFrame, body: bytes) -> None:
        if kind is ReplicaFrame.HELLO:
            self._say(ReplicaFrame.WELCOME, msgspec.json.encode(FakeBrokerContext(2).hello()))
        elif kind is ReplicaFrame.OPEN:
            self._say(ReplicaFrame.OPENED, decode_partition(body)[0].packed() + encode_end(0))
        else:
            self.records += 1

    def flushed(self) -> None:
        self._say(ReplicaFrame.FLUSHED, COUNT.pack(self.records))

    def _say(self, kind: ReplicaFrame, body: bytes) -> None:
        self._transport.writelines(frame(kind, body))


def test_few_pieces_from_files_are_on_their_way_at_a_time() -> None:
    with SimEnvironment(7) as env:
        log_host = LogHost(env, recent_bytes=0)

        async def program(store: PartitionStore) -> None:
            ports, follower = log_host.host.process_env(), Follower()
            server = await ports.network.listen(log_host.host.address, 9, lambda: follower)
            link = ReplicaLink(ports, 2, lambda: (log_host.host.address, 9), FakeBrokerContext().hello, lambda _: None)
            for number in range(5):
                log = store.log(TOPIC, number)
                append(log, bytes(100))
                await flushed(log)
                log.evict_before(1)
                link.add(RemoteReplica(PartitionId((TOPIC, number), 1), log, link, lambda *_: None))
            for most in (2, 4, 5):
                await asyncio.sleep(2)
                assert follower.records == most
                follower.flushed()
            server.close()

        log_host.run(program)


def test_catching_up_works_on_few_partitions_at_a_time() -> None:
    class Prompt(Follower):
        def _received(self, kind: ReplicaFrame, body: bytes) -> None:
            super()._received(kind, body)
            if kind is ReplicaFrame.RECORDS:
                order.append(decode_partition(body)[0].key[1])
                self.flushed()

    async def program(store: PartitionStore) -> None:
        ports = log_host.host.process_env()
        server = await ports.network.listen(log_host.host.address, 9, Prompt)
        link = ReplicaLink(ports, 2, lambda: (log_host.host.address, 9), FakeBrokerContext().hello, lambda _: None)
        logs = [store.log(TOPIC, number) for number in range(6)]
        for log in logs:
            for _ in range(3):
                append(log, bytes(REPLICA_PIECE_BYTES // 2))
            await flushed(log)
            log.evict_before(log.end)
        for number, log in enumerate(logs):
            link.add(RemoteReplica(PartitionId((TOPIC, number), 1), log, link, lambda *_: None))
        await asyncio.sleep(5)
        server.close()

    order = list[int]()
    with SimEnvironment(7) as env:
        log_host = LogHost(env, recent_bytes=0)
        log_host.run(program)
    assert sorted(order) == sorted(list(range(6)) * 3)
    unfinished = [len(set(order[:at]) & set(order[at:])) for at in range(len(order))]
    assert max(unfinished) <= REPLICA_CATCH_UP_PARTITIONS


def test_a_follower_whose_disk_hangs_is_distinguished_from_a_slow_one() -> None:
    with SimEnvironment(7) as env:
        log_host = LogHost(env)

        async def program(store: PartitionStore) -> None:
            ports, follower, reported = log_host.host.process_env(), Follower(), list[bool]()
            server = await ports.network.listen(log_host.host.address, 9, lambda: follower)
            at = log_host.host.address, 9
            link = ReplicaLink(ports, 2, lambda: at, FakeBrokerContext().hello, lambda link: reported.append(link.is_full))
            log = store.log(TOPIC, 0)
            copy = RemoteReplica(PartitionId((TOPIC, 0), 1), log, link, lambda *_: None)
            link.add(copy)
            await asyncio.sleep(1)
            for _ in range(3):
                append(log)
                copy.feed()
                await asyncio.sleep(1)
                for _ in range(REPLICA_STALL_CHECKS_MAX):
                    link.tick()
                follower.flushed()
                await asyncio.sleep(1)
            assert reported == [False], "it says that it has room, and is slow"
            append(log)
            copy.feed()
            for _ in range(REPLICA_STALL_CHECKS_MAX + 1):
                link.tick()
            assert reported == [False, True]
            await asyncio.sleep(1)
            follower.flushed()
            await asyncio.sleep(1)
            link.tick()
            assert reported == [False, True, False]
            server.close()

        log_host.run(program)


def test_replication_from_disk_waits_for_the_throttle() -> None:
    with SimEnvironment(7) as env:
        log_host = LogHost(env, recent_bytes=0)

        async def program(store: PartitionStore) -> None:
            log, waits_s = store.log(TOPIC, 0), [3.0]
            append(log, bytes(100))
            await flushed(log)
            log.evict_before(1)
            pace = lambda node, copy, size: waits_s[0]
            link = ReplicaLink(log_host.host.process_env(), 2, lambda: None, FakeBrokerContext().hello, lambda _: None, pace)
            way = Way(link)
            copy = RemoteReplica(PartitionId((TOPIC, 0), 1), log, way, lambda *_: None)
            copy.on_opened(0)
            await asyncio.sleep(5)
            assert way.ends == []
            waits_s[0] = 0.0
            await asyncio.sleep(1.5)
            assert way.ends == [1]

        log_host.run(program)
