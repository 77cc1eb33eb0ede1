"""The last release beside this one for long, and on data of this one."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from kazoo.client import KazooClient

from loggos.node.feature_levels import NEWEST_LEVEL
from tests.chaos.agreement import wait_agreed, wait_voters
from tests.chaos.load import client
from tests.chaos.releases import levels, released, run
from tests.chaos.test_released import look, start_released
from tests.interop.cluster import ProcessCluster
from tests.skip_ledger import RELEASED, RELEASES, has_released_commit
from tests.waiting import wait_for

RELEASED_LEVEL = RELEASES[RELEASED]
pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not has_released_commit(), reason="the last release is not in this checkout's history"),
]
OLD = 3


def work(zookeeper: KazooClient) -> None:
    """What the releases have different rules for, and more than the log keeps in memory."""
    zookeeper.create("/parent")
    refused = 0
    for part in range(6):  # the listing of their names would take 1.2 MB, and the last release has room for 1 MiB
        transaction = zookeeper.transaction()
        for number in range(1000):
            transaction.create(f"/parent/{part}-{number:0200}")
        refused += not all(isinstance(result, str) for result in transaction.commit())
    assert refused == 1, "by the old rules, at every node alike"
    zookeeper.create("/large")
    for number in range(100):
        zookeeper.set("/large", b"%d" % number * 50_000)


def come_back_empty(cluster: ProcessCluster, number: int) -> None:
    node = cluster[number]
    if node.runs:
        node.kill()
    shutil.rmtree(node.data)
    node.start()
    cluster.wait_serving(number)
    wait_voters(cluster)


@pytest.mark.full
@pytest.mark.timeout(600)
def test_it_agrees_with_the_others_and_snapshots_go_both_ways(tmp_path: Path) -> None:
    source = released(tmp_path / "released", RELEASED)
    cluster = ProcessCluster(tmp_path / "cluster")
    try:
        start_released(cluster, source, *cluster.nodes)
        run(cluster, 1, None, [])
        run(cluster, 2, None, [])
        zookeeper = client(cluster.hosts)
        work(zookeeper)
        zookeeper.stop()
        zookeeper.close()
        while cluster.leader() == OLD:
            run(cluster, OLD, source, [])
        come_back_empty(cluster, OLD)
        before = look(cluster[1])
        assert look(cluster[OLD]) == before
        cluster[1].kill()
        while cluster.leader() != OLD:
            cluster[2].kill()
            cluster[2].start()
            cluster.wait_serving(2, OLD)
        come_back_empty(cluster, 1)
        assert look(cluster[1]) == before and levels(cluster) == {RELEASED_LEVEL}
        wait_agreed(cluster)
    finally:
        for node in cluster.nodes.values():
            node.end()


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_the_last_release_refuses_data_of_this_one_and_spoils_nothing(tmp_path: Path, has_snapshot: bool) -> None:
    source = released(tmp_path / "released", RELEASED)
    with ProcessCluster.running(tmp_path / "cluster", nodes=1) as cluster:
        node = cluster[1]
        zookeeper = client(node.address)
        zookeeper.create("/key", b"v")
        for number in range(80 if has_snapshot else 0):
            zookeeper.set("/key", b"%d" % number * 450_000)
        if has_snapshot:
            wait_for(lambda: any((node.data / "snapshots").glob("*.snap")), "a snapshot")
        value = zookeeper.get("/key")
        zookeeper.stop()
        zookeeper.close()
        assert node.stop() == 0
        node.source = source
        node.output.unlink()
        node.start()
        assert node.wait_end() == 2
        why = f"is of feature level {NEWEST_LEVEL}, this release knows {RELEASED_LEVEL}: run the newer release that made it"
        assert why in node.tail(), node.tail()
        node.source = None
        node.start()
        cluster.wait_serving()
        zookeeper = client(node.address)
        assert zookeeper.get("/key") == value
        zookeeper.stop()
        zookeeper.close()
