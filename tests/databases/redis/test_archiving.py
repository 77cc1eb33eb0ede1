"""Real launchers archive their Redis's writes in a folder, and recover from it."""

import shutil

import pytest

from loggos.databases.redis.archive import Listing
from loggos.fleet.managed.redis.names import ADMIN, SNAPSHOT
from tests.databases.redis.folder_bucket import FolderBucket
from tests.databases.redis.group import REDIS, SERVERS, needs_redis, running_group
from tests.waiting import wait_for

pytestmark = pytest.mark.process
ROOT = (ADMIN, "root")


def start_archiving(group, *replicas):
    group.archive = group.root / "bucket"
    group.start(*replicas)
    return FolderBucket(group.archive)


def archive(group, key):
    group.put(key)
    assert group.flush(group.primary()) == ""


def lose_all(group, origin=""):
    """Replace all machines by one with an empty volume."""
    group.kill(*group.processes)
    group.forget(*group.members)
    group.deliver(origin=origin)


@pytest.mark.parametrize("program", SERVERS)
def test_the_archive_follows_rewrites_and_restarts_and_an_idle_redis_adds_nothing(tmp_path, program):
    with running_group(tmp_path, program) as group:
        bucket = start_archiving(group, 0)
        archive(group, "first")
        group.call(0, "BGREWRITEAOF", login=ROOT)
        wait_for(lambda: "aof_rewrite_in_progress:0" in group.call(0, "INFO", "persistence"))
        archive(group, "rewritten")
        group.call(0, "EVAL", "redis.call('SELECT', 2); redis.call('SET', 'other', 1)", 0)
        assert group.flush(0) == ""

        objects = bucket.sizes("")
        for _ in range(2):
            wrote_ms = group.report(0).wrote_ms
            wait_for(lambda: group.report(0).wrote_ms > wrote_ms, "a test write")  # noqa: B023
        assert group.flush(0) == ""
        assert bucket.sizes("") == objects

        group.call(0, "SET", "last", 1)
        group.stop(0)
        lose_all(group)
        group.start(0)
        assert group.keys() == {"first", "rewritten", "last"}
        assert "db2:keys=1" in group.call(0, "INFO", "keyspace")
        archive(group, "recovered")
        group.kill(0)
        group.start(0)
        archive(group, "restarted")
        lose_all(group)
        group.start(0)
        assert group.keys() == {"first", "rewritten", "last", "recovered", "restarted"}


@needs_redis
def test_the_archive_follows_a_fail_over_and_a_backup_needs_no_dump(tmp_path):
    with running_group(tmp_path, REDIS) as group:
        bucket = start_archiving(group, 0, 1, 2)
        first = group.settled()
        group.put("backed up")
        standby = (first + 1) % 3
        group.snapshot(standby)
        copy = shutil.copytree(group.volume(standby) / SNAPSHOT, tmp_path / "copy")
        assert [path.name for path in copy.iterdir()] == ["position.json"]
        group.kill(first)
        archive(group, "failed over")
        assert len(Listing.of(bucket).chains) == 2

        for origin, keys in ("cluster", {"backed up", "failed over"}), ("volume", {"backed up"}):
            lose_all(group, origin)
            group.start(0, 1, 2)
            group.settled()
            assert group.keys() == keys


@needs_redis
def test_a_failing_archive_is_reported_and_an_empty_redis_waits_for_it(tmp_path):
    down = tmp_path / "bucket.down"
    with running_group(tmp_path, REDIS) as group:
        start_archiving(group, 0)
        archive(group, "archived")
        down.touch()
        group.put("dumped")
        assert "does not answer" in group.flush(0)
        assert "does not answer" in group.report(0).archive_failure
        group.snapshot(0)
        copy = group.volume(0) / SNAPSHOT

        lose_all(group, "cluster")
        shutil.copytree(copy, tmp_path / "volume-2" / SNAPSHOT)
        group.start(0)
        wait_for(lambda: (report := group.report(0)) and "cannot be recovered" in report.obstacle)
        down.unlink()
        assert group.keys() == {"archived", "dumped"}


@pytest.mark.parametrize("program", SERVERS)
def test_a_backup_drops_deleted_values_from_the_archive_and_then_sends_nothing(tmp_path, program):
    def contents():
        return {key: bucket.read(key, 0) for key in bucket.sizes("") if ".backup." not in key}

    with running_group(tmp_path, program) as group:
        bucket = start_archiving(group, 0)
        for key in "first-customer", "second-customer":
            archive(group, key)
            assert key.encode() in b"".join(contents().values())
            group.call(0, "DEL", key)
            group.snapshot(0)
            assert key.encode() not in b"".join(contents().values())
        before = contents()
        group.snapshot(0)
        is_single_file = not (group.volume(0) / "appendonlydir").exists()  # In Redis 6.2, a rewrite may hide a write.
        assert contents() == before or is_single_file


@needs_redis
def test_a_cache_is_not_archived(tmp_path):
    with running_group(tmp_path, REDIS) as group:
        group.deliver(settings=(("maxmemory-policy", "allkeys-lru"),))
        start_archiving(group, 0)
        group.put("cached")
        group.snapshot(0)
        assert (group.volume(0) / SNAPSHOT / "dump.rdb").exists()
        assert not group.archive.exists()
