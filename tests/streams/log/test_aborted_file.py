"""A checkpoint encodes only recent aborted transactions, and a restart still finds all of them."""

from __future__ import annotations

import asyncio
import tracemalloc

import pytest

from loggos.sim.environment.hosts import SimEnvironment
from loggos.sim.environment.inodes import all_files
from loggos.streams.log.aborted import Aborted, AbortedIndex
from loggos.streams.log.aborted_file import ABORTED, ABORTED_INLINE_MAX
from loggos.streams.log.batch_header import header, set_offset_and_epoch
from loggos.streams.log.recovery import checkpoint_of
from tests.streams.log.log_host import TOPIC, LogHost, flushed
from tests.streams.log.test_producer_recovery import abort, data

MANY = ABORTED_INLINE_MAX + 1


@pytest.fixture
def log_host():
    with SimEnvironment(7) as env:
        yield LogHost(env)


async def abort_many(store, count=MANY, records=1):
    log = store.log(TOPIC, 0)
    for _ in range(count):
        for batch in (*[data(0) for _ in range(records)], abort(1_000)):
            set_offset_and_epoch(batch, 0, log.end, 1)
            log.append(batch, header(batch))
    await flushed(log)
    return log


async def aborted(store):
    return list(store.log(TOPIC, 0).producers.aborted)


def file_count(log_host):
    return sum(path.endswith(ABORTED) for path, _ in all_files(log_host.host.device.root))


def test_a_checkpoint_does_not_grow_with_old_aborted_transactions(log_host):
    async def program(store):
        for _ in range(3):
            log = await abort_many(store)
            assert log.producers.stable_end(log.end) == log.end
            await store.write_checkpoint()
            assert len(checkpoint_of(log).producers) < 200

    log_host.run(program)


async def append_more(store, log):
    await abort_many(store, 5)


async def delete_a_few(store, log):
    store.delete_before(log, 20)


async def delete_most(store, log):
    store.delete_before(log, log.end - 20)


async def truncate(store, log):
    log.truncate(log.end - 20)
    await abort_many(store, 20, records=2)


@pytest.mark.parametrize("change", [append_more, delete_a_few, delete_most, truncate])
@pytest.mark.parametrize("is_concurrent", [False, True])
def test_a_restart_finds_the_same_aborted_transactions(log_host, change, is_concurrent, caplog):
    async def program(store):
        await abort_many(store)
        await store.write_checkpoint()
        log = await abort_many(store)
        checkpoint = asyncio.create_task(store.write_checkpoint())
        await (asyncio.sleep(0.0002) if is_concurrent else checkpoint)
        await change(store, log)
        await checkpoint
        await store.write_checkpoint()
        return await aborted(store)

    expected = log_host.run(program, survival="none")
    assert expected and log_host.run(aborted) == expected
    assert "does not match" not in caplog.text
    assert file_count(log_host) == (change is not delete_most)


@pytest.mark.parametrize("is_missing", [False, True])
def test_the_segments_are_read_if_the_file_is_damaged(log_host, is_missing):
    async def program(store):
        log = await abort_many(store)
        await store.close()
        disk = log_host.host.process_env().disk
        if is_missing:
            await disk.remove(log.name + ABORTED)
        else:
            file = await disk.open(log.name + ABORTED)
            await file.write_sync(8, [b"damage"])
        return await aborted(store)

    expected = log_host.run(program)
    assert len(expected) == MANY and log_host.run(aborted) == expected


def test_the_file_is_removed_with_its_partition(log_host):
    async def program(store):
        await abort_many(store)
        await store.write_checkpoint()
        assert file_count(log_host) == 1
        await store.remove(TOPIC, 0)

    log_host.run(program)
    assert file_count(log_host) == 0


def test_an_aborted_transaction_takes_about_the_190_bytes_that_the_manual_states():
    tracemalloc.start()
    try:
        index = AbortedIndex(Aborted(producer=number, first=10 * number, last=10 * number + 5) for number in range(20_000))
        used_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used_bytes / len(index.entries) == pytest.approx(190, rel=0.15)
