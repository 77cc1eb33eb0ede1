"""What a follower of a compacted topic keeps when its new leader has a shorter log."""

from __future__ import annotations

import struct
from types import SimpleNamespace

import msgspec
import pytest

from loggos.node.wire import frame
from loggos.sim.environment.hosts import SimEnvironment
from loggos.streams.log.batch_header import header, set_offset_and_epoch
from loggos.streams.replicas.follower import FollowerConnection
from loggos.streams.replicas.partition import LocalReplica
from loggos.streams.replicas.watermark_and_truncation import LeaderEpoch, truncation_offset
from loggos.streams.replicas.wire import LeaderLog, PartitionId, ReplicaFrame, encode_leader_log
from loggos.streams.topics.table_rows import PartitionRow as Row
from loggos.streams.topics.table_rows import Replica
from tests.streams.log.log_host import TOPIC, FakeBrokerContext, LogHost, batch, flushed, on_disk
from tests.streams.log.test_compacted_for_long import compacted, fill
from tests.streams.log.test_compaction import batch_of, put


@pytest.fixture
def log_host():
    with SimEnvironment(7) as env:
        yield LogHost(env)


def follower(log, isr=()):
    return LocalReplica(FakeBrokerContext(), Row(TOPIC, 0, (1, 2), isr, 2, 1, 2, 1), log, 1)


def leader_ends_at(log, end):
    return LeaderLog(0, end, end, (LeaderEpoch(log.epochs[0].number, 0),))


async def overwrite_and_compact(store):
    log = compacted(store)
    for value in ("old", "new"):
        put(log, [("key", value)])
        await flushed(log)
    await fill(log)
    await store.compact(2_000)
    return log


@pytest.mark.parametrize("has_crashed", [False, True])
def test_a_follower_that_compacted_beyond_the_leader_copies_the_log_again(log_host, has_crashed):
    async def follow(store):
        log = compacted(store) if has_crashed else await overwrite_and_compact(store)
        return follower(log).truncate_to_leader(leader_ends_at(log, 1))  # the leader has only the old value

    if has_crashed:
        log_host.run(overwrite_and_compact)
    assert log_host.run(follow) == 0


def test_a_follower_that_copied_a_compacted_log_does_too(log_host):
    async def follow(store):
        log = compacted(store)
        partition = follower(log)
        await fill(log)
        partition.update_watermark(log.end)
        return partition.truncate_to_leader(leader_ends_at(log, 1))

    assert log_host.run(follow) == 0


def test_a_follower_loses_only_its_uncommitted_records_after_a_clean_election(log_host):
    async def follow(store):
        log = await overwrite_and_compact(store)
        partition, committed = follower(log), log.end
        partition.update_watermark(committed)
        put(log, [("key", "uncommitted")])
        assert partition.truncate_to_leader(leader_ends_at(log, committed)) == committed

    log_host.run(follow)


async def copy_from_leader(store, bases):
    """Receive committed batches at these offsets, each in a frame of its own."""
    home, log, place = FakeBrokerContext(), compacted(store), PartitionId((TOPIC, 0), 2).packed()
    home.partitions[TOPIC, 0] = follower(log)
    following, end = FollowerConnection(home, lambda _: None), bases[-1] + 1
    following.connection_made(SimpleNamespace(writelines=lambda chunks: None))

    def receive(*parts):
        data = b"".join(frame(*parts))
        following.get_buffer(-1)[: len(data)] = data
        following.buffer_updated(len(data))

    receive(ReplicaFrame.HELLO, msgspec.json.encode(FakeBrokerContext(2).hello()))
    receive(ReplicaFrame.OPEN, place, encode_leader_log(0, end, end, [LeaderEpoch(1, 0)]))
    for base in bases:
        receive(ReplicaFrame.RECORDS, place, struct.pack(">qq", log.end, end), batch(base))
    await flushed(log)
    assert log.end == end


@pytest.mark.parametrize(("has_checkpoint", "leader_end"), [(False, 5), (True, 5), (True, 12)])
def test_a_follower_that_copied_a_compacted_log_knows_that_after_a_restart(log_host, has_checkpoint, leader_end):
    """Offsets 1 to 9 were removed in favor of later ones. A log that ended inside that gap would look damaged."""

    async def copy(store):
        await copy_from_leader(store, [0, 10, 11, 12])
        if has_checkpoint:
            await store.write_checkpoint()

    async def follow(store):
        log = compacted(store)
        return follower(log).truncate_to_leader(leader_ends_at(log, leader_end))

    log_host.run(copy)
    assert log_host.run(follow) == 0


def test_a_restarted_follower_keeps_a_copied_log_after_a_clean_election(log_host):
    async def copy(store):
        await copy_from_leader(store, [0, 10, 11])
        await fill(compacted(store), 2)
        await store.write_checkpoint()

    async def follow(store):
        log = compacted(store)
        return follower(log).truncate_to_leader(leader_ends_at(log, 12))

    log_host.run(copy)
    assert log_host.run(follow) == 12


def test_a_follower_in_the_isr_never_discards_its_log(log_host):
    async def follow(store):
        log = compacted(store)
        await fill(log)
        log.sparse_end = 100  # from a leader whose records an earlier unclean election has discarded
        return follower(log, (Replica(1, 1), Replica(2, 1))).truncate_to_leader(leader_ends_at(log, 8))

    assert log_host.run(follow) == 8


def test_a_copy_of_a_compacted_log_has_the_same_leader_epochs(log_host):
    """Otherwise a former leader that follows this copy would keep records that were never committed."""

    async def program(store):
        log, copy = compacted(store), store.log(TOPIC, 1)
        for epoch in [1] * 3 + [2] * 3 + [3] * 20:
            records = batch_of([("key", "value")])
            set_offset_and_epoch(records, 0, log.end, epoch)
            log.append(records, header(records))
            await flushed(log)
        await store.compact(2_000)
        for records in await on_disk(log):
            copy.append(records, header(records))
        assert copy.epochs[-2:] == [LeaderEpoch(2, 3), LeaderEpoch(3, 6)]
        assert truncation_offset([LeaderEpoch(1, 0), LeaderEpoch(2, 3)], 9, copy.epochs, copy.end) == 6

    log_host.run(program)
