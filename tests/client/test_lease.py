"""Leases: one holder at a time, for its whole time, by the cluster's clock."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

from loggos.base.errors import ClientError
from loggos.client import Cluster, connect_async
from tests.client.in_loop import in_loop
from tests.client.proxy import CREATE, SET, Proxy
from tests.waiting import wait_for

Connect = Callable[..., Cluster]


def test_one_holder_until_its_time_is_over(connect: Connect, path: str) -> None:
    one, two = connect(), connect()
    ours, theirs = one.lease(path, 3600, identifier="one"), two.lease(path, 0.3, identifier="two")
    assert ours.take() and ours.take() and not theirs.take()
    theirs.give_back()  # it is not theirs
    assert not theirs.take()
    one.close()  # nor does it end with the session
    assert not theirs.take()
    connect().lease(path, 3600, identifier="one").give_back()
    assert theirs.take()
    again = connect().lease(path, 3600, identifier="one")
    wait_for(again.take)
    assert not theirs.take()


def test_exactly_one_of_many_contenders_gets_the_lease(connect: Connect, path: str) -> None:
    clusters = [connect() for _ in range(3)]
    got: list[bool] = []

    def attempt(number: int) -> None:
        got.append(clusters[number % 3].lease(path, 3600, identifier=str(number)).take())

    threads = [threading.Thread(target=attempt, args=(number,)) for number in range(12)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert sorted(got) == [False] * 11 + [True]


def test_lost_replies_and_bad_paths(connect: Connect, proxy: Proxy, path: str) -> None:
    cluster = connect(proxy.hosts)
    cluster.kazoo.ensure_path(path)
    lease = cluster.lease(f"{path}/a", 3600)
    proxy.lose_reply_to(CREATE)
    assert lease.take()
    proxy.lose_reply_to(SET)
    assert lease.take() and proxy.lost == 2
    with pytest.raises(ClientError, match="not a lease"):
        cluster.lease(path, 1).take()
    with pytest.raises(ClientError, match="above 0"):
        cluster.lease(path, 0)


@in_loop
async def test_in_a_loop(hosts: str, path: str) -> None:
    async with connect_async(hosts) as cluster:
        ours, theirs = cluster.lease(path, 3600), cluster.lease(path, 3600, identifier="another machine")
        assert await ours.take() and not await theirs.take()
        await ours.give_back()
        assert await theirs.take()
