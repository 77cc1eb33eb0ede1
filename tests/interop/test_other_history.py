"""Living clients whose cluster is wiped, or put in the place of another server: they come back by themselves, with new
sessions."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from kazoo.client import KazooClient, KazooState

from tests.interop import zookeeper
from tests.interop.cluster import ProcessCluster
from tests.interop.frames import Closed, RawSession
from tests.skip_ledger import has_java_compiler
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop]

PROGRAM = Path(__file__).with_name("java") / "Outlive.java"
WRITES = 200  # more than the cluster knows of when its clients come back


def wipe(cluster: ProcessCluster) -> None:
    """All nodes lose their directories and start over, at the same addresses."""
    for node in cluster.nodes.values():
        node.kill()
        shutil.rmtree(node.data)
    for node in cluster.nodes.values():
        node.start()
    cluster.wait_serving()


@contextmanager
def kazoo(hosts: str) -> Iterator[tuple[KazooClient, list[str]]]:
    client = KazooClient(hosts, timeout=30, connection_retry={"max_tries": -1, "max_delay": 0.5})
    states: list[str] = []
    client.add_listener(states.append)
    client.start(30)
    try:
        yield client, states
    finally:
        client.stop()
        client.close()


def write_much(client: KazooClient) -> None:
    client.ensure_path("/before")
    for reply in [client.set_async("/before", b"%d" % number) for number in range(WRITES)]:
        reply.get(30)


@pytest.mark.parametrize("nodes", [1, 3])
def test_kazoo_comes_back_to_a_cluster_that_was_wiped(tmp_path: Path, nodes: int) -> None:
    with ProcessCluster.running(tmp_path, nodes) as cluster, kazoo(cluster.hosts) as (client, states):
        write_much(client)
        client.create("/mine", ephemeral=True)
        seen, old = client.last_zxid, client.client_id
        wipe(cluster)
        wait_for(lambda: KazooState.LOST in states and client.connected, "kazoo has lost its session and is connected")
        assert not client.exists("/before") and client.create("/mine", ephemeral=True) == "/mine"
        assert client.client_id != old and client.last_zxid < seen
        lines = "".join((node.data / "node.log").read_text() for node in cluster.nodes.values())
        assert "client of another history: client=127.0.0.1:" in lines and f"{seen:#x}" in lines


def test_the_session_of_a_restored_cluster_ends_with_what_it_owns(tmp_path: Path) -> None:
    """The copy knows the session, and not what its client has seen since."""
    with ProcessCluster.running(tmp_path, 1) as cluster, kazoo(cluster.hosts) as (client, states):
        node = cluster[1]
        client.create("/lock", ephemeral=True)
        node.stop()
        shutil.copytree(node.data, tmp_path / "copy")
        cluster.restart(1)
        wait_for(lambda: client.connected, "kazoo is back")
        write_much(client)
        assert KazooState.LOST not in states
        node.stop()
        shutil.rmtree(node.data)
        shutil.move(tmp_path / "copy", node.data)
        cluster.restart(1)
        wait_for(lambda: KazooState.LOST in states and client.connected, "kazoo has lost its session and is connected")
        assert client.create("/lock", ephemeral=True) == "/lock", "the lock of the old session is gone with it"


def test_javas_client_is_informed_that_its_session_is_over(tmp_path: Path) -> None:
    if (why := zookeeper.missing()) is not None:
        pytest.skip(why)
    if not has_java_compiler():
        pytest.skip("no java compiler, so no program on zookeeper's API")
    with ProcessCluster.running(tmp_path, 1) as cluster, (tmp_path / "printed").open("wb") as printed:
        command = [*zookeeper.JAVA, "-cp", zookeeper.class_path(), str(PROGRAM), cluster.hosts]
        with subprocess.Popen(command, stdout=printed, stderr=subprocess.STDOUT) as process:
            try:
                wait_for(lambda: b"life 1 /outlive-0000000000" in (tmp_path / "printed").read_bytes(), "it begins")
                wipe(cluster)
                assert process.wait(60) == 0, (tmp_path / "printed").read_text()
            finally:
                process.kill()
    lines = (tmp_path / "printed").read_text().splitlines()
    assert "Expired" in lines and "life 2 /outlive-0000000000" in lines, lines


def test_clients_of_an_apache_zookeeper_come_to_loggos_in_its_place(tmp_path: Path) -> None:
    """Its zxids have an epoch in the upper half: they are far ahead of all that a cluster will ever count."""
    with ProcessCluster.running(tmp_path, 1) as cluster:
        refused = RawSession(cluster[1].endpoint, session=0x100_0000_0001, password=b"p" * 16, zxid=7 << 32 | 5)
        assert (refused.timeout_ms, refused.session, refused.password) == (0, 0, bytes(16))
        with pytest.raises(Closed):
            refused.frame()
        assert RawSession(cluster[1].endpoint, zxid=7 << 32 | 5).session
