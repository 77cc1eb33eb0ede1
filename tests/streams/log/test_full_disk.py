"""A disk without room: what is new is refused, what was taken is written once there is room, and reads continue."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, cast

import pytest

from loggos.base.errors import OutOfSpaceError
from loggos.base.limits import REPLICA_STALL_CHECKS_MAX
from loggos.protocols.kafka.errors import Code
from loggos.sim.environment.hosts import SimEnvironment
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.segment_manager import SegmentManager
from loggos.streams.log.store import PartitionStore
from loggos.streams.replicas.partition import ACKS_ALL, AppendResult, LocalReplica
from loggos.streams.topics.table_rows import PartitionRow as Row
from loggos.streams.topics.table_rows import Replica
from tests.streams.log.log_host import TOPIC, FakeBrokerContext, LogHost, append, flushed, on_disk
from tests.streams.log.test_compaction import batch_of


def test_writes_return_with_the_space() -> None:
    with SimEnvironment(7) as env:
        log_host = LogHost(env, journal_bytes=64 << 10)

        async def first(store: PartitionStore) -> list[list[bytes]]:
            logs = [store.log(TOPIC, number) for number in range(3)]
            written = [[append(log, bytes(1_000)) for _ in range(5)] for log in logs]
            for log in logs:
                await flushed(log)
            log_host.host.device.faults.quota_bytes = 20_000
            refused, reports = [], []
            store.on_status = lambda: reports.append(store.is_full)
            for log in logs:
                log.on_write_error = partial(refused.append, log)
            while not all(log.write_error for log in logs):
                for number, log in enumerate(logs):
                    if not log.write_error:
                        written[number].append(append(log, bytes(1_000)))
                await asyncio.sleep(0.01)
            assert set(refused) == set(logs) and "space" in logs[0].write_error
            assert reports[-1]
            ends = [log.flushed for log in logs]
            await asyncio.sleep(5)
            assert [log.flushed for log in logs] == ends and all(log.write_error for log in logs)
            assert [await on_disk(log) for log in logs] == [each[:end] for each, end in zip(written, ends, strict=True)]
            log_host.host.device.faults.quota_bytes = 1 << 40
            for log in logs:
                await flushed(log)
            assert not any(log.write_error for log in logs)
            assert not reports[-1]
            assert [await on_disk(log) for log in logs] == written
            return written

        async def second(store: PartitionStore) -> None:
            assert [await on_disk(store.log(TOPIC, number)) for number in range(3)] == written

        written = log_host.run(first, survival="none")
        log_host.run(second)


def test_the_last_of_the_disk_is_not_for_records() -> None:
    with SimEnvironment(7) as env:
        log_host = LogHost(env)

        async def program(store: PartitionStore) -> None:
            log = store.log(TOPIC, 0)
            append(log)
            await flushed(log)
            log_host.host.device.faults.quota_bytes = 1 << 29  # free; the volume is much larger
            await asyncio.sleep(2)
            append(log)
            await asyncio.sleep(2)
            assert "nearly full" in log.write_error and log.flushed == 1
            log.truncate(1)
            log_host.host.device.faults.quota_bytes = 1 << 31
            await asyncio.sleep(2)
            assert not log.write_error
            append(log)
            await flushed(log)

        log_host.run(program)


def test_producers_get_a_storage_error_while_the_disk_is_full() -> None:
    with SimEnvironment(7) as env:
        log_host = LogHost(env)

        async def program(store: PartitionStore) -> None:
            row = Row(TOPIC, 0, (1,), (Replica(1, 1),), leader=1, leader_broker_epoch=1, leader_epoch=1)
            partition = LocalReplica(FakeBrokerContext(), row, store.log(TOPIC, 0), 1)
            partition.update(row, 1)

            async def produce() -> AppendResult:
                reported: asyncio.Future[AppendResult] = asyncio.get_running_loop().create_future()
                partition.produce(memoryview(batch_of([("key", "x" * 1_000)])), ACKS_ALL, reported.set_result)
                return await reported

            assert await produce() == AppendResult(Code.NONE, 0)
            log_host.host.device.faults.quota_bytes = 0
            assert (await produce()).error == Code.KAFKA_STORAGE_ERROR
            refused = await produce()
            assert refused.error == Code.KAFKA_STORAGE_ERROR and "free space" in refused.reason
            assert (await partition.read(0, 1, 1)).end == 1
            log_host.host.device.faults.quota_bytes = 1 << 40
            await asyncio.sleep(1)
            assert await produce() == AppendResult(Code.NONE, 2)

        log_host.run(program)


def test_a_segment_that_nobody_writes_to_does_not_stay() -> None:
    """A start would take what its partition wrote to the one before it for void."""
    there = set[str]()

    class Files:
        async def acquire(self, path: str, *, create: bool) -> None:
            if there:
                raise OutOfSpaceError("no inode is left")
            there.add(path)

        def release(self, held: object) -> None: ...

        def forget(self, path: str) -> None: ...

    class Disk:
        async def remove(self, path: str) -> None:
            if path not in there:
                raise FileNotFoundError(path)
            there.remove(path)

        async def sync_dir(self, folder: str) -> None: ...

    files: Any = Files()
    logs = [PartitionLog(f"topics/{name}", files, lambda log: None) for name in ("a", "b")]
    with pytest.raises(OutOfSpaceError):
        asyncio.run(SegmentManager(cast(Any, Disk()), "topics", files, cast(Any, None)).roll(logs))
    assert not there and not any(log.segments for log in logs)


def test_the_end_of_a_hung_write_is_reported_at_once() -> None:
    async def program(store: PartitionStore) -> None:
        log, reports = store.log(TOPIC, 0), []
        store.on_status = lambda: reports.append(store.is_full)
        append(log)
        await asyncio.sleep(0)  # the write begins
        for _ in range(REPLICA_STALL_CHECKS_MAX):
            store.tick()
        assert store.is_full
        await flushed(log)
        assert reports == [False]

    with SimEnvironment(7) as env:
        LogHost(env).run(program)
