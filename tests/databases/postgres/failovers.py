"""A replicated database on three secured machines of namespaces, with writers and faults. bench/postgres_failover.py uses it too.

Each machine has two writers in its network, which no fault stops. One uses the stable address, as a task does. The other
connects straight to the machine's instance, so that the address cannot hide a deposed primary.
"""

import ctypes
import itertools
import json
import os
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import psutil
import psycopg

from loggos.bench.network_faults import CLONE_NEWNET
from loggos.databases.postgres.instance.programs import find_programs
from loggos.fleet.managed.postgres.names import INSTANCE_FILE, SUPERUSER
from loggos.fleet.runner.cgroups import CgroupV1, own_directories
from tests.databases.postgres import writer
from tests.databases.postgres.commits import Commit, longest_pause_s, violations
from tests.databases.postgres.kit import SHOP
from tests.databases.postgres.programs import wheels
from tests.docs.procedures.deployment import SERVES, join_commands
from tests.docs.procedures.machine import Machine
from tests.fleet.runner.harness import may_redirect
from tests.operations.members.network import PrivateNetwork
from tests.waiting import wait_for

FAULTS = ("kill", "partition", "pause", "pause_patroni")
# These need not move the primary.
DISTURBANCES = ("wrong_verdict", "deaf", "mute", "partial_partition", "pause", "freeze", "kill_two")
PEER_PORT = 2185
PLANNED = ("switchover", "update")
FLEET_FILE = SHOP.replace("[service.web]", "[service.web]\nevery_node = true") + "replicas = 3\n"
FLEET_FILE += 'settings = { max_slot_wal_keep_size = "128MB" }'
DEADLINE_S = 600  # ends a hang; a first start includes an installation and a base backup
OVERLAP_COMMITS = 100  # by the successor, during which a deposed primary has the chance to acknowledge one


@contextmanager
def suspended(processes):
    """Stop processes for a while.

    nsenter stops itself once its child has stopped. If that came after our SIGCONT, it would never reap the child, and the
    machine could not be switched off. So it gets no SIGSTOP from here, and has stopped before the body runs.
    """
    stopped = []
    try:
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                if process.name() == "nsenter":
                    continue
                process.suspend()
                stopped.append(process)
                if (parent := process.parent()) and parent.name() == "nsenter":
                    stopped.append(parent)
                    wait_for(lambda parent=parent: parent.status() in (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE), "nsenter")
        yield
    finally:
        for process in stopped:
            with suppress(psutil.NoSuchProcess):
                process.resume()


