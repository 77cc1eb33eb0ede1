"""Records that a disk or a connection has damaged: they are found, and go no further."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Iterator
from typing import cast

import msgspec
import pytest

from loggos.base.interfaces import Buffer
from loggos.node.wire import frame
from loggos.sim.environment.hosts import SimEnvironment
from loggos.sim.environment.inodes import FileNode, all_files
from loggos.streams.log.batch_header import CorruptRecordsError
from loggos.streams.log.store import PartitionStore
from loggos.streams.replicas.follower import FollowerConnection
from loggos.streams.replicas.link import ReplicaLink
from loggos.streams.replicas.partition import LocalReplica
from loggos.streams.replicas.remote_replica import RemoteReplica
from loggos.streams.replicas.wire import PartitionId, RecordsFrame, ReplicaFrame, encode_leader_log
from loggos.streams.topics.settings import TopicSettings
from loggos.streams.topics.table_rows import PartitionRow as Row
from loggos.streams.topics.table_rows import Replica
from tests.streams.log.log_host import TOPIC, FakeBrokerContext, LogHost, append, batch, flushed, on_disk


@pytest.fixture
def log_host() -> Iterator[LogHost]:
    with SimEnvironment(7) as env:
        yield LogHost(env)


def segments(log_host: LogHost) -> list[FileNode]:
    return [node for path, node in all_files(log_host.host.device.root) if path.endswith(".log")]


class Way:
    """To another node; remembers what was sent."""

    window_bytes = 1

    def __init__(self) -> None:
        self.ends: list[int] = []

    def open(self, remote: RemoteReplica) -> None:
        pass

    def send(self, remote: RemoteReplica, records: RecordsFrame) -> None:
        remote.sent = records.end
        self.ends.append(records.end)

    def read_later(self, remote: RemoteReplica) -> None:
        pass


def test_a_batch_corrupted_on_disk_is_not_replicated(log_host: LogHost) -> None:
    async def program(store: PartitionStore) -> None:
        log, home, ways = store.log(TOPIC, 0), FakeBrokerContext(), [Way(), Way()]
        append(log, bytes(100))
        await flushed(log)
        link = ReplicaLink(log_host.host.process_env(), 2, lambda: None, home.hello, lambda _: None)
        for way in ways:
            copy = RemoteReplica(PartitionId((TOPIC, 0), 1), log, way, lambda *_: None)
            copy.sent = 0
            link.read_later(copy)
            await asyncio.sleep(1)
            segments(log_host)[0].data[100] ^= 1
        assert [way.ends for way in ways] == [[1], []]

    log_host.run(program)


def test_a_follower_rejects_a_batch_corrupted_in_transit(log_host: LogHost) -> None:
    class Transport:
        is_aborted = False

        def writelines(self, chunks: object) -> None:
            pass

        def abort(self) -> None:
            self.is_aborted = True

    async def program(store: PartitionStore) -> None:
        home, leader = FakeBrokerContext(2), FakeBrokerContext(1)
        row = Row(TOPIC, 0, (1, 2), (Replica(1, 1), Replica(2, 1)), leader=1, leader_broker_epoch=1, leader_epoch=1)
        log = store.log(TOPIC, 0)
        home.partitions[TOPIC, 0] = LocalReplica(home, row, log, 1)
        following, transport, place = FollowerConnection(home, lambda _: None), Transport(), PartitionId((TOPIC, 0), 1).packed()
        following.connection_made(cast(asyncio.Transport, transport))

        def come(*chunks: Buffer) -> None:
            data = b"".join(chunks)
            following.get_buffer(-1)[: len(data)] = data
            following.buffer_updated(len(data))

        come(*frame(ReplicaFrame.HELLO, msgspec.json.encode(leader.hello())))
        come(*frame(ReplicaFrame.OPEN, place, encode_leader_log(0, 2, 0, [])))
        for number in range(2):
            records = bytearray(batch(number, bytes(100)))
            records[100] ^= number
            come(*frame(ReplicaFrame.RECORDS, place, struct.pack(">qq", number, 0), records))
            assert (log.end, transport.is_aborted) == (1, number == 1)

    log_host.run(program)


@pytest.mark.parametrize("length", [-12, 0, (1 << 31) - 1])
def test_a_corrupt_batch_length_is_detected(log_host: LogHost, length: int) -> None:
    async def program(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        for number in range(3):
            append(log, bytes(100), time_ms=number)
        await flushed(log)
        segments(log_host)[0].data[161 + 8 : 161 + 12] = length.to_bytes(4, "big", signed=True)
        for reading in (log.read(1, 1_000, 3), log.batch_at_time(2, 3)):
            with pytest.raises(CorruptRecordsError):
                await reading

    log_host.run(program)


def test_damage_in_the_middle_is_no_torn_end(log_host: LogHost) -> None:
    async def write(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        log.settings = TopicSettings(segment_bytes=300)
        for _ in range(10):
            append(log, bytes(100))
            await flushed(log)

    async def look(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        assert (log.end, len(await on_disk(log))) == (2, 2)
        append(log, b"copied")
        await flushed(log)
        assert len(await on_disk(log)) == 3

    log_host.run(write)
    segments(log_host)[2].data[100] ^= 1
    assert log_host.repair() == "batches are missing or damaged"
    log_host.run(look)
    log_host.run(lambda store: flushed(store.log(TOPIC, 0)))


def test_a_journal_with_a_gap_is_given_up(log_host: LogHost) -> None:
    async def write(store: PartitionStore) -> None:
        logs = [store.log(TOPIC, number) for number in range(3)]
        for _ in range(5):
            for log in logs:
                append(log, bytes(100))
            await flushed(logs[0])
        await store.close()

    async def look(store: PartitionStore) -> None:
        logs = [store.log(TOPIC, number) for number in range(3)]
        assert [log.end for log in logs] == [0, 0, 0]
        for log in logs:
            append(log, b"copied")
        await flushed(logs[2])

    async def look_again(store: PartitionStore) -> None:
        assert [store.log(TOPIC, number).end for number in range(3)] == [1, 1, 1]

    log_host.run(write)
    [journal] = [node for path, node in all_files(log_host.host.device.root) if path.endswith("journal.0")]
    journal.data[:600] = bytes(600)
    assert log_host.repair() == "the end of the journal is missing"
    log_host.run(look, survival="none")
    log_host.run(look_again)
