"""Queues: nothing is lost, nothing is worked on by two, and what a dead consumer had taken comes back."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from kazoo.exceptions import NoNodeError

from loggos.base.errors import ClientError
from loggos.client import Cluster, LockLost, NotHeld, QueueEmpty, WriteRefused, connect_async
from tests.client.in_loop import in_loop
from tests.client.providers import Servers
from tests.client.proxy import MULTI, Proxy
from tests.client.test_lock import end_session
from tests.waiting import async_wait_for

Connect = Callable[..., Cluster]


@dataclass
class Mail:
    to: str
    copies: int = 1


def test_in_order_within_a_priority(connect: Connect, path: str) -> None:
    one, two = connect().queue(path), connect().queue(path)
    one.put("first")
    one.put_all([{"second": 2}, "third"])
    two.put("urgent", priority=1)
    assert one.qsize() == 4
    seen = []
    for item in two:
        with item:
            seen.append((item.value, item.attempt))
        if len(seen) == 4:
            break
    assert seen == [("urgent", 1), ("first", 1), ({"second": 2}, 1), ("third", 1)]
    assert one.qsize() == 0
    with pytest.raises(queue.Empty):
        one.get(timeout=0)
    with pytest.raises(ClientError, match="use 0"):
        one.put("", priority=1000)


def test_order_holds_when_a_container_goes(connect: Connect, path: str) -> None:
    """The server removes it when nobody has been on an entry for a while."""
    cluster = connect()
    queue = cluster.queue(path)
    queue.put_all([1, 2, 3])
    seen = []
    for _ in range(3):
        with queue.get(timeout=60) as item:
            seen.append(item.value)
        try:
            cluster.kazoo.delete(f"{path}/taken")
        except NoNodeError:
            pass  # the server was faster
    assert seen == [1, 2, 3]


def test_values_of_a_type_and_what_does_not_fit_it(connect: Connect, path: str) -> None:
    cluster = connect()
    cluster.queue(path).put({"to": 5})
    mails = cluster.queue(path, Mail)
    mails.put(Mail("a"))
    with mails.get(5) as item:
        assert item.value == Mail("a")
    assert mails.qsize() == 1
    raw = cluster.queue(path, bytes)
    assert raw.get(5).value == b'{"to":5}'
    with pytest.raises(ClientError, match="cannot serialize the value as JSON"):
        cluster.queue(path).put(object())


def test_oversized_values_are_rejected_before_they_are_sent(connect: Connect, proxy: Proxy, path: str) -> None:
    """Servers end the connection that sends it, and again whenever it is repeated."""
    cluster = connect(proxy.hosts)
    queue = cluster.queue(path, str)
    with pytest.raises(ClientError, match="znode limit of 1,000,000"):
        queue.put("x" * 1_100_000)
    with pytest.raises(ClientError, match=f"nothing was added to the queue at {path}.*put fewer values at once"):
        queue.put_all(["x" * 100_000] * 11)
    with pytest.raises(ClientError, match="znode limit of 1,000,000"):
        cluster.members(f"{path}/members").join("x" * 1_100_000)
    queue.put_all(["x" * 100_000] * 10)
    assert queue.qsize() == 10 and proxy.connections == 1


def test_failed_work_goes_back_and_counts(connect: Connect, path: str) -> None:
    cluster = connect()
    jobs = cluster.queue(path)
    jobs.put("job")
    with pytest.raises(KeyError), jobs.get(5):
        raise KeyError
    item = jobs.get(5)
    assert item.attempt == 2
    with pytest.raises(QueueEmpty):
        cluster.queue(path).get(0.1)
    item.release()
    with jobs.get(5) as item:
        assert item.attempt == 3
        item.done()
    with pytest.raises(NotHeld):
        item.done()
    assert jobs.qsize() == 0


def test_entry_of_a_dead_consumer_comes_back_and_its_writes_are_refused(connect: Connect, hosts: str, path: str) -> None:
    one, two = connect(), connect()
    one.queue(path).put("job")
    stale = one.queue(path).get(5)
    taken = []
    waiting = threading.Thread(target=lambda: taken.append(two.queue(path).get(60)))
    waiting.start()
    end_session(one, hosts)
    waiting.join(60)
    assert taken[0].attempt == 2 and taken[0].token > stale.token
    for attempt in (stale.done, stale.finish().commit, lambda: stale.create(f"{path}/a")):
        with pytest.raises(LockLost):
            attempt()
    taken[0].check()
    taken[0].done()


def test_result_and_end_of_an_entry_are_one(connect: Connect, path: str) -> None:
    cluster = connect()
    jobs = cluster.queue(path)
    jobs.put("job")
    with jobs.get(5) as item:
        with pytest.raises(WriteRefused, match="nothing was written") as refused, item.finish() as together:
            together.set(f"{path}/nowhere", b"")
        assert refused.value.position == 0 and jobs.qsize() == 1
        with item.finish() as together:
            together.create(f"{path}/result", b"done")
        assert jobs.qsize() == 0
    assert cluster.kazoo.get(f"{path}/result")[0] == b"done"


def test_queue_that_is_emptied_meanwhile(connect: Connect, path: str) -> None:
    cluster = connect()
    jobs = cluster.queue(path)
    jobs.put_all(["first", "second"])
    with jobs.get(5):
        cluster.kazoo.delete(f"{path}/entries", recursive=True)
    assert jobs.qsize() == 0


def test_lost_replies_put_once_take_once_and_end_once(connect: Connect, proxy: Proxy, path: str) -> None:
    jobs = connect(proxy.hosts).queue(path)
    jobs.put("before, so that the folders are there")
    jobs.get(5).done()
    proxy.lose_reply_to(MULTI)
    jobs.put("job")
    assert proxy.lost == 1 and jobs.qsize() == 1
    proxy.lose_request(MULTI)
    jobs.put("job")
    assert proxy.lost == 2 and jobs.qsize() == 2
    proxy.lose_reply_to(MULTI)
    item = jobs.get(20)
    assert proxy.lost == 3 and item.attempt == 1
    proxy.lose_reply_to(MULTI)
    item.done()
    assert proxy.lost == 4 and jobs.qsize() == 1
    proxy.lose_request(MULTI)
    jobs.get(20).done()
    assert proxy.lost == 5 and jobs.qsize() == 0


def test_many_consumers_and_a_killed_server(connect: Connect, zookeeper_servers: Servers, hosts: str, path: str) -> None:
    clusters = [connect() for _ in range(3)]
    worked: list[int] = []

    def consume(cluster: Cluster) -> None:
        for item in cluster.queue(path, int):
            try:
                with item:
                    if item.value < 0:
                        return
            except LockLost:
                continue  # another has it
            worked.append(item.value)

    consumers = [threading.Thread(target=consume, args=(clusters[number % 3],)) for number in range(6)]
    for consumer in consumers:
        consumer.start()
    jobs = clusters[0].queue(path, int)
    for number in range(60):
        jobs.put(number)
        if number == 20:
            zookeeper_servers.crash(int(hosts.split(",")[0].rsplit(":", 1)[1]))
    jobs.put_all([-1] * 6, priority=999)
    for consumer in consumers:
        consumer.join(60)
    while jobs.qsize():  # what came back when nobody was there any more
        with jobs.get(60) as item:
            worked += [item.value] if item.value >= 0 else []
    assert sorted(worked) == list(range(60)), Counter(worked).most_common(3)


@in_loop
async def test_cancelled_consumers_and_producers(hosts: str, path: str) -> None:
    async with connect_async(hosts) as one, connect_async(hosts) as two:
        jobs, others = one.queue(path, int), two.queue(path, int)
        worked: list[int] = []

        async def consume() -> None:
            async for item in jobs:
                async with item:
                    await asyncio.sleep(0.001)
                    worked.append(item.value)

        consumers = [asyncio.ensure_future(consume()) for _ in range(8)]
        for number in range(40):
            await others.put(number)
            if number in (10, 20, 30):
                consumers[number // 10].cancel()
        await async_wait_for(lambda: _is_empty(others))
        for consumer in consumers:
            consumer.cancel()
        await asyncio.wait(consumers)
        assert set(worked) == set(range(40)) and len(worked) <= 43
        await others.put(40)
        async with others.get(10) as item:
            assert item.value == 40


async def _is_empty(jobs: object) -> bool:
    return await jobs.qsize() == 0  # type: ignore[attr-defined, no-any-return]
