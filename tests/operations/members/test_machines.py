"""The life of a cluster on machines that are network namespaces, under load.

It uses only the commands of docs/membership.md and docs/backup.md.
"""

import json
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cli.kit import DEADLINE_S, LOGGOS, environment
from tests.operations.members.load import PAYLOAD
from tests.operations.members.machines import Machine
from tests.operations.members.network import SUBNET, PrivateNetwork
from tests.skip_ledger import may_make_networks
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.timeout(1_800)]

SWITCH = f"{SUBNET}.254"
SECRETS = (PAYLOAD.decode(), "PRIVATE KEY")  # a joining machine receives the CA's key
CONTROL = "sent-in-clear-on-purpose"


class Operator:
    """Works on the switch with the administrator's profile. Machine N has the address SUBNET.N, which no flag names.

    A packet capture on the switch runs from before the first machine exists.
    """

    def __init__(self, root, stack, network=None):
        self.root = root
        self._stack = stack
        self._began_s = time.monotonic()
        self.network = network or PrivateNetwork(stack)
        self.machines = {}
        self.profile = str(root / "admin.profile")
        self.capture = self._start_program("capture.py", SWITCH, CONTROL, *SECRETS)
        assert self.capture.stdout.readline()
        self._load = self._start_program("load.py", str(root))

    def _start_program(self, name, *arguments):
        command = [*self.network.switch, sys.executable, str(Path(__file__).with_name(name)), *arguments]
        pipe = subprocess.PIPE
        program = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment(LOGGOS_PROFILE=self.profile))
        self._stack.enter_context(program)
        self._stack.callback(program.kill)
        return program

    def machine(self, number):
        if number not in self.machines:
            self.machines[number] = Machine(self.root / str(number), self.network.add_machine(number))
            self._stack.callback(self.machines[number].kill)
        return self.machines[number]

    def init(self, number, *flags):
        """Found a cluster, take a copy of its administrator's profile, and return the join commands."""
        started = self.machine(number).start("init", *flags)
        shutil.copy(started["profile"], self.profile)
        return started["join"]

    def join(self, number, command):
        started = self.machine(number).start(*command.split()[1:])
        assert started["address"] == f"{SUBNET}.{number}:2185"
        return started["node"]

    def run(self, *words):
        command = [*self.network.switch, *LOGGOS, *words, "--json"]
        variables = environment(LOGGOS_PROFILE=self.profile)
        return subprocess.run(command, capture_output=True, text=True, env=variables, timeout=DEADLINE_S)

    def loggos(self, *words):
        done = self.run(*words)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def members(self, *words):
        return self.loggos("members", *words)

    def wait_until_healthy(self, voters):
        def is_healthy():
            listed = self.members("ls")
            states = {(each["role"], each["is_connected"], each["is_caught_up"]) for each in listed["members"]}
            serve = all(each["data"] and not each["data"]["is_down"] for each in listed["members"])
            return len(listed["members"]) == voters and states == {("voter", True, True)} and serve and not listed["warnings"]

        wait_for(is_healthy, f"{voters} voters without warnings", poll_s=3)

    def load(self, method):
        """Call a method of `Load` in load.py."""
        print(method, file=self._load.stdin, flush=True)
        line = self._load.stdout.readline()
        assert line, f"the load has failed in {method}"
        return json.loads(line)

    def wait_for_writes(self, step):
        """Return how many writes each service has acknowledged, all of which the next check reads back."""
        counts = self.load("wait")
        print(f"{time.monotonic() - self._began_s:4.0f} s: {step}", counts, flush=True)
        return counts

    def check_nothing_is_missing(self):
        result = self.load("stop")
        print(result, flush=True)
        assert result["missing"] == {"znodes": [], "records": [], "files": []}


def found_and_join(operator):
    first, second = operator.init(1)
    operator.load("start")  # its first data has one replica
    operator.wait_for_writes("one machine")
    mistyped = operator.machine(9).refused(*first.split()[1:], "--advertise", SWITCH, "--listen", "0.0.0.0", code=1)
    assert f"cannot reach this machine at {SWITCH}:2185" in mistyped
    assert (operator.join(2, first), operator.join(3, second)) == (2, 3)
    operator.wait_until_healthy(3)
    operator.load("reconnect")  # the clients know only the founder so far
    operator.wait_for_writes("three machines")


