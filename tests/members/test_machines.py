"""The life of a cluster on machines that are network namespaces, under load, with only the commands of docs/membership.md."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cli.kit import DEADLINE_S, LOGGOS, environment
from tests.members.machines import Machine, eventually
from tests.members.network import SUBNET, PrivateNetwork
from tests.skip_ledger import may_make_networks

pytestmark = [pytest.mark.full, pytest.mark.timeout(1_800)]


class Operator:
    """Works on the switch with the administrator's profile. Machine N has the address SUBNET.N, which no flag names."""

    def __init__(self, root, stack):
        self._root = root
        self._stack = stack
        self.network = PrivateNetwork(stack)
        self.machines = {}
        self.profile = self.machine(1).start("init")["profile"]

    def machine(self, number):
        machine = self.machines[number] = Machine(self._root / str(number), self.network.add_machine(number))
        self._stack.callback(machine.kill)
        return machine

    def join(self, number, command):
        started = self.machine(number).start(*command.split()[1:])
        assert started["address"] == f"{SUBNET}.{number}:2185"
        return started["node"]

    def run(self, *words):
        command = [*self.network.switch, *LOGGOS, "members", *words, "--json"]
        variables = environment(LOGGOS_PROFILE=self.profile)
        return subprocess.run(command, capture_output=True, text=True, env=variables, timeout=DEADLINE_S)

    def members(self, *words):
        done = self.run(*words)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def wait_until_healthy(self, voters):
        def is_healthy():
            listed = self.members("ls")
            states = {(each["role"], each["is_connected"], each["is_caught_up"]) for each in listed["members"]}
            serve = all(each["data"] and not each["data"]["is_down"] for each in listed["members"])
            return len(listed["members"]) == voters and states == {("voter", True, True)} and serve and not listed["warnings"]

        eventually(is_healthy, f"{voters} voters without warnings", 3)

    def start_load(self):
        command = [*self.network.switch, sys.executable, str(Path(__file__).with_name("load.py")), str(self._root)]
        pipe = subprocess.PIPE
        load = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment(LOGGOS_PROFILE=self.profile))
        self._stack.enter_context(load)
        self._stack.callback(load.kill)
        return load


def wait_for_writes(load, step):
    print(step, file=load.stdin, flush=True)
    line = load.stdout.readline()
    assert line, f"the load has failed: {step}"
    print(step, line, end="", flush=True)


def test_a_cluster_is_founded_repaired_grown_and_shrunk_under_load(tmp_path):
    if not may_make_networks():
        pytest.skip("this user may not create network namespaces")
    with ExitStack() as stack:
        operator = Operator(tmp_path, stack)
        machines = operator.machines
        load = operator.start_load()  # its first data has one replica
        wait_for_writes(load, "one machine")

        first, second = machines[1].started["join"]
        flags = ("--advertise", f"{SUBNET}.254", "--listen", "0.0.0.0")  # the switch's address
        mistyped = operator.machine(9).refused(*first.split()[1:], *flags, code=1)
        assert f"cannot reach this machine at {SUBNET}.254:2185" in mistyped
        assert (operator.join(2, first), operator.join(3, second)) == (2, 3)
        operator.wait_until_healthy(3)
        wait_for_writes(load, "three machines")
        wait_for_writes(load, "reconnect")  # the clients know only the founder so far

        machines[1].wipe()
        wait_for_writes(load, "the founder is down")
        assert "join" not in machines[1].start_again()
        operator.wait_until_healthy(3)
        wait_for_writes(load, "the founder is back")

        operator.network.unplug(3)
        machines[3].kill()
        wait_for_writes(load, "a machine is destroyed")
        eventually(lambda: not operator.members("ls")["members"][2]["is_connected"], "node 3 is down", 3)
        assert "no majority" in operator.run("remove", "2", "--yes").stderr
        assert operator.join(4, operator.members("replace", "3")["command"]) == 3
        operator.wait_until_healthy(3)
        wait_for_writes(load, "it is replaced")

        assert [operator.join(number, operator.members("token")["command"]) for number in (5, 6)] == [4, 5]
        operator.wait_until_healthy(5)
        wait_for_writes(load, "five machines")

        for node in ("1", "5"):
            operator.members("remove", node, "--yes")
            wait_for_writes(load, f"node {node} has left")
        assert "--reduce-replication" in operator.run("remove", "3", "--yes").stderr
        for node in ("3", "4"):
            warnings = " ".join(operator.members("remove", node, "--yes", "--reduce-replication")["warnings"])
            assert ("two voters" in warnings) == (node == "3")
            wait_for_writes(load, f"node {node} has left")
        operator.wait_until_healthy(1)
        assert [machines[number].process.wait(DEADLINE_S) for number in (1, 4, 5, 6)] == [2] * 4

        load.stdin.close()
        result = json.loads(load.stdout.readline())
    print(result)
    assert result["missing"] == {"znodes": [], "records": [], "files": []}
    assert result["capture"]["controls"] and result["capture"]["packets"] > 100 and not result["capture"]["payloads"]
