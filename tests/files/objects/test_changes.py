"""S3's log commands. `do` also checks that a rejected command changes nothing."""

import pytest

from loggos.files import commands as c
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.multipart_ops import upload_id
from loggos.files.objects import keys
from tests.files.namespace.kit import NEW, SUPER
from tests.files.objects.kit import WithBucket

ABSENT = c.Condition(if_absent=True)
ALWAYS = c.Condition()
ALICE, BOB = (c.Caller(name, (c.GRANT_HOLDERS,)) for name in ("alice", "bob"))


class WithUpload(WithBucket):
    """The ETag of a part is its size."""

    def __init__(self, by=SUPER):
        super().__init__()
        self.upload = upload_id(self.do(c.BeginMultipart(by, "/bucket/d/k", (), "", "")))

    def part(self, number, size, by=SUPER, path="/bucket/d/k"):
        metadata = stored.ObjectMetadata(f"{size:032}")
        return self.with_content(size, lambda content: c.PutPart(by, path, self.upload, number, NEW, metadata, content))

    def complete(self, sizes, by=SUPER, condition=ALWAYS):
        metadata = stored.ObjectMetadata(stored.multipart_etag([f"{size:032}" for size in sizes.values()]))
        return self.do(c.CompleteMultipart(by, "/bucket/d/k", self.upload, tuple(sizes), NEW, condition, metadata))


@pytest.mark.parametrize(
    "key", ["", ".loggos-empty/a", "./a", "a/..", "a\0", "\x85", "\udc80", ".snapshot/a", "é" * 128, "a/" * 100, "abcde" * 205]
)
def test_a_key_that_does_not_fit_the_tree_is_rejected(key):
    with pytest.raises(FilesError, match="The key"):
        keys.new_key_path("bucket", key)


def test_bucket_names():
    assert all(map(keys.is_bucket_name, ["abc", "a.b-c", "1" * 63, "webhdfs2"]))
    assert not any(map(keys.is_bucket_name, ["ab", "Abc", "a_b", "a..b", "-ab", "abc\n", "1" * 64, "10.0.0.1", "webhdfs"]))


def test_conditions():
    machine = WithBucket()
    assert machine.put("d/k", 1, condition=c.Condition("*")) is ErrorKind.NO_KEY
    assert machine.put("d/k", 2, condition=ABSENT, etag="first") == 1
    for condition in (ABSENT, c.Condition("other"), c.Condition(if_none_match="first")):
        assert machine.put("d/k", 3, condition=condition) is machine.delete("d/k", condition=condition) is ErrorKind.PRECONDITION
    assert machine.put("d/k", 4, condition=c.Condition("first")) == 1
    assert machine.put("d/k", 5, by=c.Caller("root", token=7)) is ErrorKind.LOCK_LOST
    machine.do(c.BeginUpload(SUPER, "/bucket/leased", NEW))
    assert machine.put("leased", 6, condition=ABSENT) is ErrorKind.BEING_WRITTEN
    assert machine.swept() == 4


def test_grant_holders_share_a_bucket_except_for_private_files():
    machine = WithBucket()
    assert [machine.put("d/k", by=ALICE), machine.put("d/k", by=BOB), machine.delete("d/k", by=ALICE)] == [1, 1, 0]
    machine.put("k", by=ALICE)
    assert machine.put("k", by=c.Caller("bob")) is ErrorKind.ACCESS_DENIED
    machine.do(c.SetPermission(ALICE, "/bucket/k", 0o600))
    assert machine.put("k", by=BOB) is machine.delete("k", by=BOB) is ErrorKind.ACCESS_DENIED


@pytest.mark.parametrize(
    "change",
    [
        c.MakeDirectories(SUPER, "/bucket/a"),
        c.SetPermission(SUPER, "/bucket/a", 0o700),
        c.SetOwner(SUPER, "/bucket/a", "bob", ""),
        c.EditAcl(SUPER, "/bucket/a", c.AclEdit.MODIFY, ("default:user:bob:r--",)),
        c.SetQuota(SUPER, "/bucket/a", 9, None),
        c.SetXattr(SUPER, "/bucket/a", "user.note", b""),
        c.AllowSnapshots(SUPER, "/bucket/a"),
        c.PutObject(SUPER, "/bucket/a/", NEW, ABSENT, stored.ObjectMetadata(), b""),
    ],
)
def test_pruning_stops_at_a_directory_that_a_user_has_set_up(change):
    machine = WithBucket()
    machine.put("a/b/c/k")
    machine.do(change)
    machine.delete("a/b/c/k")
    assert machine.node("a").children == 0
    assert machine.keys() == machine.keys(delimiter="/") == (["a/"] if isinstance(change, c.PutObject) else [])
    machine.put("a/")
    machine.delete("a/")
    assert machine.keys() == [] and (machine.node("a") is None) == isinstance(change, c.PutObject)


