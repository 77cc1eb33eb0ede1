"""Programs with either name of a timeout, as people write and type-check them: mypy reads this file together with the source."""

from __future__ import annotations

import asyncio

import pytest

import loggos
from loggos.base.errors import ClientError


def test_by_the_names_of_seconds(hosts: str, path: str) -> None:
    with loggos.connect(hosts, timeout_s=20.0, connect_timeout_s=60.0, operation_timeout_s=60.0) as cluster:
        held: loggos.Held = cluster.lock(path, timeout_s=60.0).acquire(timeout_s=60.0)
        number: int = cluster.counter(f"{path}/counter").add(2, timeout_s=60.0)
        assert held and number == 2
        lock = loggos.DistributedLock(hosts, path, timeout_s=20.0)
        assert lock.acquire(timeout_s=0.01) is False
        lock.close()


def test_by_those_of_threading(hosts: str, path: str) -> None:
    with loggos.connect(hosts, timeout=20, connect_timeout=60, operation_timeout=60) as cluster:
        with cluster.lock(path, timeout=60), pytest.raises(loggos.LockTimeout):
            cluster.lock(path).acquire(timeout=0.01)
        queue = cluster.queue(f"{path}/queue", int)
        queue.put(3)
        entry: loggos.Item[int] = queue.get(timeout=60)
        entry.done()


def test_timeout_and_timeout_s_both_reject_an_invalid_duration(hosts: str, path: str) -> None:
    with loggos.connect(hosts) as cluster:
        with pytest.raises(ClientError):
            cluster.lock(path, timeout="soon")  # type: ignore[call-overload]
        with pytest.raises(ClientError):
            cluster.lock(path, timeout_s="soon")  # type: ignore[call-overload]


def test_in_a_loop(hosts: str, path: str) -> None:
    async def main() -> None:
        async with loggos.connect_async(hosts, timeout_s=20.0) as cluster, cluster.lock(path).acquire(timeout_s=60) as held:
            token: int = held.token
            assert token
            other: loggos.AsyncHeld = await cluster.lock(f"{path}/other", timeout=60).acquire()
            await other.release()

    asyncio.run(main())
