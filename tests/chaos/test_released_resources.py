"""A cluster of 0.23.0, which records no waits, is upgraded node by node. Both releases' commands work meanwhile."""

import json
import os
import subprocess

import pytest

from loggos.bench.installation import install
from loggos.client.fleet.api import FleetClient
from loggos.fleet.runner.client import shut_down_runner
from loggos.host.processes import child_environment
from loggos.node import ports
from tests.chaos.releases import ROOT, released
from tests.chaos.services import add_data_services
from tests.databases.postgres.kit import SHOP, apply, needs_postgres
from tests.databases.redis.group import needs_redis
from tests.fleet.running import DEADLINE_S, RunningFleet
from tests.interop.cluster import HOST, ProcessCluster
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres, needs_redis]

FLEET_FILE = SHOP.replace('uses = ["db"]', 'uses = ["db", "queue"]') + "[redis.queue]"
COMMANDS = (
    "status",
    "fleet why shop",
    "fleet show shop.web",
    "fleet history shop.db",
    "plan what-if --load 2x",
    "db show shop.db",
)


def start(node, python):
    """Start a node that records pressure, as the nodes of other tests do not."""
    environment = {name: value for name, value in child_environment().items() if name != "LOGGOS_IGNORE_PRESSURE"}
    environment.pop("PYTHONPATH", None)
    with node.output.open("ab") as output:
        command = [python, "-m", "loggos", "node", "--config", node.config]
        node.process = subprocess.Popen(command, stdout=output, stderr=output, env=environment, cwd=node.folder)


def unmeasured_nodes(node):
    with FleetClient(agents=[f"{HOST}:{node.port + ports.FLEET}"]) as agent:
        return list(agent.call("resources.current", retry_s=DEADLINE_S)["missing"])


def check_commands(fleet, python, node):
    for command in COMMANDS:
        words = [python, "-m", "loggos", *command.split(), "--cluster", node.address]
        environment = {name: value for name, value in fleet.environment.items() if name != "PYTHONPATH"}
        done = subprocess.run(words, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode in (0, 1) and done.stdout and not done.stderr, done  # 1 while the restart is a problem


def problem_kinds(fleet):
    status = json.JSONDecoder().raw_decode(fleet.cli("status", "--json", check=False).stdout)[0]
    return {each["kind"] for each in status["problems"] if not each["kind"].endswith("_pressure")}  # the machine may be busy


def test_a_node_of_the_release_counts_as_unmeasured_and_understands_the_others(tmp_path):
    old = install(released(tmp_path / "released", "a7fb2078"), tmp_path / "old")
    new = install(ROOT / "src", tmp_path / "new")
    cluster = ProcessCluster(tmp_path / "cluster", nodes=2)
    add_data_services(cluster)
    try:
        for node in cluster.nodes.values():
            section = f"port = {node.port + ports.FLEET}\nproxy_port = {node.port + ports.PROXY}\nowner_pid = {os.getpid()}"
            node.config.write_text(f"{node.config.read_text()}[fleet]\n{section}\n")
            start(node, old)
        for number, node in cluster.nodes.items():
            cluster.wait_serving(number)
            wait_for(lambda node=node: "limits" in node.status().get("fleet", ()), "the agent")
        fleet = RunningFleet([{"zookeeper": cluster[1].address, "fleet": "", "proxy": ""}])
        with fleet.api:
            apply(fleet, tmp_path, FLEET_FILE)
            before = {name: fleet.ready(name)[0]["pid"] for name in ("shop.db", "shop.queue")}
            check_commands(fleet, new, cluster[1])

            assert cluster[1].stop() == 0
            start(cluster[1], new)
            cluster.wait_serving(1)
            wait_for(lambda: unmeasured_nodes(cluster[1]) == ["2"], "the first node's resources", poll_s=2)
            check_commands(fleet, new, cluster[1])
            check_commands(fleet, old, cluster[1])

            assert cluster[2].stop() == 0
            start(cluster[2], new)
            cluster.wait_serving(2)
            wait_for(lambda: not unmeasured_nodes(cluster[2]), "both nodes' resources", poll_s=2)
            check_commands(fleet, new, cluster[2])
            wait_for(lambda: problem_kinds(fleet) == {"redis_not_archived"}, "only the Redis of the release", poll_s=2)
            assert {name: fleet.ready(name)[0]["pid"] for name in before} == before
            fleet.cli("fleet", "restart", "shop.queue")
            wait_for(lambda: not problem_kinds(fleet), "no problems", poll_s=2)
        assert not any("Traceback" in node.output.read_text() for node in cluster.nodes.values())
    finally:
        for node in cluster.nodes.values():
            node.end()
            shut_down_runner(f"{node.data}-fleet")
