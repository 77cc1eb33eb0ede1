"""Re-entrant locks, read-write locks and semaphores: how many hold at once, beside kazoo's and Curator's, and past failures."""

from __future__ import annotations

import asyncio
import threading
import uuid
from collections.abc import Callable

import pytest
from kazoo.exceptions import LockTimeout as KazooLockTimeout

from loggos.base.errors import ClientError
from loggos.client import Cluster, Held, LockError, LockLost, LockTimeout, NotHeld, QueueMixed, connect_async
from tests.client.in_loop import in_loop
from tests.client.providers import Servers
from tests.client.test_lock import end_session
from tests.client.test_node_names import join_as_curator
from tests.waiting import wait_for

Connect = Callable[..., Cluster]


# --- re-entrant -----------------------------------------------------------------------------------------------------------


def test_reentrant_lock_is_released_by_its_outermost_block(connect: Connect, path: str) -> None:
    one, two = connect(), connect()
    with one.rlock(path) as outer:
        with one.rlock(path) as inner:
            assert inner is outer
        outer.check()
        with pytest.raises(LockTimeout):
            two.lock(path).acquire(0)
    two.lock(path).acquire(60).release()


def test_reentrant_lock_counts_like_that_of_threading(connect: Connect, path: str) -> None:
    cluster = connect()
    lock = cluster.rlock(path)
    token = lock.acquire().token
    assert lock.acquire(0).token == token
    refused: list[Exception] = []

    def other_thread() -> None:
        for attempt in (lambda: lock.acquire(0), lock.release):
            try:
                attempt()
            except LockError as error:
                refused.append(error)

    thread = threading.Thread(target=other_thread)
    thread.start()
    thread.join(60)
    assert [type(error) for error in refused] == [LockTimeout, NotHeld]
    lock.release()
    assert len(lock.contenders()) == 1
    lock.release()
    assert lock.contenders() == []
    with pytest.raises(NotHeld, match="acquire it first"):
        lock.release()


def test_entering_again_what_was_lost_is_refused(connect: Connect, hosts: str, path: str) -> None:
    cluster = connect()
    with pytest.raises(LockLost), cluster.rlock(path) as held:
        end_session(cluster, hosts)
        wait_for(lambda: not held.held)
        with cluster.rlock(path):
            pytest.fail("another may be inside")


@in_loop
async def test_reentrant_lock_belongs_to_a_task(hosts: str, path: str) -> None:
    async with connect_async(hosts) as cluster:
        async with cluster.rlock(path) as outer:
            async with cluster.rlock(path) as inner:
                assert inner is outer
            other = asyncio.ensure_future(cluster.rlock(path, timeout=0).__aenter__())
            await asyncio.wait([other])
            assert isinstance(other.exception(), LockTimeout)
            outer.check()
        assert await cluster.lock(path).contenders() == []


# --- readers and writers ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("names", ["kazoo", "curator-write"])
def test_readers_share_and_writers_do_not(connect: Connect, path: str, names: str) -> None:
    one, two = connect(), connect()
    readers = [cluster.read_lock(path, names=names).acquire(60) for cluster in (one, two, one)]
    with pytest.raises(LockTimeout):
        two.write_lock(path, names=names).acquire(0)
    with pytest.raises(LockTimeout):
        two.lock(path, names=names).acquire(0)
    order: list[str] = []

    def write() -> None:
        with two.write_lock(path, names=names):
            order.append("writer")

    def read() -> None:
        with one.read_lock(path, names=names):
            order.append("reader")

    threads = []
    for work in (write, read):  # who reads after a writer came waits for it: writers are not put off for ever
        threads.append(threading.Thread(target=work))
        threads[-1].start()
        wait_for(lambda: len(one.lock(path).contenders()) == 3 + len(threads))
    for reader in readers:
        assert order == []
        reader.release()
    for thread in threads:
        thread.join(60)
    assert order == ["writer", "reader"]


def test_reading_excludes_every_lock_of_kazoo_that_could_write(connect: Connect, path: str) -> None:
    """kazoo's plain Lock ignores kazoo's ReadLock: two holders in silence. It does not ignore ours."""
    ours, theirs = connect(), connect().kazoo
    reader = ours.read_lock(path).acquire(60)
    for other in (theirs.Lock(path), theirs.WriteLock(path)):
        with pytest.raises(KazooLockTimeout):
            other.acquire(timeout=0.2)
    reader.release()
    for other in (theirs.Lock(path), theirs.WriteLock(path)):
        assert other.acquire(timeout=60)
        with pytest.raises(LockTimeout):
            ours.read_lock(path).acquire(0)
        other.release()
    assert theirs.ReadLock(path).acquire(timeout=60)
    ours.read_lock(path).acquire(60)


def test_readers_beside_curators(connect: Connect, path: str) -> None:
    ours, curator = connect(), connect()
    join_as_curator(curator, path, "__READ__")
    reader = ours.read_lock(path, names="curator-write").acquire(60)
    with pytest.raises(LockTimeout):
        ours.write_lock(path, names="curator-write").acquire(0)
    behind = join_as_curator(curator, path, "__WRIT__")
    assert behind.rpartition("__WRIT__")[2] > reader.path.rpartition("__READ__")[2]  # so Curator waits for our reader
    with pytest.raises(LockTimeout):
        ours.read_lock(path, names="curator-write").acquire(0)
    with pytest.raises(QueueMixed, match="curator-write"):
        ours.read_lock(path).acquire(60)
    with pytest.raises(ClientError, match="is not supported here: use one of 'kazoo', 'curator-write'"):
        ours.read_lock(path, names="curator")


