"""An application's requests while the cluster's nodes are of two releases."""

import sys

import pytest

from loggos.client.admin_api import AdminError
from loggos.client.fleet.api import FleetClient
from loggos.deployment.workloads.log_search import LogSearch
from loggos.fleet.fleet_file.tables.proxy import default_proxy
from loggos.fleet.logs.entries import Filter
from loggos.fleet.runner.client import shut_down_runner
from loggos.node import ports
from tests.chaos.releases import released, run
from tests.chaos.test_released import start_released
from tests.chaos.test_released_fleet import add_fleet
from tests.console.test_applications import deploy
from tests.console.test_requests import SERVER, is_served
from tests.fleet.running import RunningFleet, service
from tests.interop.cluster import ProcessCluster
from tests.skip_ledger import LAST_RELEASE, has_released_commit
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.full,
    pytest.mark.skipif(not has_released_commit(), reason="the last release is not in this checkout's history"),
]


def test_an_upgraded_agent_selects_the_lines_of_older_nodes_and_an_older_one_refuses(tmp_path):
    cluster = ProcessCluster(tmp_path / "cluster")
    firsts = [node.ports.zookeeper for node in cluster.nodes.values()]
    try:
        for node in cluster.nodes.values():
            add_fleet(node, "agent")
        start_released(cluster, released(tmp_path / "released", LAST_RELEASE), *cluster.nodes)
        run(cluster, 1, None, [])
        fleet = RunningFleet([{"zookeeper": cluster[1].address, "fleet": "", "proxy": ""}])
        with fleet.api:
            fleet.apply(default_proxy())
            for name in ("shop2", "shop"):
                fields = {"application": name, "routes": (f"{name}.test",), "timing": {"healthy_ms": 1}}
                deploy(fleet, service(f"{name}.web", sys.executable, "-c", SERVER, **fields))
                for proxy in (f"http://127.0.0.1:{first + ports.PROXY}" for first in firsts):
                    wait_for(lambda proxy=proxy, name=name: is_served(proxy, f"{name}.test"), f"the site {name}")

        def requests(first_port):
            with FleetClient(agents=[f"127.0.0.1:{first_port + ports.FLEET}"]) as api:
                return LogSearch(api, "shop.", Filter(texts=('" 200 ',)), of_requests=True).last(100)

        wait_for(lambda: {entry.node for entry in requests(firsts[0])} == set(cluster.nodes), "the lines of all nodes")
        assert all(" host=shop.test " in entry.raw for entry in requests(firsts[0]))
        with pytest.raises(AdminError, match="upgrade all nodes"):
            requests(firsts[1])
    finally:
        for node in cluster.nodes.values():
            node.end()
            shut_down_runner(f"{node.data}-fleet")
