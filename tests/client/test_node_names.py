"""Locks beside those of other clients on one path: two holders at once must not be possible, at least not in silence."""

from __future__ import annotations

import uuid
from collections.abc import Callable

import pytest
from kazoo.exceptions import LockTimeout as KazooLockTimeout

from loggos.client import Cluster, Held, LockLost, LockTimeout, QueueMixed
from loggos.client.locking.node_names import EXCLUSIVE_NAMINGS, in_order, parse_node_name, predecessor
from tests.waiting import wait_for

Connect = Callable[..., Cluster]
CURATOR_MARKS = {"curator": "lock-", "curator-write": "__WRIT__", "curator-latch": "latch-"}


def join_as_curator(cluster: Cluster, path: str, mark: str) -> str:
    """Stand in a queue as Curator 5.9 does: a protected ephemeral sequential node, data that is the client's address."""
    cluster.kazoo.ensure_path(path)
    made: str = cluster.kazoo.create(f"{path}/_c_{uuid.uuid4()}-{mark}", b"10.0.0.7", ephemeral=True, sequence=True)
    return made


def test_every_make_is_recognised() -> None:
    guid, dashed = uuid.uuid4().hex, uuid.uuid4()
    makes = {
        f"{guid}__lock__0000000007": "kazoo's Lock",
        f"{guid}__rlock__0000000007": "kazoo's ReadLock",
        f"_c_{dashed}-lock-0000000007": "InterProcessMutex",
        f"_c_{dashed}-__WRIT__0000000007": "write lock of Curator",
        f"_c_{dashed}-__READ__0000000007": "read lock of Curator",
        f"_c_{dashed}-latch-0000000007": "LeaderLatch",
        f"_c_{guid}-lock-0000000007": "Go's Lock",
        "x-72057594037927936-0000000007": "ZooKeeper's recipes",
        f"lock-{guid}-0000000007": "aiozk's Lock",
        f"read-{guid}-0000000007": "reader lock of aiozk",
    }
    for name, make in makes.items():
        found = parse_node_name(name)
        assert found is not None and make in found[0].description and found[1] == 7
    assert parse_node_name("report") is None and parse_node_name(guid) is None and parse_node_name("task-0000000007") is None


def test_order_across_makes_and_across_the_wrap() -> None:
    names = ["b__lock__0000000009", "c__rlock__0000000008", "a__lock__0000000010", "report"]
    assert in_order(names) == [names[1], names[0], names[2]]
    assert predecessor(names, names[2]) == names[0] and predecessor(names, names[0]) == names[1]
    assert predecessor([*names, "d__rlock__0000000011"], "d__rlock__0000000011") == names[2]
    assert predecessor(names, names[1]) is None
    assert predecessor(["a__lock__2147483647", "b__lock__-2147483648"], "b__lock__-2147483648") == "a__lock__2147483647"


def test_excludes_kazoos_read_and_write_locks(connect: Connect, path: str) -> None:
    cluster = connect()
    reader, writer = cluster.kazoo.ReadLock(path), cluster.kazoo.WriteLock(path)
    for theirs in (reader, writer):
        assert theirs.acquire(timeout=60)
        with pytest.raises(LockTimeout):
            cluster.lock(path).acquire(timeout=0)
        theirs.release()
        with cluster.lock(path), pytest.raises(KazooLockTimeout):
            theirs.acquire(timeout=0.2)
        assert theirs.acquire(timeout=60)
        theirs.release()


@pytest.mark.parametrize("names", CURATOR_MARKS)
def test_lock_with_curators_names_takes_turns_with_curator(connect: Connect, path: str, names: str) -> None:
    one, curator = connect(), connect()
    first = join_as_curator(curator, path, CURATOR_MARKS[names])
    with pytest.raises(LockTimeout, match=r"10\.0\.0\.7"):
        one.lock(path, names=names).acquire(timeout=0)
    curator.kazoo.delete(first)
    with one.lock(path, names=names) as held:
        behind = join_as_curator(curator, path, CURATOR_MARKS[names])
        # Curator takes the lock when its node is first by what follows the mark, among all that have it
        mark = CURATOR_MARKS[names]
        order = sorted((name.rpartition(mark)[2], name) for name in curator.kazoo.get_children(path) if mark in name)
        assert [f"{path}/{name}" for _, name in order] == [held.path, behind]
        held.check()