def test_deleting_a_marker_keeps_its_children_and_a_snapshot_keeps_both():
    machine = WithBucket()
    machine.put("a/b/")
    machine.put("a/b/k", 5)
    machine.do(c.AllowSnapshots(SUPER, "/bucket"))
    machine.do(c.TakeSnapshot(SUPER, "/bucket", "s"))
    machine.put("a/b/c/d/k", 1)
    for key in ("a/b/c/d/k", "a/b/", "a/b", "a/b/k/"):
        assert machine.delete(key) == 0
    assert machine.keys() == ["a/b/k"] and machine.do(c.DeleteBucket(SUPER, "/bucket")) is ErrorKind.NOT_EMPTY
    machine.delete("a/b/k")
    assert machine.keys() == [] and machine.swept() == 5
    assert machine.do(c.DeleteBucket(SUPER, "/bucket")) is ErrorKind.SNAPSHOT


def test_a_bucket_is_deleted_with_the_empty_directories_of_other_protocols():
    machine = WithBucket()
    delete = c.DeleteBucket(c.Caller("bob", (c.GRANT_HOLDERS,)), "/bucket", with_directories=True)
    machine.do(c.MakeDirectories(SUPER, "/bucket/a/b"))
    assert machine.do(c.DeleteBucket(SUPER, "/bucket")) is ErrorKind.NOT_EMPTY
    for key in ("a/b/file", "a/b/marker/"):
        machine.put(key)
        assert machine.do(delete) is ErrorKind.NOT_EMPTY
        machine.delete(key)
    machine.do(c.SetPermission(SUPER, "/bucket/a", 0o700))
    assert machine.do(delete) is ErrorKind.ACCESS_DENIED
    machine.do(c.SetPermission(SUPER, "/bucket/a", 0o755))
    assert machine.do(delete) == 1


def test_a_change_of_content_clears_the_digests_and_no_user_can_set_them():
    machine = WithBucket()
    machine.put("other", 1)
    for change in (
        lambda content: c.WriteFile(SUPER, "/bucket/k", None, content),
        lambda _: c.Truncate(SUPER, "/bucket/k", 1),
        lambda _: c.Concat(SUPER, "/bucket/k", ("/bucket/other",)),
    ):
        machine.put("k", 3, etag="md5", headers=(("content-type", "a/b"),), algorithm="CRC32", checksum="x")
        machine.with_content(1, change)
        assert stored.metadata_of(machine.node("k")) == stored.ObjectMetadata(headers=(("content-type", "a/b"),))
    assert machine.do(c.SetXattr(SUPER, "/bucket/k", stored.METADATA, b"x")) is ErrorKind.ACCESS_DENIED


def test_a_copy_shares_the_blocks_of_the_version_that_it_names():
    machine = WithBucket()
    machine.put("k", 7)
    source = c.CopySource("/bucket/k", stored.version_of(machine.node("k")), 0, 7)
    copies = [c.PutObject(SUPER, f"/bucket/{key}", NEW, ALWAYS, stored.ObjectMetadata(), b"", source) for key in "ckd"]
    assert list(map(machine.do, copies)) == [1, 1, ErrorKind.RETRY]
    assert [(machine.delete(key), machine.swept()) for key in "kc"] == [(0, 7), (0, 0)]


def test_a_rejected_completion_keeps_the_upload_and_an_accepted_one_frees_the_other_parts():
    machine = WithUpload()
    for number, size in ((1, 1), (1, 2), (2, 4), (3, 8)):
        machine.part(number, size)
    assert machine.part(1, 9, path="/bucket/other") is ErrorKind.NO_UPLOAD
    assert machine.part(1, 9, by=c.Caller("bob")) is ErrorKind.ACCESS_DENIED
    assert machine.keys() == []
    machine.put("d/k", 100)
    assert machine.complete({1: 1}) is machine.complete({4: 1}) is ErrorKind.INVALID_PART
    assert machine.complete({1: 2}, condition=ABSENT) is ErrorKind.PRECONDITION
    assert machine.complete({1: 2}, by=c.Caller("root", token=7)) is ErrorKind.LOCK_LOST
    assert machine.complete({1: 2, 3: 8}) == machine.complete({1: 2, 3: 8}, condition=ABSENT) == 0
    assert machine.complete({1: 2}) is ErrorKind.NO_UPLOAD
    assert machine.swept() == machine.node("d/k").length == 10