class Site:
    """A fault is a context manager that takes a machine's number."""

    def __init__(self, stack, root, redirects=False, fleet_file=FLEET_FILE, programs=""):
        self.redirects = redirects
        self._cgroups = {}  # of each machine's tasks
        self._peers = {}  # the host to which each machine's stable address has last led
        stack.callback(lambda: wait_for(lambda: all(each.destroy() for each in self._cgroups.values()), "empty cgroups"))
        self.commits = []
        self._verdicts_at_reboot = Counter()
        self.cut_s = 0.0  # when a machine was last unplugged
        self._authority = root / "database-ca.pem"
        self._rows = itertools.count()
        self._is_over = threading.Event()
        self._network = PrivateNetwork(stack)
        self.machines = {number: Machine(stack, self._network, root, number, redirects) for number in (1, 2, 3)}
        self._networks = {}
        self._urls = {}
        self._ports = {}
        stack.callback(self._is_over.set)
        self._set_up(stack, fleet_file, programs)

    def _set_up(self, stack, fleet_file, programs):
        for machine in self.machines.values():
            machine.variables = {name: value for name, value in machine.variables.items() if not name.startswith(("PIP_", "UV_"))}
            machine.variables |= {"LOGGOS_INSTALLER": "pip", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(wheels())}
            machine.variables["PATH"] = ":".join(filter(None, (programs, machine.variables["PATH"])))
        first, *others = self.machines.values()
        for machine, command in zip(others, join_commands(first.start("loggos init", until="loggos members ls")), strict=True):
            machine.start(command, until=SERVES)
        first.until("test $(loggos members ls | grep -cE ' (leader|voter) +up') = 3")
        first.until("loggos status")
        first.path("fleet.toml").write_text(fleet_file)
        first.run("loggos fleet apply --detach")
        for number, machine in self.machines.items():
            self._networks[number] = os.open(f"/proc/{machine.server.pid}/ns/net", os.O_RDONLY)
            stack.callback(os.close, self._networks[number])
        self._wait(lambda: len(self._urls) == len(self._ports) == 3, "the application and an instance on each machine")
        self._wait(lambda: self.query(1, "CREATE TABLE IF NOT EXISTS commits (id int PRIMARY KEY)") is not None, "the table")
        for number, network in self._networks.items():
            command = [sys.executable, "-P", writer.__file__, str(network), self._authority]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
            process = stack.enter_context(subprocess.Popen(command, pass_fds=[network], **pipes))
            stack.callback(process.kill)
            threading.Thread(target=self._write_as_task, args=(number, process), daemon=True).start()
            threading.Thread(target=self._write, args=(number,), daemon=True).start()
        self.await_health()

    def processes(self, number, words=""):
        """Return the processes in a machine's network whose command lines contain `words`."""
        found = []
        network = os.fstat(self._networks[number]).st_ino
        for process in psutil.Process().children(recursive=True):
            with suppress(OSError, psutil.Error):
                if os.stat(f"/proc/{process.pid}/ns/net").st_ino == network and words in " ".join(process.cmdline()):
                    found.append(process)
        return found

    def _find_addresses(self):
        for number, machine in self.machines.items():
            for process in self.processes(number):
                with suppress(OSError, psutil.Error):
                    variables = process.environ()
                    if "PORT_PATRONI" in variables:
                        self._ports[number] = variables["PORT"]
                    elif url := variables.get("DATABASE_URL"):
                        if not self._authority.exists():
                            self._authority.write_text(machine.path(url.partition("sslrootcert=")[2]).read_text())
                        if self.redirects:
                            own = own_directories(Path(f"/proc/{process.pid}")).items()
                            tasks = {name: path.parent for name, path in own if path.name.startswith("task-")}
                            self._cgroups.setdefault(number, CgroupV1(tasks))
                        self._urls[number] = url

    def _wait(self, condition, what):
        return wait_for(condition, what, DEADLINE_S, step=lambda: (time.sleep(1), self._find_addresses()))

    def _connect(self, number, is_direct, **login):
        direct = {"host": self.machines[number].address, "port": self._ports[number]} if is_direct else {}
        setns = ctypes.CDLL(None).setns
        with open("/proc/thread-self/ns/net", "rb") as outside:
            if setns(self._networks[number], CLONE_NEWNET):
                raise psycopg.OperationalError("the machine is gone")
            try:
                return psycopg.connect(self._urls[number], autocommit=True, sslrootcert=str(self._authority), **direct, **login)
            finally:
                setns(outside.fileno(), CLONE_NEWNET)

    def query(self, number, sql, is_direct=False, **login):
        """Return the rows, or None after an error."""
        with suppress(psycopg.Error), self._connect(number, is_direct, **login) as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []
        return None

    @contextmanager
    def locking(self, number, key):
        """Hold an advisory lock in a session from a machine, which sends no application_name."""
        with closing(self._connect(number, is_direct=False)) as connection:
            connection.execute("SELECT pg_advisory_lock(%s)", [key])
            yield

    @contextmanager
    def under_pgbench(self):
        """Run pgbench at full speed on the machine of the asynchronous standby."""
        self.end_probations()
        self.machine_of("sync standby")
        number = self.machine_of("standby")
        machine = self.machines[number]
        pgbench = f"{find_programs()}/pgbench '{self._urls[number]}'"
        if self.query(number, "SELECT 1 FROM pgbench_branches") is None:
            machine.run(f"{pgbench} --initialize --scale=4 --quiet")
        machine.run(f"touch busy; while [ -e busy ]; do {pgbench} -n -c 8 -T 10 || sleep 0.2; done >> pgbench.log 2>&1 &")
        self.await_commits(OVERLAP_COMMITS)
        yield
        machine.run("rm busy")

    def superuser(self, number):
        """Return the arguments with which `query` signs in as the superuser."""
        secrets = self.processes(number, "patroni.yml")[0].environ()["LOGGOS_SECRETS"]
        instance = json.loads(self.machines[number].path(f"{secrets}/{INSTANCE_FILE}").read_text())
        return {"user": SUPERUSER, "password": instance["passwords"][SUPERUSER]}

    def _write_as_task(self, number, process):
        cgroup = str(self._cgroups[number].directories[""]) if self.redirects else ""
        with suppress(BrokenPipeError, ValueError):  # the site is being stopped
            while not self._is_over.wait(0.05):
                row = next(self._rows)
                sent_s = time.monotonic()
                process.stdin.write(json.dumps([self._urls[number], cgroup, row]).encode() + b"\n")
                if answer := process.stdout.readline().decode().split():
                    timeline, self._peers[number] = answer
                    self.commits.append(Commit(row, int(timeline, 16), number, False, sent_s, time.monotonic()))

    def _write(self, number):
        while not self._is_over.wait(0.1):
            with suppress(psycopg.Error), self._connect(number, is_direct=True) as connection:
                while not self._is_over.wait(0.05):
                    if connection.execute("SELECT pg_is_in_recovery()").fetchone()[0]:
                        continue
                    row = next(self._rows)
                    sent_s = time.monotonic()
                    (timeline,) = connection.execute(writer.INSERT, [row]).fetchone()
                    self.commits.append(Commit(row, int(timeline, 16), number, True, sent_s, time.monotonic()))

    def await_commits(self, count, condition=lambda _: True):
        """Wait for further commits that meet a condition, and return the last."""
        since_s = time.monotonic()
        later = lambda: [each for each in self.commits if each.sent_s > since_s and condition(each)][count - 1 :]
        return self._wait(later, f"{count} commits")[-1]

    def await_health(self):
        """Wait until every machine's address works, and its instance has a fresh commit. Return the primary's machine."""
        for number in self.machines:
            last = self.await_commits(1, lambda each, number=number: each.machine == number and not each.is_direct)
            sql = f"SELECT 1 FROM commits WHERE id = {last.row}"
            self._wait(lambda number=number, sql=sql: self.query(number, sql, is_direct=True), f"the instance on {number}")
        self.machines[1].until("loggos fleet ls | grep shop.db | grep -w ready")
        return self.await_commits(1, lambda each: each.is_direct).machine

    def machine_of(self, role):
        """Wait until Patroni's keys name a "primary", a "sync standby" or a "standby", and return its machine."""
        shown = lambda: self.machines[1].output_of("loggos db show shop.db")
        return int(self._wait(lambda: re.search(rf"^\d+ +(\d+) +{role}\b", shown(), re.MULTILINE), f"a {role}")[1])

    def log(self):
        """Return what all agents have logged."""
        logs = (log for machine in self.machines.values() for log in machine.path("/var/lib/loggos/agent").glob("*.log"))
        return "".join(log.read_text(errors="replace") for log in logs)

    def releases(self):
        """Return the keys that agents have deleted because of verdicts, such as "leader"."""
        lines = "\n".join(line for line in self.log().splitlines() if "released Patroni's keys" in line)
        return re.findall(r"leader|members/replica-\d", lines)

    def verdicts(self, number):
        """Return how often a machine has been declared gone."""
        return sum(each.log.read_text(errors="replace").count(f"is gone: peer={number} ") for each in self.machines.values())

    def end_probations(self):
        """Reboot the machines that have returned from a verdict without a reboot, because the cluster judges them slowly."""
        for number in self.machines:
            if (count := self.verdicts(number)) > self._verdicts_at_reboot[number]:
                self.machine_of("sync standby")
                with self.kill(number):
                    self._wait(lambda number=number, count=count: self.verdicts(number) > count, "a verdict")
                self.await_health()

    def lose_standby(self):
        """Kill the synchronous standby's machine, wait until it has rejoined, and return the pause in the others' writes."""
        self.end_probations()
        victim = self.machine_of("sync standby")
        is_elsewhere = lambda each: each.machine != victim and not each.is_direct
        with self.kill(victim):
            self.await_commits(OVERLAP_COMMITS, is_elsewhere)
            pause_s = longest_pause_s(filter(is_elsewhere, self.commits), self.cut_s)
        self.await_health()
        self.check()
        print(f"{time.strftime('%X')} kill of the standby on {victim}: writes paused for {pause_s:.1f} s", flush=True)
        return pause_s

    def disturb(self, fault, role, for_s):
        """Inflict a fault on the machine of a role for a while, and wait until all instances have rejoined."""
        self.end_probations()
        self.machine_of("sync standby")
        victim = self.machine_of(role)
        began_s = time.monotonic()
        with getattr(self, fault)(victim):
            time.sleep(for_s)
        self.await_health()
        self.check()
        pause_s = longest_pause_s((each for each in self.commits if each.machine != victim and not each.is_direct), began_s)
        print(f"{time.strftime('%X')} {fault} of the {role} on {victim} for {for_s:.0f} s: paused {pause_s:.1f} s", flush=True)

    def fail_over(self, fault):
        """Depose the primary, wait until it has rejoined, and return the pause in writes on the other machines."""
        self.end_probations()
        self.machine_of("sync standby")
        before = self.await_commits(1, lambda each: each.is_direct)
        is_elsewhere = lambda each: each.machine != before.machine and not each.is_direct
        if self.redirects:
            self._wait(lambda: set(self._peers.values()) == {self.machines[before.machine].address}, "direct connections")
        began_s = time.monotonic()
        with getattr(self, fault)(before.machine):
            self.await_commits(OVERLAP_COMMITS, lambda each: is_elsewhere(each) and each.timeline > before.timeline)
        self.await_health()
        self.check()
        pause_s = longest_pause_s(filter(is_elsewhere, self.commits), began_s)
        print(f"{time.strftime('%X')} {fault} of {before.machine}: writes paused for {pause_s:.1f} s", flush=True)
        return pause_s

    def check(self):
        commits = list(self.commits)
        rows = self._wait(lambda: self.query(1, "SELECT id FROM commits"), "the rows")
        found = violations(commits, {row for (row,) in rows})
        assert not found, found[:10]

    @contextmanager
    def kill(self, number):
        count = self.verdicts(number)
        with self.partition(number):  # a machine without power resets no connection
            self.machines[number].cut_power()
            yield
        if self.verdicts(number) > count:
            self._verdicts_at_reboot[number] = self.verdicts(number)
        self.machines[number].start("loggos node --config /etc/loggos/node.toml", until=SERVES)

    @contextmanager
    def partition(self, number):
        self._network.ip(self._network.switch, f"link set port{number} nomaster")
        self.cut_s = time.monotonic()
        yield
        self._network.ip(self._network.switch, f"link set port{number} master br0")

    @contextmanager
    def kill_with_lagging_successor(self, number):
        """Kill the primary's machine after some WAL has reached only its asynchronous standby."""
        standby = self.machine_of("sync standby")
        other = self.machine_of("standby")
        received = lambda machine: self.query(machine, "SELECT pg_last_wal_receive_lsn() - '0/0'", is_direct=True)
        with self._dropping(standby, incoming=f"ip saddr {self.machines[number].address} tcp sport {self._ports[number]}"):
            wait_for(lambda: received(other) > received(standby), "WAL that the synchronous standby lacks")
            with self.kill(number):
                yield

    @contextmanager
    def kill_two(self, number):
        """Kill a machine, and then another one as soon as an agent has acted on the verdict."""
        count = len(self.releases())
        second = self.machine_of("primary" if number == self.machine_of("sync standby") else "sync standby")
        with self.kill(number):
            wait_for(lambda: len(self.releases()) > count, "the fail-over's start", DEADLINE_S)
            with self.kill(second):
                yield

    @contextmanager
    def _dropping(self, number, incoming="", outgoing=""):
        """Drop those of a machine's packets on the network that match an expression of nftables."""
        chains = [("input", "iifname", incoming), ("output", "oifname", outgoing)]
        chain = "chain {0} {{ type filter hook {0} priority 0; {1} eth0 {2} drop; }}"
        rules = "\n".join(chain.format(hook, side, match) for hook, side, match in chains if match)
        self.machines[number].run(f"echo 'table ip fault {{\n{rules}\n}}' | nft -f -")
        yield
        self.machines[number].run("nft delete table ip fault")

    def wrong_verdict(self, number):
        """Have a machine declared gone whose instance stays reachable."""
        return self._dropping(number, f"tcp dport {PEER_PORT}", f"tcp dport {PEER_PORT}")

    def deaf(self, number):
        return self._dropping(number, incoming="ip protocol tcp")

    def mute(self, number):
        return self._dropping(number, outgoing="ip protocol tcp")

    @contextmanager
    def partial_partition(self, number):
        """Cut the link between the primary and its synchronous standby, and have one of them declared gone."""
        other = self.machine_of("primary" if number == self.machine_of("sync standby") else "sync standby")
        with self._dropping(other, incoming=f"ip saddr {self.machines[number].address}"), self.wrong_verdict(number):
            yield

    @contextmanager
    def freeze(self, number):
        """Pause a machine as a hypervisor does, which silences its kernel too."""
        with self.partition(number), self.pause(number):
            yield

    def pause(self, number):
        return suspended(self.processes(number)[::-1])

    def pause_patroni(self, number):
        return suspended(self.processes(number, "patroni.yml"))

    @contextmanager
    def switchover(self, number):
        self.machines[number].run("loggos db switchover shop.db")
        yield

    @contextmanager
    def update(self, number):
        self.machines[number].run("loggos fleet restart shop.db")
        yield


@contextmanager
def running_site(root, **options):
    with ExitStack() as stack:
        yield Site(stack, root, may_redirect(), **options)
