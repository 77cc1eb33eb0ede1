"""The shop runs on a secured cluster of three network namespaces, by the commands that docs/guides/fleet.md shows."""

import json
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cli.kit import DEADLINE_S, environment
from tests.operations.members.machines import Machine
from tests.operations.members.network import SUBNET, PrivateNetwork
from tests.skip_ledger import may_make_networks
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]

ROOT = Path(__file__).parents[3]
PRELUDE = f'set -e; loggos() {{ "{sys.executable}" -m loggos "$@"; }}\n'


def commands_of_the_guide():
    section = (ROOT / "docs/guides/fleet.md").read_text("utf-8").split("\n## Run on a secured cluster\n")[1].split("\n## ")[0]
    return re.findall(r"^\$ (.*)", section, re.M)


class Workstation:
    """A shell on the switch, in a folder with the example."""

    def __init__(self, folder, network):
        shutil.copytree(ROOT / "examples/shop", folder / "examples/shop")
        self.folder = folder
        self._prefix = network.switch
        self._exports = []

    def run(self, command):
        """Return the output of a command that succeeds. An `export` also holds for the later commands."""
        if command.startswith("export "):
            self._exports.append(command)
        script = PRELUDE + "\n".join([*self._exports, command])
        shell = [*self._prefix, "sh", "-c", script]
        done = subprocess.run(shell, cwd=self.folder, env=environment(), capture_output=True, text=True, timeout=DEADLINE_S)
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def nodes_of(self, service):
        """Return the node of each ready replica."""
        tasks = json.loads(self.run(f"loggos fleet show {service} --json"))["tasks"]
        return [task["node"] for task in tasks if task["state"] == "ready"]


def test_the_shop_is_deployed_by_the_manual_and_survives_a_machine(tmp_path):
    if not may_make_networks():
        pytest.skip("this user may not create network namespaces")
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    with ExitStack() as stack:
        network = PrivateNetwork(stack)
        machines = {number: Machine(tmp_path / str(number), network.add_machine(number)) for number in (1, 2, 3)}
        for machine in machines.values():
            stack.callback(machine.kill)
        founded = machines[1].start("init")
        for number, command in enumerate(founded["join"], 2):
            machines[number].start(*command.split()[1:])
        shell = Workstation(tmp_path / "workstation", network)
        shutil.copy(founded["profile"], shell.folder)

        outputs = {command: shell.run(command) for command in commands_of_the_guide()}
        (order,) = (command for command in outputs if command.startswith("curl "))
        assert json.loads(outputs[order])["product"] == "tea"
        assert re.search(r"^tea +[36]\.00$", outputs["loggos fleet start report"], re.M)
        wait_for(lambda: "is on offer" in shell.run("loggos fleet logs promotions"), "the singleton writes its znode", poll_s=1)
        wait_for(lambda: "shop-shipments" in shell.run("loggos topic ls"), "the worker ships the order", poll_s=1)
        wait_for(lambda: "committed 1 row" in shell.run("loggos fleet logs sales"), "the sink copies the order", poll_s=1)
        assert "tea" in shell.run("loggos sql < examples/shop/sales.sql")

        def has_three_voters():
            listed = json.loads(shell.run("LOGGOS_PROFILE=admin.profile loggos members ls --json"))
            return [member["role"] for member in listed["members"]] == ["voter"] * 3 and not listed["warnings"]

        wait_for(has_three_voters, "the cluster tolerates the loss of a machine", poll_s=1)
        (lost,) = shell.nodes_of("promotions")
        network.unplug(lost)
        machines[lost].kill()

        def has_recovered():
            placed = {service: shell.nodes_of(service) for service in ("promotions", "worker", "api")}
            return all(nodes and lost not in nodes for nodes in placed.values()) and len(placed["api"]) >= 2

        wait_for(has_recovered, "all services run on the other machines", poll_s=3)
        for number in machines.keys() - {lost}:
            assert json.loads(shell.run(order.replace(f"{SUBNET}.1:", f"{SUBNET}.{number}:")))["product"] == "tea"
