"""A bucket behaves like a table of keys, although it is stored as a tree."""

import random

import pytest

from loggos.files import commands as c
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.namespace import traversal
from loggos.files.namespace.inodes import File
from loggos.files.namespace.object_metadata import metadata_of
from loggos.files.namespace.object_names import EMPTY, OBJECT
from loggos.files.objects import keys
from loggos.security.grants import Operation
from tests.files.namespace.kit import NEW, SUPER
from tests.files.objects.kit import WithBucket
from tests.files.objects.test_listing import expected, grants_of
from tests.scale import SCALE

ALICE, BOB = (c.Caller(name, (c.GRANT_HOLDERS,)) for name in ("alice", "bob"))
NAMES = ["", "", "a", "a", "a", "a-", "a.", "a.l", "a.loggos-", "a.z", "a0", ".l", "-", "é"]  # around the reserved ones


def find(machine, key, by=SUPER):
    path = keys.key_path("bucket", key)
    return machine.objects.object_at(machine.objects.resolve(by, path), path)


def files(machine):
    top = machine.tree.resolve(["bucket"]).node
    return {path[1:]: node for path, node in traversal.descendants(machine.tree, "/", top) if isinstance(node, File)}


def draw_key(draws, names=NAMES):
    return "/".join(draws.choices(names, k=draws.randint(1, 3))) or "/"


def check_pages(machine, stored, draws):
    query = {"prefix": draw_key(draws)[: draws.randint(0, 4)], "delimiter": draws.choice(["", "/", "/", "//", "."])}
    after = draws.choice(["", draw_key(draws)])
    wanted = expected(stored, after=after, **query)
    found = []
    while after is not None:
        objects, prefixes, after = machine.page(after=after, limit=draws.randint(1, 9), steps=draws.randint(1, 9), **query)
        found += sorted([(each.key, False) for each in objects] + [(each, True) for each in prefixes])
    assert found == wanted, query


@pytest.mark.parametrize("seed", range(3 * SCALE))
def test_a_bucket_equals_a_dict(seed):
    draws = random.Random(seed)
    machine = WithBucket()
    machine.do(c.AllowSnapshots(SUPER, "/bucket"))
    model = {}
    for step in range(150):
        key = draw_key(draws)
        node = find(machine, key)
        assert (node and metadata_of(node).etag) == model.get(key)
        if step % 40 == 0:
            machine.do(c.TakeSnapshot(SUPER, "/bucket", str(step)))
        if draws.random() < 0.7:
            condition = c.Condition(model.get(key, ""), if_absent=key not in model)
            assert machine.put(key, draws.randint(0, 1), condition=condition, etag=str(step)) == 1
            model[key] = str(step)
        else:
            key = draws.choice([key, *list(model)[-3:]])
            assert machine.delete(key) == 0
            model.pop(key, None)
        check_pages(machine, model, draws)
    assert [(each.key, each.etag) for each in machine.page().objects] == sorted(model.items())
    for key in model:
        machine.delete(key)
    machine.swept()
    assert machine.tree.resolve(["bucket"]).node.children == 0


@pytest.mark.parametrize("seed", range(3 * SCALE))
def test_each_file_has_exactly_one_key_whatever_other_protocols_do_with_reserved_names(seed):
    draws = random.Random(seed)
    machine = WithBucket()
    names = ["a", "a", "a-", "a.z", EMPTY, OBJECT, "a" + OBJECT, EMPTY + OBJECT, OBJECT * 2, f"a{OBJECT}z"]
    for _ in range(120):
        path, other = (f"/bucket/{draw_key(draws, names)}" for _ in range(2))
        changes = [c.MakeDirectories(SUPER, path), c.Delete(SUPER, path), c.Rename(SUPER, path, other)]
        machine.do(draws.choice(changes + 3 * [c.WriteFile(SUPER, path, NEW, b"")]))
        if not keys.key_problem(key := draw_key(draws, ["", *names])) and draws.random() < 0.3:
            before = set(machine.keys())
            if machine.put(key, 1) == 1:
                assert find(machine, key).length == 1 and set(machine.keys()) == before | {key}
    listed = {each.key: each.file for each in machine.page().objects}
    assert sorted(each.id for each in listed.values()) == sorted(each.id for each in files(machine).values())
    for key in [*listed, *files(machine)]:
        assert find(machine, key) == listed.get(key)
        check_pages(machine, listed, draws)
    machine.swept()


@pytest.mark.parametrize("order", [("a", "a/b"), ("a/b", "a")])
@pytest.mark.parametrize(
    "removal",
    [c.DeleteObject(SUPER, "/bucket/a/b", c.Condition()), c.Delete(SUPER, "/bucket/a", True), c.Rename(SUPER, "/bucket/a", "/x")],
)
def test_an_object_takes_its_plain_name_when_the_directory_goes(order, removal):
    machine = WithBucket()
    machine.fill(order)
    before = files(machine)
    assert before.keys() == {"a/b", "a.loggos-object"}
    machine.do(removal)
    assert files(machine) == {"a": before["a.loggos-object"]}


