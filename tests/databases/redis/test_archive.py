"""The archive of a Redis, with a folder as its bucket and a hand-made append-only file. No Redis runs here."""

import random

import pytest
from msgspec.structs import replace

from loggos.databases.redis.archive import Chain, Listing, Piece, Point
from loggos.databases.redis.archive_writer import MERGED_PIECES, PIECE_BYTES_MAX, SLACK_BYTES, ArchiveWriter
from loggos.databases.redis.connection import RedisError
from loggos.databases.redis.election import Position
from loggos.databases.redis.instance import Instance, Member
from loggos.databases.redis.recovery import choose_point
from loggos.databases.redis.volume import Record
from loggos.fleet.managed.redis.names import archive_bucket
from loggos.fleet.rules.buckets import bucket_problem, reserved_bucket_problem
from tests.databases.redis.folder_bucket import FolderBucket


def command(*words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


SELECT = command(b"SELECT", b"0")
TEST_WRITE = command(b"SET", b"loggos:test", b"", b"PXAT", b"1799157600000") + command(b"DEL", b"loggos:test")
JOB = command(b"RPUSH", b"jobs", b"1")


class Primary:
    """A volume with the files of Redis 7, and the writer of one term."""

    def __init__(self, root, base=b"base", epoch=1):
        self.bucket = FolderBucket(root / "bucket")
        self.folder = root / f"volume-{epoch}" / "appendonlydir"
        self.folder.mkdir(parents=True)
        self.has_lease = True
        self.now_ms = 1_000
        self._number = 0
        self.rewrite(base)
        self.writer = ArchiveWriter(self.bucket, self.folder.parent, epoch, lambda: self.has_lease)

    def rewrite(self, base):
        for path in self.folder.iterdir():
            path.unlink()
        self._number += 1
        (self.folder / "base").write_bytes(base)
        (self.folder / f"{self._number}.incr").touch()
        manifest = f"file base seq {self._number} type b\nfile {self._number}.incr seq {self._number} type i startoffset 7\n"
        (self.folder / "appendonly.aof.manifest").write_text(manifest)

    def append(self, data):
        with (self.folder / f"{self._number}.incr").open("ab") as file:
            file.write(data)

    def step(self, data=b""):
        """Append, and make one pass that uploads at most one piece of each chain."""
        self.append(data)
        self.now_ms += 1
        self.writer.observe(self.now_ms, sum(path.stat().st_size for path in self.folder.iterdir()), may_begin=True)
        if self.writer.has_work:
            self.writer.work(budget_s=0)

    def archive(self, data=b""):
        self.step(data)
        for _ in range(50):
            if self.writer.complete_ms == self.now_ms and not self.writer.has_work:
                return
            self.step()
        raise AssertionError("the archive does not catch up")

    def recovered(self, choose=Listing.latest):
        listing = Listing.of(self.bucket)
        return b"".join(listing.content(self.bucket, choose(listing)))


@pytest.fixture
def primary(tmp_path):
    primary = Primary(tmp_path)
    primary.archive()
    yield primary
    primary.writer.close()


def test_only_new_commands_are_uploaded_also_after_a_rewrite(primary):
    before = primary.bucket.written_bytes
    primary.archive(JOB)
    primary.append(b"before")
    primary.rewrite(b"another base")
    primary.archive(b"after")
    assert primary.recovered() == b"base" + JOB + b"beforeafter"
    assert primary.bucket.written_bytes - before == len(JOB + b"beforeafter")


def test_test_writes_are_not_uploaded_but_their_choice_of_a_database_is_kept(primary):
    before = primary.bucket.written_bytes
    for idle in SELECT + TEST_WRITE, b"", command(b"MULTI") + TEST_WRITE + command(b"EXEC"), b"#TS:17\r\n" + TEST_WRITE:
        primary.step(idle)
        assert primary.writer.complete_ms == primary.now_ms
    primary.rewrite(b"another base")
    primary.archive(SELECT + TEST_WRITE)
    assert primary.bucket.written_bytes == before
    primary.archive(JOB)
    assert primary.recovered() == b"base" + SELECT + JOB


@pytest.mark.parametrize(
    "data", [command(b"MULTI"), command(b"SELECT", b"1"), command(b"DEL", b"loggos:test", b"jobs"), TEST_WRITE[:-1], JOB]
)
def test_anything_but_a_whole_test_write_is_uploaded(primary, data):
    primary.archive(TEST_WRITE + data)
    assert primary.recovered() == b"base" + TEST_WRITE + data


def test_a_rewrite_that_was_missed_begins_another_chain(primary):
    primary.rewrite(b"second")
    primary.append(b"unseen")
    primary.rewrite(b"third")
    primary.archive(JOB)
    assert primary.recovered() == b"third" + JOB
    assert len(Listing.of(primary.bucket).chains) == 1


def test_the_old_chain_stays_current_until_its_successor_is_whole(primary):
    primary.archive(bytes(SLACK_BYTES + 7 * PIECE_BYTES_MAX))
    base = b"b" * (3 * PIECE_BYTES_MAX)
    primary.rewrite(base)
    jobs = b""
    for _ in range(4):
        jobs += JOB
        primary.step(JOB)
        assert primary.recovered().endswith(jobs)
        assert primary.writer.complete_ms == primary.now_ms
    assert primary.recovered() == base + jobs
    assert sum(primary.bucket.sizes("").values()) == len(base + jobs)


def test_a_trickle_leaves_few_objects_and_pieces_that_return_do_no_harm(primary):
    seen = {}
    for number in range(300):
        primary.archive(b"%d," % number)
        seen |= {key: primary.bucket.read(key, 0) for key in primary.bucket.sizes("").keys() - seen.keys()}
    expected = b"base" + b"".join(b"%d," % number for number in range(300))
    assert primary.recovered() == expected
    assert len(primary.bucket.sizes("")) < 2 * MERGED_PIECES
    for key in random.Random(1).sample(sorted(seen), 150):
        primary.bucket.write(key, seen[key])
    assert primary.recovered() == expected


def test_writes_wait_while_the_bucket_fails(primary, tmp_path):
    archived_ms = primary.writer.complete_ms
    (tmp_path / "bucket.down").touch()
    for data in b"1", b"2":
        with pytest.raises(OSError, match="does not answer"):
            primary.step(data)
    assert primary.writer.complete_ms == archived_ms
    (tmp_path / "bucket.down").unlink()
    primary.archive(b"3")
    assert primary.recovered() == b"base123"


def test_a_former_primary_cannot_displace_its_successor(primary, tmp_path):
    primary.has_lease = False
    successor = Primary(tmp_path, b"promoted", epoch=2)
    successor.archive(JOB)
    primary.step(b"late")
    primary.rewrite(b"second")
    primary.rewrite(b"third")
    for _ in range(3):
        primary.step(b"later")
    assert successor.recovered() == b"promoted" + JOB
    successor.writer.close()


def test_the_last_backup_outlasts_its_chain(primary, tmp_path):
    primary.archive(JOB)
    primary.writer.bookmark()
    primary.archive(b"after the backup")
    successor = Primary(tmp_path, b"promoted", epoch=2)
    successor.archive()
    assert successor.recovered(Listing.last_backup) == b"base" + JOB
    successor.writer.bookmark()
    successor.archive()
    assert successor.recovered(Listing.last_backup) == b"promoted"
    assert len(Listing.of(primary.bucket).chains) == 1
    successor.writer.close()


def test_a_backup_finds_a_deleted_piece_and_the_archive_is_written_again(primary):
    primary.archive(JOB)
    primary.bucket.delete(min(primary.bucket.sizes("")))
    with pytest.raises(OSError, match="were deleted"):
        primary.writer.bookmark()
    primary.archive()
    assert primary.recovered() == b"base" + JOB


CHAIN = Chain(1, 50, 0)
BOOKMARK = Point(CHAIN, 4, 100)
END = Point(CHAIN, 9, 200)
UNFINISHED = {Piece(Chain(2, 60, 0), 0, 4, 0).key: 4}
ARCHIVE = {Piece(CHAIN, 0, 4, 100).key: 4, Piece(CHAIN, 4, 9, 200).key: 5, BOOKMARK.bookmark_key: 0, **UNFINISHED}
INSTANCE = Instance("shop.jobs", 1, Member(0, 7), (), "redis-server", 128, (), "root", {})


@pytest.mark.parametrize(
    ("origin", "record", "point"),
    [
        ("", Record(), END),
        ("cluster", Record(), END),
        ("volume", Record(), BOOKMARK),
        ("volume", Record(volume=7), END),  # It has been in use since that restore.
        ("cluster", Record(position=Position(40, 1)), END),  # a dump of Loggos 0.24
        ("cluster", Record(position=Position(50, 1), dumped_ms=150), END),
        ("cluster", Record(position=Position(50, 1), dumped_ms=250), None),
        ("volume", Record(position=Position(50, 1), dumped_ms=150), None),
        ("cluster", Record(position=Position(50, 1), witnessed_ms=1), None),  # the volume of a stopped Redis
        ("cluster", Record(position=Position(40, 1), witnessed_ms=1), END),
    ],
)
def test_a_recovery_takes_the_newest_data_that_was_asked_for(origin, record, point):
    assert choose_point(replace(INSTANCE, origin=origin), record, Listing(ARCHIVE)) == point


def test_only_a_redis_that_never_had_data_starts_empty():
    assert choose_point(INSTANCE, Record(), Listing({})) is None
    with pytest.raises(RedisError, match="--start-empty"):
        choose_point(replace(INSTANCE, origin="cluster"), Record(), Listing({}))
    with pytest.raises(RedisError, match="lacks the state of the last backup"):
        choose_point(replace(INSTANCE, origin="volume"), Record(), Listing({Piece(CHAIN, 0, 4, 100).key: 4}))
    with pytest.raises(RedisError, match="delete-archive"):
        choose_point(INSTANCE, Record(), Listing(UNFINISHED))


def test_each_redis_has_a_bucket_that_no_workload_may_name():
    names = ["shop.jobs", "my_shop.jobs", "my-shop.jobs", "Shop.jobs", "a" * 60 + ".x", "a" * 60 + ".y"]
    buckets = set(map(archive_bucket, names))
    assert len(buckets) == len(names)
    assert all(reserved_bucket_problem(bucket) and not bucket_problem(bucket) for bucket in buckets)