def test_parts_count_against_the_buckets_quotas_once():
    machine = WithUpload()
    machine.do(c.SetQuota(SUPER, "/bucket", 3, 10))
    assert machine.part(1, 6) == machine.part(1, 7) == 1
    assert machine.part(2, 4) is machine.put("other", 4) is ErrorKind.SPACE_QUOTA
    assert machine.part(2, 3) == 1 and machine.part(3, 0) is ErrorKind.NAME_QUOTA
    assert machine.complete({1: 7, 2: 3}) == 0


@pytest.mark.parametrize(
    "change", [c.DeleteBucket(SUPER, "/bucket"), c.Delete(SUPER, "/bucket"), c.Rename(SUPER, "/bucket", "/x")]
)
def test_uploads_end_with_their_bucket(change):
    machine = WithUpload()
    machine.part(1, 5)
    machine.do(change)
    assert machine.part(2, 5) is ErrorKind.NO_BUCKET
    machine.do(c.CreateBucket(SUPER, "/bucket"))
    assert machine.complete({1: 5}) is ErrorKind.NO_UPLOAD and machine.swept() == 0


def test_a_snapshot_of_the_root_keeps_no_part():
    machine = WithUpload()
    machine.part(1, 5)
    machine.do(c.AllowSnapshots(SUPER, "/"))
    machine.do(c.TakeSnapshot(SUPER, "/", "s"))
    machine.complete({1: 5})
    machine.delete("d/k")
    assert machine.swept() == 0


@pytest.mark.parametrize(("writer", "owner"), [(SUPER, "alice"), (ALICE, "alice"), (BOB, "bob")])
def test_a_replacement_keeps_the_permissions(writer, owner):
    machine = WithUpload()
    machine.part(1, 5)
    machine.put("d/k", 1)
    machine.do(c.SetOwner(SUPER, "/bucket/d/k", "alice", "staff"))
    machine.do(c.EditAcl(SUPER, "/bucket/d/k", c.AclEdit.MODIFY, ("user:bob:r--", "other::---")))
    old = machine.node("d/k")
    for overwrite in (lambda: machine.put("d/k", 2, by=writer) == 1, lambda: machine.complete({1: 5}) == 0):
        assert overwrite()
        new = machine.node("d/k")
        assert (new.owner, new.group, new.mode, new.acl) == (owner, "staff", 0o640, old.acl)
    assert machine.swept() == 5


@pytest.mark.parametrize(
    "protection",
    [c.SetPermission(SUPER, "/bucket", 0o1777), c.EditAcl(SUPER, "/bucket", c.AclEdit.MODIFY, ("default:other::---",))],
)
def test_an_upload_is_as_protected_as_its_object_will_be(protection):
    machine = WithUpload(ALICE)
    assert machine.part(1, 5, by=BOB) == 1
    machine.do(protection)
    assert machine.part(1, 6, by=BOB) is machine.complete({1: 5}, by=BOB) is ErrorKind.ACCESS_DENIED
    assert machine.do(c.AbortMultipart(BOB, "/bucket/d/k", machine.upload)) is ErrorKind.ACCESS_DENIED
    assert machine.complete({1: 5}, by=ALICE) == 0


def test_an_upload_cannot_outgrow_the_quota_of_its_directory():
    machine = WithUpload()
    machine.put("d/k", 8)
    machine.do(c.SetQuota(SUPER, "/bucket/d", None, 10))
    assert machine.part(1, 6) == machine.part(1, 7) == machine.part(2, 3) == 1
    assert machine.part(3, 1) is ErrorKind.SPACE_QUOTA
    assert machine.complete({1: 7, 2: 3}) == 0


def test_a_copy_in_parts_has_no_more_extents_than_its_source():
    machine = WithUpload()
    machine.put("k", 6)
    machine.with_content(6, lambda content: c.WriteFile(SUPER, "/bucket/k", None, content))
    for number in (1, 2, 3):
        source = c.CopySource("/bucket/k", stored.version_of(machine.node("k")), 4 * number - 4, 4 * number)
        machine.do(c.PutPart(SUPER, "/bucket/d/k", machine.upload, number, NEW, stored.ObjectMetadata(f"{4:032}"), b"", source))
    machine.complete({1: 4, 2: 4, 3: 4})
    assert machine.node("d/k").extents == machine.node("k").extents and machine.swept() == 12