def test_a_displaced_object_is_as_protected_as_before():
    machine = WithBucket()
    machine.put("a", 1, by=ALICE)
    machine.do(c.SetPermission(ALICE, "/bucket/a", 0o600))
    private = find(machine, "a")
    assert machine.put("a/b", by=BOB) is machine.put("a/", by=BOB) is ErrorKind.ACCESS_DENIED
    machine.put("a/b", by=ALICE)
    assert machine.put("a", by=BOB) is machine.delete("a", by=BOB) is ErrorKind.ACCESS_DENIED
    assert machine.put("a" + OBJECT) is ErrorKind.PATH and machine.delete("a" + OBJECT) == 0
    assert find(machine, "a") == private
    denied = grants_of(("/bucket", False), ("/bucket/a", True))
    assert not denied.allows(Operation.READ, f"/bucket/a{OBJECT}") and f"a{OBJECT}" in denied.listing_filter("/bucket").names
    assert machine.keys(grants=denied) == []
    assert machine.keys(grants=grants_of(("/bucket/a", False))) == ["a", "a/b"]


def test_a_key_gets_the_grants_of_its_valid_components():
    machine = WithBucket()
    machine.fill(["/mine/a", "mine//a", "other"])
    grants = grants_of(("/bucket/mine", False))
    asked = ["mine//a", "mine/../other", "mine/\0", "/mine/a", "./mine/a", "other/../mine/a", ".snapshot/s/mine/a"]
    assert [key for key in asked if grants.allows(Operation.READ, keys.object_path("bucket", key))] == asked[:3]
    assert machine.keys(grants=grants) == ["mine//a"]
    assert machine.keys(grants=grants_of((f"/bucket/{EMPTY}/mine", False))) == ["/mine/a"]


def test_the_content_of_a_private_directory_is_private():
    machine = WithBucket()
    machine.put("a/", 1)
    machine.do(c.SetPermission(SUPER, "/bucket/a", 0o700))
    assert machine.keys(by=BOB) == []
    with pytest.raises(FilesError, match="Permission denied"):
        find(machine, "a/", BOB)


def test_a_lease_name_conflict_condition_or_quota_prevents_displacing_a_file():
    machine = WithBucket()
    machine.fill(["a", "n" * 242, "taken"])
    machine.do(c.BeginUpload(SUPER, "/bucket/leased", NEW))
    machine.do(c.WriteFile(SUPER, f"/bucket/taken{OBJECT}", NEW, b""))
    assert machine.put("leased/b") is ErrorKind.BEING_WRITTEN
    assert machine.put("taken/b") is machine.put("n" * 242 + "/b") is ErrorKind.EXISTS
    assert machine.put("a/b", condition=c.Condition("*")) is ErrorKind.NO_KEY
    machine.do(c.SetQuota(SUPER, "/bucket", 8, None))
    assert machine.put("a/b/c") is ErrorKind.NAME_QUOTA and machine.put("a/b") == 1


@pytest.mark.parametrize("deletion", [c.Delete(SUPER, "/bucket/t/y/k"), c.DeleteObject(SUPER, "/bucket/t/y/k", c.Condition())])
def test_a_prefix_ends_with_its_keys_and_the_directories_of_other_protocols_stay(deletion):
    machine = WithBucket()
    machine.do(c.WriteFile(SUPER, "/bucket/t/y/k", NEW, b""))
    machine.do(deletion)
    assert machine.keys() == machine.keys(delimiter="/") == machine.keys(prefix="t/y/") == [] and find(machine, "t/y/") is None
    assert machine.node("t/y") is not None
    machine.put("t/z/")
    assert machine.keys(delimiter="/") == ["t/"]
    assert machine.do(c.DeleteBucket(SUPER, "/bucket/t/z")) is ErrorKind.NOT_EMPTY


def test_entries_of_the_level_before_are_applied_by_its_rules():
    machine = WithBucket()
    machine.stamps = machine.stamps._replace(level=c.FLAT_KEYS_LEVEL - 1)
    assert [machine.put(key) for key in ("a", "d/k", f"d{OBJECT}")] == [1, 1, 1]
    assert machine.put("a/b") is machine.put("d") is machine.put("a/") is ErrorKind.EXISTS
    assert machine.do(c.BeginMultipart(SUPER, "/bucket/d", (), "", "")) is ErrorKind.EXISTS
    machine.do(c.Delete(SUPER, "/bucket/d", True))
    machine.do(c.MakeDirectories(SUPER, "/bucket/empty"))
    machine.delete("empty/")
    assert files(machine).keys() == {"a", f"d{OBJECT}"} and machine.node("empty") is None


def test_a_deleted_key_does_not_return_as_the_marker_that_its_file_hid():
    machine = WithBucket()
    machine.put("a/")
    machine.do(c.WriteFile(SUPER, f"/bucket/a/{OBJECT}", NEW, b""))
    machine.delete("a/")
    assert machine.keys() == []