@pytest.mark.parametrize("mark", CURATOR_MARKS.values())
def test_acquire_fails_if_the_queue_has_incompatible_curator_znodes(connect: Connect, path: str, mark: str) -> None:
    one, curator = connect(), connect()
    theirs = join_as_curator(curator, path, mark)
    advice = next(names for names, known in CURATOR_MARKS.items() if known == mark)
    with pytest.raises(QueueMixed, match=rf"Curator.*names='{advice}'") as refused:
        one.lock(path).acquire()
    assert f"0x{curator.session_id:x}" in str(refused.value) and "10.0.0.7" in str(refused.value)
    assert one.kazoo.get_children(path) == [theirs.rpartition("/")[2]]


def test_a_held_lock_is_lost_when_an_incompatible_curator_contender_joins(connect: Connect, path: str) -> None:
    one, curator = connect(), connect()
    held = one.lock(path).acquire()
    join_as_curator(curator, path, "lock-")
    wait_for(lambda: not held.held)
    with pytest.raises(LockLost, match=r"Curator.*names='curator'"):
        held.check()


def test_unknown_contender_is_refused_and_named_other_nodes_are_not(connect: Connect, path: str) -> None:
    one, two = connect(), connect()
    one.kazoo.create(f"{path}/order-", b"", sequence=True, makepath=True)
    one.kazoo.create(f"{path}/report", b"", ephemeral=True)
    with one.lock(path):  # numbered but lasting, ephemeral but not numbered: nobody's places
        pass
    two.kazoo.create(f"{path}/mutex-", b"someone", ephemeral=True, sequence=True)
    with pytest.raises(QueueMixed, match=r"mutex-\d{10}.*someone.*path of its own"):
        one.lock(path).acquire(timeout=60)


def test_semaphore_on_the_same_path_is_refused(connect: Connect, path: str) -> None:
    one, two = connect(), connect()
    semaphore = two.kazoo.Semaphore(path, "someone", max_leases=2)
    semaphore.acquire()
    with pytest.raises(QueueMixed, match=r"someone.*kazoo's Semaphore.*path of its own"):
        one.lock(path).acquire(timeout=60)
    two.kazoo.create(f"{path}-2/locks/_c_x-lock-", b"", sequence=True, ephemeral=True, makepath=True)
    two.kazoo.create(f"{path}-2/leases/_c_x-lease-", b"", sequence=True, ephemeral=True, makepath=True)
    with pytest.raises(QueueMixed, match=r"Curator's InterProcessSemaphoreV2.*path of its own"):
        one.lock(f"{path}-2").acquire(timeout=60)


@pytest.mark.parametrize("make", ["semaphore", "unknown"])
def test_a_held_lock_is_lost_when_an_unknown_recipe_uses_its_path(connect: Connect, path: str, make: str) -> None:
    one, two = connect(), connect()
    held = one.lock(path).acquire()
    if make == "semaphore":
        assert two.kazoo.Semaphore(path, max_leases=2).acquire()
    else:
        two.kazoo.create(f"{path}/mutex-", b"", ephemeral=True, sequence=True)
    wait_for(lambda: not held.held)
    with pytest.raises(LockLost, match="path of its own"):
        held.check()


def test_counter_on_the_same_path_is_no_contender(connect: Connect, path: str) -> None:
    cluster = connect()
    cluster.counter(path).add()
    with cluster.lock(path) as held:
        held.check()


def test_all_our_namings_exclude_their_own_kind(connect: Connect, path: str) -> None:
    cluster = connect()
    for names in EXCLUSIVE_NAMINGS:
        held: Held = cluster.lock(path, names=names).acquire(timeout=60)
        with pytest.raises(LockTimeout):
            cluster.lock(path, names=names).acquire(timeout=0)
        held.release()