def wipe_the_founder(operator):
    operator.machines[1].wipe()
    operator.wait_for_writes("the founder is down")
    assert "join" not in operator.machines[1].start_again()
    operator.wait_until_healthy(3)
    operator.wait_for_writes("the founder is back")


def destroy_and_replace(operator):
    operator.network.unplug(3)
    operator.machines[3].erase()
    operator.wait_for_writes("a machine is destroyed")
    wait_for(lambda: not operator.members("ls")["members"][2]["is_connected"], "node 3 is down", poll_s=3)
    assert "no majority" in operator.run("members", "remove", "2", "--yes").stderr
    assert operator.join(4, operator.members("replace", "3")["command"]) == 3
    operator.wait_until_healthy(3)
    operator.wait_for_writes("it is replaced")


def grow_and_shrink(operator):
    assert [operator.join(number, operator.members("token")["command"]) for number in (5, 6)] == [4, 5]
    operator.wait_until_healthy(5)
    operator.wait_for_writes("five machines")
    for node in ("1", "5"):
        operator.members("remove", node, "--yes")
        operator.wait_for_writes(f"node {node} has left")
    assert "--reduce-replication" in operator.run("members", "remove", "3", "--yes").stderr
    for node in ("3", "4"):
        warnings = " ".join(operator.members("remove", node, "--yes", "--reduce-replication")["warnings"])
        assert ("two voters" in warnings) == (node == "3")
        operator.wait_for_writes(f"node {node} has left")
    operator.wait_until_healthy(1)
    assert [operator.machines[number].process.wait(DEADLINE_S) for number in (1, 4, 5, 6)] == [2] * 4


def back_up_wipe_and_restore(operator):
    backups = str(operator.root / "backups")
    before = operator.wait_for_writes("the backup begins")
    operator.load("remember")
    operator.loggos("backup", backups, "--unencrypted")
    operator.wait_for_writes("the backup is complete")
    operator.check_nothing_is_missing()
    for machine in operator.machines.values():
        machine.erase()

    operator.loggos("backup", "verify", backups)
    first, second = operator.init(1, "--restore", backups, "--without-secrets")
    operator.load("start")  # expects what was acknowledged before the backup began
    after = operator.wait_for_writes("one machine is restored")
    assert all(after[service] > count for service, count in before.items())
    assert (operator.join(2, first), operator.join(4, second)) == (2, 3)
    operator.wait_until_healthy(3)
    operator.load("reconnect")
    operator.wait_for_writes("three machines are restored")  # a write in flight may be on a client that knows only the first
    operator.machines[1].erase()  # so that only the copies of the restored data can be read
    operator.wait_for_writes("the restored machine is down")
    operator.check_nothing_is_missing()


def check_capture(operator):
    """The capture has missed no packet, has seen every protocol, and does find a word that one machine sends another in clear."""
    send = f"import socket; socket.socket(type=socket.SOCK_DGRAM).sendto(b'{CONTROL}', ('{SUBNET}.4', 2185))"
    subprocess.run([*operator.machines[2].prefix, sys.executable, "-c", send], check=True)
    seen = json.loads(operator.capture.communicate(timeout=DEADLINE_S)[0])
    assert seen["words"].pop(CONTROL) and seen["dropped"] == 0
    assert {2181, 8080, 9092, 9870} <= set(seen["ports"]["clients"])
    assert {2185, 2186, 2187, 8080} <= set(seen["ports"]["machines"])
    assert seen["words"] == dict.fromkeys(SECRETS, 0)


def test_a_cluster_is_founded_repaired_grown_shrunk_and_restored_under_load(tmp_path):
    if not may_make_networks():
        pytest.skip("this user may not create network namespaces")
    with ExitStack() as stack:
        operator = Operator(tmp_path, stack)
        found_and_join(operator)
        wipe_the_founder(operator)
        destroy_and_replace(operator)
        grow_and_shrink(operator)
        back_up_wipe_and_restore(operator)
        check_capture(operator)