# --- semaphores ------------------------------------------------------------------------------------------------------------


def test_semaphore_limits_its_holders_and_wakes_waiters(connect: Connect, path: str) -> None:
    clusters = [connect(identifier=f"client {number}") for number in range(3)]
    inside, most = 0, 0
    counting = threading.Lock()

    def work(cluster: Cluster) -> None:
        nonlocal inside, most
        for _ in range(5):
            with cluster.semaphore(path, leases=2) as held:
                with counting:
                    inside += 1
                    most = max(most, inside)
                held.check()
                with counting:
                    inside -= 1

    threads = [threading.Thread(target=work, args=(clusters[number % 3],)) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert inside == 0 and most <= 2
    assert clusters[0].semaphore(path, leases=2).holders() == []


@pytest.mark.parametrize("names", ["kazoo", "curator"])
def test_semaphore_times_out_names_holders_and_leaves_nothing(connect: Connect, path: str, names: str) -> None:
    one, two = connect(identifier="the-holder"), connect()
    held = [one.semaphore(path, leases=2, names=names).acquire(60) for _ in range(2)]
    limit = two.semaphore(path, leases=2, names=names)
    assert [holder.identifier for holder in limit.holders()] == ["the-holder"] * 2
    waiting = threading.Thread(target=lambda: limit.acquire(60).release())
    for _ in range(2):  # in the folder, then behind one who waits there
        with pytest.raises(LockTimeout, match=r"no lease of the semaphore.* within 0\.1 s: .*the-holder"):
            limit.acquire(0.1)
        if not waiting.is_alive():
            waiting.start()
            wait_for(lambda: len(limit.holders()) == 3)
    held.pop().release()
    waiting.join(60)
    assert not waiting.is_alive()
    wait_for(lambda: len(limit.holders()) == 1)
    with pytest.raises(ClientError, match="invalid number of leases"):
        one.semaphore(path, leases=0)


def test_semaphore_beside_kazoos(connect: Connect, path: str) -> None:
    ours, theirs = connect(), connect().kazoo.Semaphore(path, max_leases=2)
    first: Held = ours.semaphore(path, leases=2).acquire(60)
    assert theirs.acquire(timeout=60)
    with pytest.raises(LockTimeout):
        ours.semaphore(path, leases=2).acquire(0)
    second = connect().kazoo.Semaphore(path, max_leases=2)
    with pytest.raises(KazooLockTimeout):
        second.acquire(timeout=0.2)
    first.release()
    assert second.acquire(timeout=60)
    theirs.release()
    ours.semaphore(path, leases=2).acquire(60)


def test_semaphore_beside_curators(connect: Connect, path: str) -> None:
    ours, curator = connect(), connect()
    curator.kazoo.ensure_path(f"{path}/leases")
    lease = curator.kazoo.create(f"{path}/leases/_c_{uuid.uuid4()}-lease-", b"", ephemeral=True, sequence=True)
    with pytest.raises(LockTimeout):
        ours.semaphore(path, leases=1, names="curator").acquire(0)
    curator.kazoo.delete(lease)
    ours.semaphore(path, leases=1, names="curator").acquire(60)


def test_lease_of_an_ended_session_is_lost_and_free(connect: Connect, zookeeper_servers: Servers, hosts: str, path: str) -> None:
    one, two = connect(), connect()
    held = one.semaphore(path, leases=1).acquire(60)
    taken: list[Held] = []
    waiting = threading.Thread(target=lambda: taken.append(two.semaphore(path, leases=1).acquire(60)))
    waiting.start()
    wait_for(lambda: len(two.semaphore(path, leases=1).holders()) == 2)
    zookeeper_servers.crash(int(hosts.split(",")[0].rsplit(":", 1)[1]))
    wait_for(lambda: one.connected and two.connected, deadline_s=40)
    end_session(one, hosts.split(",")[-1])  # the first is not back yet
    waiting.join(60)
    assert taken and taken[0].token > held.token
    wait_for(lambda: not held.held)


@in_loop
async def test_cancelled_tasks_leave_no_lease(hosts: str, path: str) -> None:
    async with connect_async(hosts) as cluster:
        limit = cluster.semaphore(path, leases=2)
        inside = 0

        async def work(number: int) -> None:
            nonlocal inside
            async with limit:
                inside += 1
                assert inside <= 2
                await asyncio.sleep(0.005)
                inside -= 1

        tasks = [asyncio.ensure_future(work(number)) for number in range(12)]
        await asyncio.sleep(0)
        for task in tasks[::3]:
            task.cancel()
        await asyncio.wait(tasks)
        assert sum(task.cancelled() for task in tasks) == 4 and not any(
            task.exception() for task in tasks if not task.cancelled()
        )
        async with limit, limit:
            assert len(await limit.holders()) == 2
