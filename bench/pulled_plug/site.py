"""Three secured machines in namespaces that run shop.py with default settings."""

import json
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import psutil
from tests.databases.postgres.failovers import suspended
from tests.databases.postgres.programs import wheels
from tests.docs.procedures.deployment import SERVES, join_commands
from tests.docs.procedures.machine import Machine
from tests.fleet.runner.harness import may_redirect
from tests.operations.members.network import PrivateNetwork
from tests.waiting import wait_for

from bench.pulled_plug.visitors import KINDS, visit
from loggos.host.processes import signal_tree

DEADLINE_S = 600
ELECTION_S = 1.2
SETTLE_S = 5  # after the site has become healthy, for the work that a machine's return causes
ROLES = {"primary": ("shop.db", "primary"), "standby": ("shop.db", "sync standby"), "redis": ("shop.redis", "primary")}


class Site:
    """Commands run on `entrance`, which must not be the machine that dies. `has_cgroups` allows direct connections."""

    def __init__(self, stack, root, has_cgroups):
        self._network = PrivateNetwork(stack)
        self.has_cgroups = has_cgroups and may_redirect()
        self.machines = {number: Machine(stack, self._network, root, number, self.has_cgroups) for number in (1, 2, 3)}
        for machine in self.machines.values():
            machine.variables = {name: value for name, value in machine.variables.items() if not name.startswith(("PIP_", "UV_"))}
            machine.variables |= {"LOGGOS_INSTALLER": "pip", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(wheels())}
        self.entrance, *others = self.machines.values()
        joins = join_commands(self.entrance.start("loggos init", until="loggos members ls"))
        for machine, command in zip(others, joins, strict=True):
            machine.start(command, until=SERVES)
        self.entrance.until("test $(loggos members ls | grep -cE ' (leader|voter) +up') = 3")
        self.entrance.until("loggos status")
        for name in ("shop.py", "fleet.toml"):
            shutil.copy(Path(__file__).with_name(name), self.entrance.path(name))
        self.entrance.run("loggos fleet apply")

    def _ask(self, command):
        return json.loads(self.entrance.output_of(f"loggos {command} --json") or "{}")

    def await_health(self):
        """Wait until every machine serves every kind of visit, and both databases can fail over."""

        def is_healthy():
            databases = [self._ask(f"db show {name}") for name in ("shop.db", "shop.redis")]
            if any(each.get("state") != "ready" or each["problems"] or each["failover_obstacle"] for each in databases):
                return False
            if any(each["state"] not in ("running", "streaming") for database in databases for each in database["instances"]):
                return False
            with self.entrance.in_network():
                return all(visit(each.address, kind, "check")[0] == 200 for each in self.machines.values() for kind in KINDS)

        wait_for(is_healthy, "a healthy site", DEADLINE_S, poll_s=1)
        time.sleep(SETTLE_S)

    def roles(self):
        """Return the number of the machine that has each of ROLES, and of the one with the only replica of `solo`."""
        instances = {name: self._ask(f"db show {name}")["instances"] for name in ("shop.db", "shop.redis")}
        nodes = {(name, each["role"]): each["node"] for name, listed in instances.items() for each in listed}
        roles = {role: nodes[shown] for role, shown in ROLES.items()}
        tasks = self._ask("fleet show shop.solo")["tasks"]
        return roles | {"solo": next(task["node"] for task in tasks if task["state"] in ("running", "ready"))}

    def leader(self):
        """Return the number of the machine that leads the log."""
        command = "loggos members ls | awk '/ leader +up/ {print $1}'"
        return int(wait_for(lambda: self.entrance.output_of(command), "a leader", poll_s=0.5))

    def choose_leader(self, number, leads):
        """Pause the log's leader for an election, until a machine `leads` or does not. No database is affected."""
        leader = self.leader()
        while (leader == number) != leads:
            with suspended(psutil.Process(self.machines[leader].server.pid).children()):
                time.sleep(ELECTION_S)
            time.sleep(SETTLE_S)
            leader = self.leader()

    def pull_plug(self, number):
        """Make a machine's packets vanish, and end its processes."""
        self._network.ip(self._network.switch, f"link set port{number} nomaster")
        self.machines[number].cut_power()

    def power_on(self, number):
        self._network.ip(self._network.switch, f"link set port{number} master br0")
        self.machines[number].start("loggos node --config /etc/loggos/node.toml", until=SERVES)

    @contextmanager
    def pgbench(self):
        """Keep pgbench writing at full speed through the stable address of the entrance."""
        processes = psutil.Process(self.entrance.server.pid).parent().children(recursive=True)
        network = Path(f"/proc/{self.entrance.server.pid}/ns/net").readlink()
        workers = (each for each in processes if "gunicorn" in each.cmdline() and "DATABASE_URL" in each.environ())
        worker = next(each for each in workers if Path(f"/proc/{each.pid}/ns/net").readlink() == network)
        script = 'pgbench -qi -s 5 "$0" && echo ready && while :; do pgbench -n -c 8 -T 600 "$0" > /dev/null; sleep 0.1; done'
        command = ["nsenter", f"--target={worker.pid}", "--net", "--mount", "sh", "-c", script, worker.environ()["DATABASE_URL"]]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as load:
            try:
                assert load.stdout.readline() == b"ready\n", "pgbench could not create its tables"
                time.sleep(SETTLE_S)
                yield
            finally:
                signal_tree(load.pid, signal.SIGKILL)
