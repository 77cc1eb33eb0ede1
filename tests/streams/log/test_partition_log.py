"""A partition's log in ordinary use, over the simulated disk."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from loggos.base.limits import STREAMS_INDEX_BYTES
from loggos.sim.environment.hosts import SimEnvironment
from loggos.sim.environment.inodes import all_files
from loggos.streams.log.batch_header import CorruptRecordsError
from loggos.streams.log.store import PartitionStore
from loggos.streams.log.writer import STREAMS_BUSY_GROUPS
from loggos.streams.replicas.watermark_and_truncation import LeaderEpoch
from loggos.streams.topics.settings import TopicSettings
from tests.streams.log.log_host import TOPIC, LogHost, append, bases, flushed, on_disk


@pytest.fixture
def log_host() -> Iterator[LogHost]:
    with SimEnvironment(7) as env:
        yield LogHost(env)


def test_what_was_appended_is_read_from_memory_and_from_disk(log_host: LogHost) -> None:
    async def program(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        written = [append(log, b"x" * number, records=3) for number in range(50)]
        assert (log.start, log.end, log.flushed) == (0, 150, 0)
        await flushed(log)
        assert await on_disk(log) == written
        for offset in range(150):
            recent = log.read_cached(offset, 1, 150)
            assert recent is not None and recent.end == offset // 3 * 3 + 3
            assert recent == await log.read(offset, 1, 150)
            assert bases(recent.chunks) == [offset // 3 * 3]

    log_host.run(program)


def test_a_read_ends_where_it_was_asked_to(log_host: LogHost) -> None:
    async def program(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        sizes = [len(append(log, bytes(100), records=2)) for _ in range(10)]
        await flushed(log)
        for until, size_max, ends in ((20, 10_000, 20), (7, 10_000, 6), (20, sizes[0] * 3 + 5, 6), (4, 1, 2), (1, 1_000, 0)):
            recent = log.read_cached(0, size_max, until)
            assert recent is not None and recent.end == ends
            assert (await log.read(0, size_max, until)).end == ends

    log_host.run(program)


def test_batches_above_the_high_watermark_stay_cached_for_followers() -> None:
    async def program(store: PartitionStore) -> None:
        log, safe = store.log(TOPIC, 0), 0
        log.high_watermark = lambda: safe

        async def oldest(batches: int) -> int:
            for _ in range(batches):
                append(log, bytes(200))
                await flushed(log)
            return next(offset for offset in range(log.end) if log.read_cached(offset, 1, log.end) is not None)

        assert await oldest(30) == 0
        assert await oldest(10) == 40 - 8_000 // 261, "not more than there is room for"
        safe = 40
        assert await oldest(1) == 41 - 1_000 // 261
        safe, log.has_readers = 0, False
        assert await oldest(10) == 51 - 1_000 // 261, "a follower feeds nobody"

    with SimEnvironment(7) as env:
        LogHost(env, recent_bytes=1_000).run(program)


def test_flushed_batches_and_leader_epochs_survive_a_power_cut(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> list[bytes]:
        log = store.log(TOPIC, 3)
        written = [append(log, b"x" * number, epoch=1 + number // 4) for number in range(10)]
        await flushed(log)
        return written

    async def second(store: PartitionStore) -> None:
        log = store.log(TOPIC, 3)
        assert (log.start, log.end, log.flushed) == (0, 10, 10)
        assert log.epochs == [LeaderEpoch(1, 0), LeaderEpoch(2, 4), LeaderEpoch(3, 8)]
        assert await on_disk(log) == written
        written.append(append(log, b"later", epoch=4))
        await flushed(log)
        assert await on_disk(log) == written

    written = log_host.run(first, survival="none")
    log_host.run(second, survival="none")


def test_a_cut_holds_at_once_and_on_disk_before_what_comes_after(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> list[bytes]:
        log = store.log(TOPIC, 0)
        written = [append(log, b"old") for _ in range(10)]
        await flushed(log)
        log.truncate(4)
        assert (log.end, log.flushed) == (4, 4)
        recent = log.read_cached(0, 10_000, log.end)
        assert recent is not None and recent.end == 4
        written[4:] = [append(log, b"new", epoch=2)]
        await flushed(log)
        assert await on_disk(log) == written
        return written

    async def second(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        assert (log.end, log.epochs) == (5, [LeaderEpoch(1, 0), LeaderEpoch(2, 4)])
        assert await on_disk(log) == written

    written = log_host.run(first, survival="none")
    log_host.run(second)


def test_a_log_reset_to_a_later_offset_survives_a_power_cut(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> list[bytes]:
        log = store.log(TOPIC, 0)
        for _ in range(5):
            append(log, b"old")
        await flushed(log)
        log.reset(100)
        assert (log.start, log.end, log.flushed) == (100, 100, 100)
        written = [append(log, b"new", epoch=2)]
        await flushed(log)
        assert await on_disk(log) == written
        return written

    async def second(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        assert (log.start, log.end) == (100, 101)
        assert await on_disk(log) == written

    written = log_host.run(first, survival="none")
    log_host.run(second)


def test_a_segment_ends_in_time_for_its_records_to_be_compacted(log_host: LogHost) -> None:
    async def program(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        log.settings = TopicSettings(max_compaction_lag_ms=50)
        for time_ms in (1_000, 1_050, 1_051, 1_060):
            append(log, b"x", time_ms=time_ms)
            await flushed(log)
        assert [segment.base for segment in log.segments] == [0, 2]

    log_host.run(program)


def test_segments_roll_and_are_read_as_one_log(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> list[bytes]:
        log = store.log(TOPIC, 0)
        log.settings = TopicSettings(segment_bytes=1_000, segment_ms=50)
        written = [append(log, bytes(100), time_ms=1_000) for _ in range(20)]
        await flushed(log)
        assert [segment.base for segment in log.segments] == [0, 6, 12, 18]
        for time_ms in (1_050, 1_051):
            written.append(append(log, b"x", time_ms=time_ms))
            await flushed(log)
        written.append(append(log, bytes(3_000)))
        written.append(append(log))
        await flushed(log)
        assert [segment.base for segment in log.segments] == [0, 6, 12, 18, 21, 22, 23]
        assert await on_disk(log) == written
        log.truncate(8)
        del written[8:]
        written.append(append(log, b"new", epoch=2))
        await flushed(log)
        assert [segment.base for segment in log.segments] == [0, 6, 8]
        return written

    async def second(store: PartitionStore) -> None:
        assert await on_disk(store.log(TOPIC, 0)) == written

    written = log_host.run(first, survival="none")
    log_host.run(second)


def test_after_a_clean_stop_a_start_reads_no_records(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> list[bytes]:
        logs = [store.log(TOPIC, number) for number in range(20)]
        written = [append(log, bytes(50_000), epoch=3, time_ms=number) for log in logs for number in range(5)]
        await store.close()
        return written

    async def second(store: PartitionStore) -> None:
        assert store.files.count == 0
        logs = [store.log(TOPIC, number) for number in range(20)]
        assert [(log.end, log.epochs) for log in logs] == [(5, [LeaderEpoch(3, 0)])] * 20
        assert [whole for log in logs for whole in await on_disk(log)] == written
        assert store.files.count == 40

    written = log_host.run(first, survival="none")
    log_host.run(second)


def test_batches_appended_after_close_are_never_flushed(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> bytes:
        log = store.log(TOPIC, 0)
        written = append(log)
        closing = asyncio.create_task(store.close())
        while not closing.done():
            append(log, b"late")
            await asyncio.sleep(0.0001)
        await asyncio.sleep(1)
        assert log.flushed < log.end
        return written

    async def second(store: PartitionStore) -> None:
        assert (await on_disk(store.log(TOPIC, 0)))[0] == written

    written = log_host.run(first)
    log_host.run(second)


def test_after_a_crash_a_start_reads_what_came_since_the_last_checkpoint(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> list[bytes]:
        log = store.log(TOPIC, 0)
        written = [append(log, bytes(60_000)) for _ in range(5)]
        await flushed(log)
        await store.write_checkpoint()
        written.append(append(log, b"since"))
        await flushed(log)
        return written

    async def second(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        assert log.end == 6
        with pytest.raises(CorruptRecordsError):
            await on_disk(log)

    written = log_host.run(first, survival="none")
    [node] = [node for path, node in all_files(log_host.host.device.root) if path.endswith(".log")]
    node.data[:100] = bytes(100)  # nobody looks there at a start
    log_host.run(second)
    node.data[:100] = written[0][:100]


def test_offsets_by_time(log_host: LogHost) -> None:
    async def program(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        log.settings = TopicSettings(segment_bytes=300_000)
        for number in range(20):
            append(log, bytes(40_000), records=2, time_ms=1_000 + 10 * (number ^ 1))
        await flushed(log)
        for time_ms, base in ((0, 0), (1_000, 0), (1_010, 0), (1_011, 4), (1_030, 4), (1_031, 8), (1_190, 36)):
            found = await log.batch_at_time(time_ms, log.end)
            assert found is not None and found.base == base, time_ms
        assert await log.batch_at_time(1_191, log.end) is None
        assert await log.batch_at_time(1_190, 37) is None

    log_host.run(program)


def test_old_segments_go_by_age_and_by_size(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        log.settings = TopicSettings(segment_bytes=1_000, retention_ms=500)
        for number in range(30):
            append(log, bytes(100), time_ms=100 * number)
        await flushed(log)
        log.high_watermark = lambda: 17
        await store.delete_expired(1_200)
        assert (log.start, [segment.base for segment in log.segments]) == (6, [6, 12, 18, 24])
        await store.delete_expired(9_000)
        assert log.start == 12  # the next segment is not safe to its end
        log.high_watermark = lambda: log.flushed
        log.settings = TopicSettings(segment_bytes=1_000, retention_ms=-1, retention_bytes=1_500)
        await store.delete_expired(9_000)
        assert (log.start, log.size) == (18, 12 * 161)
        log.settings = TopicSettings(segment_bytes=1_000, retention_ms=500)
        await store.delete_expired(9_000)
        assert (log.start, log.end, log.size) == (30, 30, 0)
        append(log, b"next", time_ms=9_000)
        await flushed(log)

    async def second(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        assert (log.start, log.end, len(await on_disk(log))) == (30, 31, 1)

    log_host.run(first, survival="none")
    assert len([path for path, _ in all_files(log_host.host.device.root) if path.endswith(".log")]) == 1
    log_host.run(second)


def test_records_are_deleted_before_an_offset(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        for number in range(10):
            append(log, epoch=number // 3)
        await flushed(log)
        store.delete_before(log, 5)
        store.delete_before(log, 4)
        assert (log.start, log.epochs) == (5, [LeaderEpoch(1, 3), LeaderEpoch(2, 6), LeaderEpoch(3, 9)])
        await store.close()

    async def second(store: PartitionStore) -> None:
        assert store.log(TOPIC, 0).start == 5

    log_host.run(first)
    log_host.run(second)


def test_a_partition_that_is_gone_leaves_no_files(log_host: LogHost) -> None:
    async def first(store: PartitionStore) -> None:
        logs = [store.log(TOPIC, number) for number in range(2)]
        for log in logs:
            log.settings = TopicSettings(segment_bytes=300)
            for _ in range(10):
                append(log, b"old")
        await flushed(logs[0])
        await flushed(logs[1])
        assert store.partitions() == [(TOPIC, 0), (TOPIC, 1)]
        await store.remove(TOPIC, 1)
        await store.remove(TOPIC, 2)
        assert store.partitions() == [(TOPIC, 0)]

    async def second(store: PartitionStore) -> None:
        assert store.partitions() == [(TOPIC, 0)]
        log = store.log(TOPIC, 1)
        written = append(log, b"new")
        await flushed(log)
        assert await on_disk(log) == [written]

    log_host.run(first, survival="none")
    assert not [path for path, _ in all_files(log_host.host.device.root) if f"{TOPIC.hex()}-1" in path]
    log_host.run(second)


def test_lone_small_writes_are_journaled_only_on_a_busy_node(log_host: LogHost) -> None:
    async def program(store: PartitionStore) -> list[bytes]:
        async def is_journaled(number: int, size: int = 10) -> bool:
            log = store.log(TOPIC, number)
            append(log, bytes(size))
            await flushed(log)
            return log.filed < log.end

        assert not any([await is_journaled(0) for _ in range(STREAMS_BUSY_GROUPS)])
        store.tick()
        assert await is_journaled(0)
        assert not await is_journaled(1, 20_000)
        store.tick()
        assert not await is_journaled(1)
        return await on_disk(store.log(TOPIC, 0))

    written = log_host.run(program, survival="none")
    assert log_host.run(lambda store: on_disk(store.log(TOPIC, 0))) == written


def test_a_read_takes_little_of_a_batch_that_does_not_fit(log_host: LogHost) -> None:
    async def program(store: PartitionStore) -> None:
        log = store.log(TOPIC, 0)
        for size in (600_000, 100, 100, 600_000, 600_000):
            append(log, bytes(size))
        await flushed(log)
        (chunk,) = (await log.read(0, 1 << 20, log.end)).chunks
        assert bases([chunk]) == [0, 1, 2]
        assert memoryview(memoryview(chunk).obj).nbytes <= len(chunk) + STREAMS_INDEX_BYTES

    log_host.run(program)
