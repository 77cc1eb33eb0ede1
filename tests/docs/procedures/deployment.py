"""Machines on one private network, and a cluster on them with znodes, a topic, files and a routed service."""

import re
import shutil
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.docs import installation
from tests.docs.procedures.machine import Machine
from tests.docs.procedures.pages import block, printed
from tests.operations.members.network import PrivateNetwork
from tests.skip_ledger import may_make_networks, may_mount

HERE = Path(__file__).parent
SERVES = "serves: zookeeper"  # in a node's log


def join_commands(output):
    return re.findall(r"(?:sudo )?loggos join \S+ loggos1-.*", output)


def token_of(command):
    return re.search(r"loggos1-\S+", command)[0]


class Deployment:
    """`nodes` are the machines that must serve, and `laptop` is the administrator's. `rounds` counts the checks so far.

    All machines have Loggos without extras, as the manual installs it.
    """

    def __init__(self, stack, root):
        network = PrivateNetwork(stack)
        self._environment = root / "venv"
        python = installation.install(self._environment, "loggos")
        self.machine = lambda number: Machine(stack, network, root, number, python=python)
        self.laptop = self.machine(100)
        self.nodes = []
        self.rounds = 0

    def add_extra(self, name):
        """Install an extra on all machines."""
        self.add_packages(f"loggos[{name}]")

    def add_packages(self, *requirements):
        """Install packages beside Loggos on all machines."""
        installation.install(self._environment, *requirements)

    def set_up(self):
        """Follow the beginning of docs/membership.md, and return the three machines."""
        self.nodes = [self.machine(number) for number in (1, 2, 3)]
        first, *others = self.nodes
        output = first.start(printed("sudo loggos init --install"), until="loggos members ls")
        for machine, offered in zip(others, join_commands(output), strict=True):
            command = printed("sudo loggos join 10.0.0.1:8080 loggos1-5c1e… --install", etc=token_of(offered))
            assert offered in command
            machine.start(command, until=SERVES)
        self.await_voters(3)
        shown = block("membership.md", "members ls").partition("members ls\n")[2]
        listed = first.run(printed("sudo loggos members ls"))
        assert listed.replace("leader", "voter").split() == shown.replace("leader", "voter").split()
        self.take_profile(first)
        self.fill()
        self.grant_to_service()
        self.check()
        return tuple(self.nodes)

    def set_up_by_hand(self):
        """Follow "Installation" of docs/operations.md, with an empty [fleet] section, and return the three machines."""
        self.nodes = [self.machine(number) for number in (1, 2, 3)]
        for number, machine in enumerate(self.nodes, 1):
            self.configure(machine, number)
            machine.start(printed("loggos node --config /etc/loggos.toml"))
        self.laptop.until(printed("loggos status --cluster 10.0.0.1:2181"), "10.0.0.3")
        self.laptop.variables |= {"LOGGOS_CLUSTER": "10.0.0.1:2181,10.0.0.2:2181,10.0.0.3:2181", "HADOOP_USER_NAME": "admin"}
        self.fill(submitter=self.nodes[0])
        self.check()
        return tuple(self.nodes)

    def configure(self, machine, number):
        text = block("operations.md", "[voters]") + block("operations.md", "[streams]") + "[fleet]\n"
        machine.path("/etc/loggos.toml").write_text(text.replace("id = 1 ", f"id = {number} "))

    def take_profile(self, founder):
        founder.run("cd /etc/loggos; " + printed("loggos secure update-profile --profile admin.profile"))
        shutil.copy(founder.path("/etc/loggos/admin.profile"), self.laptop.home)
        self.laptop.variables["LOGGOS_PROFILE"] = "admin.profile"

    def fill(self, submitter=None):
        self.laptop.until("loggos status")
        self.laptop.run("loggos topic create rounds --partitions 6; loggos znode create /greeting hello")
        (submitter or self.laptop).run(printed("loggos fleet") + f" apply {HERE / 'app'} --cluster 10.0.0.1:2181")

    def grant_to_service(self):
        self.laptop.run("loggos grant role:greeters coordination /greeting --op read")

    def await_voters(self, count):
        self.nodes[0].until(f"test $(loggos members ls | grep -cE ' (leader|voter) +up') = {count}")

    def await_replicas(self):
        """Wait until every partition has three in-sync replicas, and no block lacks one."""
        self.laptop.until("loggos topic show rounds --json | grep -oE '\"in_sync\": .[0-9], [0-9], [0-9]]' | wc -l", "6")
        self.laptop.until(printed("loggos fs fsck") + " --json", '"underReplicated": 0')

    def restart(self, machine):
        machine.stop()
        machine.start(until=SERVES)
        self.laptop.until("loggos status")

    def check(self):
        """Wait until the cluster says that it is healthy. Then it must have all data, accept more, and route requests."""
        self.laptop.until("loggos status")
        self.check_data()
        self.check_service()

    def check_data(self):
        self.laptop.run(f"{sys.executable} -P {HERE / 'rounds.py'} {self.rounds}")
        self.rounds += 1

    def check_service(self, machines=None):
        """Several requests in a row must succeed through each proxy, so that one good replica is not enough."""
        for machine in machines or self.nodes:
            self.laptop.until(f"curl -sS -m 20 -H 'Host: greeter.test' 'http://{machine.address}:8000/[1-8]'", "hello" * 8)


@contextmanager
def open_site(root):
    if not (may_make_networks() and may_mount()):
        pytest.skip("this user may not create network namespaces")
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    with ExitStack() as stack:
        yield Deployment(stack, root)
