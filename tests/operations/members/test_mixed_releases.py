"""Nodes of the last release, whose handshakes carry no cluster id, replicate with nodes of this one."""

import pytest
import requests

from tests.chaos.releases import released, run
from tests.chaos.services import add_data_services, create_topic, produce, wait_brokers, webhdfs_url
from tests.chaos.test_released import start_released
from tests.cli.kit import DEADLINE_S
from tests.interop.cluster import ProcessCluster
from tests.skip_ledger import has_released_commit
from tests.waiting import wait_for


def responding_stores(node):
    """Return the nodes that have reported their capacity to `node`, which asks for it over block transfer connections."""
    response = requests.get(f"{webhdfs_url(node)}/?op=GETNODES", timeout=DEADLINE_S)
    return [store["node"] for store in response.json().get("Nodes", ()) if store["capacity"]]


@pytest.mark.full
@pytest.mark.skipif(not has_released_commit(), reason="the last release is not in this checkout's history")
def test_replica_and_block_connections_work_both_ways_during_an_upgrade(tmp_path):
    cluster = ProcessCluster(tmp_path / "cluster")
    add_data_services(cluster)
    try:
        start_released(cluster, released(tmp_path / "released", "c2ea9b6"), *cluster.nodes)
        run(cluster, 1, None, [])
        wait_brokers(cluster[1], 3)
        for first, second in ((1, 2), (2, 1)):
            create_topic(cluster[1], f"from-{first}", [first, second])
            produce(cluster[1], f"from-{first}", b"needs both replicas")
            wait_for(lambda node=cluster[first]: responding_stores(node) == [1, 2, 3], "all block stores respond")
    finally:
        for node in cluster.nodes.values():
            node.end()
