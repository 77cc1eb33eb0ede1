"""Our locks and semaphores beside Curator's own, on one path: never more holders than both sides allow."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from loggos.client import Cluster, LockTimeout
from tests.client.providers import Servers
from tests.interop import maven
from tests.skip_ledger import has_java_compiler

PROGRAM = Path(__file__).parents[1] / "interop" / "java" / "Beside.java"
CURATOR = ("org.apache.curator:curator-recipes:5.9.0", "org.slf4j:slf4j-simple:1.7.36")
SOON_MS, LATER_MS = 300, 30_000
Connect = Callable[..., Cluster]


class Curator:
    """A process with Curator's locks."""

    def __init__(self, libraries: str, hosts: str) -> None:
        command = ["java", "-Xmx128m", "-XX:TieredStopAtLevel=1", "-cp", libraries, str(PROGRAM), hosts]
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, bufsize=1
        )
        assert self._answer() == "connected"

    def take(self, name: str, kind: str, path: str, milliseconds: int = LATER_MS) -> bool:
        return self._request(f"take {name} {kind} {path} {milliseconds}") == "held"

    def release(self, name: str) -> None:
        assert self._request(f"release {name}") == "released"

    def end(self) -> None:
        self._process.kill()
        self._process.communicate()

    def _request(self, order: str) -> str:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{order}\n")
        return self._answer()

    def _answer(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().strip()


@pytest.fixture(scope="module")
def curator(zookeeper_servers: Servers) -> Iterator[Curator]:
    """One process for all tests, each of which has a path of its own."""
    if not has_java_compiler():
        pytest.skip("no java compiler, so no program on curator's API")
    libraries = maven.class_path(CURATOR)
    if libraries is None:
        pytest.skip("curator could not be fetched")
    running = Curator(libraries, zookeeper_servers.hosts)
    yield running
    running.end()


def test_mutexes_exclude_each_other(connect: Connect, curator: Curator, path: str) -> None:
    ours = connect().lock(path, names="curator")
    held = ours.acquire(timeout=60)
    assert not curator.take("mutex", "mutex", path, SOON_MS)
    held.release()
    assert curator.take("mutex", "mutex", path)
    with pytest.raises(LockTimeout):
        ours.acquire(timeout=0.2)
    curator.release("mutex")
    ours.acquire(timeout=60).release()


def test_readers_share_and_writers_exclude_all(connect: Connect, curator: Curator, path: str) -> None:
    cluster = connect()
    reading, writing = cluster.read_lock(path, names="curator-write"), cluster.write_lock(path, names="curator-write")
    ours = reading.acquire(timeout=60)
    assert curator.take("reader", "read", path)
    assert not curator.take("writer", "write", path, SOON_MS)
    with pytest.raises(LockTimeout):
        writing.acquire(timeout=0.2)
    ours.release()
    assert not curator.take("writer", "write", path, SOON_MS)
    curator.release("reader")
    assert curator.take("writer", "write", path)
    for lock in (reading, writing):
        with pytest.raises(LockTimeout):
            lock.acquire(timeout=0.2)
    curator.release("writer")
    ours = writing.acquire(timeout=60)
    assert not curator.take("reader", "read", path, SOON_MS)
    ours.release()
    assert curator.take("reader", "read", path)


def test_semaphores_count_together(connect: Connect, curator: Curator, path: str) -> None:
    semaphore = connect().semaphore(path, leases=2, names="curator")
    assert curator.take("first", "semaphore", path)
    ours = semaphore.acquire(timeout=60)
    assert not curator.take("second", "semaphore", path, SOON_MS)
    with pytest.raises(LockTimeout):
        semaphore.acquire(timeout=0.2)
    ours.release()
    assert curator.take("second", "semaphore", path)
    with pytest.raises(LockTimeout):
        semaphore.acquire(timeout=0.2)
    curator.release("first")
    semaphore.acquire(timeout=60)
