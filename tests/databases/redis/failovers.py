"""A replicated Redis on three secured machines of namespaces, with writers and faults. bench/redis_failover.py uses it too.

Each machine has three writers in its network, which no fault stops. Two use the stable address: one keeps its connection, and the
other connects for each write. The third connects straight to the machine's instance, so that the address cannot hide a second
primary. Only one primary's writes survive, so a write that a second one has acknowledged shows as lost.
"""

import asyncio
import ctypes
import json
import os
import random
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import pairwise
from typing import NamedTuple

import psutil

from loggos.bench.network_faults import CLONE_NEWNET
from loggos.databases.redis.connection import FAILURES, Connection
from loggos.databases.redis.volume import RECORD
from loggos.fleet.managed.redis.names import INSTANCE_FILE
from tests.databases.postgres import failovers
from tests.docs.procedures.deployment import SERVES, join_commands

FAULTS = ("kill", "partition", "pause", "wrong_verdict")
PLANNED = ("switchover", "update")
SEEDED_FAULTS = ("kill", "partition", "pause", "freeze", "one_way", "partial", "wrong_verdict")
SEEDED_LENGTHS_S = (1, 2, 4, 8, 30)
COVERING_SEEDS = 2 * len(SEEDED_FAULTS)  # These apply each fault to the primary: first alone, and then with a second death.
PEER_PORT = 2185
WRITES_PER_S = 50  # of each writer
FLEET_FILE = """
[application]
name = "shop"

[service.web]
command = "sleep 3600"
code = false
every_node = true
healthy_after = "0s"
uses = ["redis"]

[redis.redis]
replicas = {replicas}
"""


class Write(NamedTuple):
    member: str
    machine: int | None  # None if it has not passed the stable address
    sent_s: float
    acknowledged_s: float


class Outcome(NamedTuple):
    """`lost` has the times at which the lost writes were acknowledged, counted from the fault."""

    pause_s: float
    lost: list[float]
    failures: list[str]  # of the writers that connect for each write


class Site(failovers.Site):
    """It has the machines and the faults of PostgreSQL's site."""

    def _set_up(self, stack, *_):
        self.writes = []
        self.failures = []
        self.variables = {}
        first, *others = self.machines.values()
        for machine, command in zip(others, join_commands(first.start("loggos init", until="loggos members ls")), strict=True):
            machine.start(command, until=SERVES)
        first.until("test $(loggos members ls | grep -cE ' (leader|voter) +up') = 3")
        first.until("loggos status")
        for number, machine in self.machines.items():
            self._networks[number] = os.open(f"/proc/{machine.server.pid}/ns/net", os.O_RDONLY)
            stack.callback(os.close, self._networks[number])
        self.apply(replicas=3)
        self._wait(lambda: len(self.variables) == 3, "the application on each machine")
        for number in self.machines:
            for writer in self._write, self._visit, self._write_directly:
                threading.Thread(target=self._within, args=(number, writer(number)), daemon=True).start()
        self.await_health()
        self._wait(lambda: any(each.machine is None for each in self.writes), "a write straight to the primary")

    def apply(self, replicas):
        self.machines[1].path("fleet.toml").write_text(FLEET_FILE.format(replicas=replicas))
        self.machines[1].run("loggos fleet apply --detach")

    def _find_addresses(self):
        for number, machine in self.machines.items():
            for process in self.processes(number, "sleep 3600"):
                with suppress(OSError, psutil.Error, KeyError):
                    variables = process.environ()
                    if not self._authority.exists():
                        self._authority.write_text(machine.path(variables["REDIS_CA_FILE"]).read_text())
                    if "REDIS_URL" in variables:
                        self.variables[number] = variables
            for process in self.processes(number, "redis.launcher"):
                with suppress(psutil.Error, KeyError):
                    self._ports[number] = process.environ()["PORT"]

    def _within(self, number, work):
        assert not ctypes.CDLL(None).setns(self._networks[number], CLONE_NEWNET)
        return asyncio.run(work)

    def _connect_redis(self, number, is_direct=False):
        host, port, *login = (self.variables[number][f"REDIS_{part}"] for part in ("HOST", "PORT", "USER", "PASSWORD"))
        if is_direct:
            host = self.machines[number].address
            port = self._ports[number]
        return closing(Connection(host, int(port), ssl.create_default_context(cafile=self._authority), *login, timeout_s=60))

    async def _write(self, number):
        while not self._is_over.wait(0.1):
            with suppress(*FAILURES), self._connect_redis(number) as redis:
                while not self._is_over.wait(1 / WRITES_PER_S):
                    await self._add(number, redis)

    async def _write_directly(self, number):
        while not self._is_over.wait(0.25):
            with suppress(*FAILURES, KeyError), self._connect_redis(number, is_direct=True) as redis:
                while not self._is_over.wait(1 / WRITES_PER_S):
                    await self._add(None, redis)

    async def _visit(self, number):
        while not self._is_over.wait(0.1):
            try:
                with self._connect_redis(number) as redis:
                    await self._add(number, redis)
            except FAILURES as error:
                self.failures.append((time.monotonic(), number, f"machine {number}: {error!r}"))

    async def _add(self, number, redis):
        member, sent_s = str(next(self._rows)), time.monotonic()
        await redis.call("SADD", "written", member)
        self.writes.append(Write(member, number, sent_s, time.monotonic()))

    async def _members(self):
        with suppress(*FAILURES), self._connect_redis(1) as redis:
            return set(await redis.call("SMEMBERS", "written"))
        return None

    def await_writes(self, *numbers):
        since_s = time.monotonic()
        self._wait(lambda: {each.machine for each in self.writes if each.sent_s > since_s} >= set(numbers), "writes")

    def shown(self):
        return json.loads(self.machines[1].run("loggos db show shop.redis --json"))

    def await_health(self, replicas=3):
        """Wait until every machine's address works and every instance is in sync. Return the primary's machine."""
        self.await_writes(*self.machines)
        self.machines[1].until("loggos fleet ls | grep shop.redis | grep -w ready")
        is_healthy = lambda view: view["state"] == "ready" and len(view["instances"]) == replicas and view
        view = self._wait(lambda: is_healthy(self.shown()), "the state ready")
        return next(each["node"] for each in view["instances"] if each["role"] == "primary")

    def outcome(self, began_s, machines):
        """Return the longest pause of some machines' writers since a time, and the writes that were lost since the last call."""
        writes = self.writes[:]
        del self.writes[: len(writes)]
        with ThreadPoolExecutor(1) as thread:
            kept = self._wait(lambda: thread.submit(self._within, 1, self._members()).result(), "the members")
        times = sorted(each.acknowledged_s for each in writes if each.machine in machines)
        pause_s = max(later - earlier for earlier, later in pairwise(times) if later > began_s)
        failures = [error for failed_s, number, error in self.failures if failed_s > began_s and number in machines]
        return Outcome(pause_s, [each.acknowledged_s - began_s for each in writes if each.member not in kept], failures)

    def fail_over(self, fault, hits_standby=False):
        """Apply a fault to the primary's machine or to a standby's, and wait until its instance has rejoined."""
        primary = self.await_health()
        if hits_standby:
            primary = primary % 3 + 1
        others = self.machines.keys() - {primary}
        self._began_s = time.monotonic()
        with getattr(self, fault)(primary):
            self.await_writes(*others)
        self.await_health()
        outcome = self.outcome(self._began_s, self.machines if fault in PLANNED else others)
        print(f"{time.strftime('%X')} {fault} of {primary}: {outcome}", flush=True)
        return outcome

    @contextmanager
    def partition(self, number):
        with super().partition(number):
            self._began_s = time.monotonic()
            yield

    @contextmanager
    def dropping(self, number, *matches):
        """Have a machine drop the incoming packets that meet any of these conditions of nftables."""
        nft = ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self._networks[number]}", "nft", "-f", "-"]
        table = f"table ip fault{next(self._rows)}"
        rules = "".join(f'iifname "eth0" {match} drop; ' for match in matches)
        chain = f"chain input {{ type filter hook input priority filter; {rules}}}"
        subprocess.run(nft, input=f"{table} {{\n{chain}\n}}\n", text=True, check=True)
        try:
            yield
        finally:
            subprocess.run(nft, input=f"delete {table}\n", text=True, check=True)

    @contextmanager
    def wrong_verdict(self, number):
        """Silence only the node's peer port, until its instance has left the in-sync set."""
        with self._silent_peer_port(number):
            self._wait(lambda: self._has_left(number), "an instance that is out of sync")
            yield

    def _has_left(self, number):
        own, other = self._record(number), self._record(number % 3 + 1)
        return own["replica"] not in other["in_sync"][2]

    def _record(self, number):
        variables = self.processes(number, "redis.launcher")[-1].environ()
        read = lambda folder, name: json.loads(self.machines[number].path(f"{variables[folder]}/{name}").read_text())
        return read("LOGGOS_VOLUME_DATA", RECORD) | read("LOGGOS_SECRETS", INSTANCE_FILE)["own"]

    def one_way(self, number):
        return self.dropping(number, "ip protocol tcp")

    def partial(self, number):
        return self.dropping(number, f"ip saddr {self.machines[number % 3 + 1].address}")

    def suffer(self, seed):
        """Apply a seeded fault for 1 to 30 s, and often a second one during the fail-over. Return the lost writes."""
        chance = random.Random(seed)
        fault = SEEDED_FAULTS[seed % len(SEEDED_FAULTS)]
        primary = self.await_health()
        if seed < COVERING_SEEDS:
            first = primary
            second_fault = "kill" if seed >= len(SEEDED_FAULTS) else None
        else:
            first = chance.choice([primary, primary % 3 + 1])
            second_fault = chance.choice(["kill", "partition", "pause", "freeze", "one_way", "partial", "_silent_peer_port"])
        second = chance.choice(sorted(self.machines.keys() - {first}))
        began_s = time.monotonic()
        with ExitStack() as stack:
            stack.enter_context(getattr(self, fault)(first))
            print(f"{time.strftime('%X')} seed {seed}: {fault} of {first}, while {primary} is the primary", flush=True)
            if second_fault:
                if fault != "wrong_verdict":  # which has waited for the election
                    time.sleep(chance.uniform(1.4, 2.4))  # when the verdict comes, and the election runs
                stack.enter_context(getattr(self, second_fault)(second))
                print(f"{time.strftime('%X')} and {second_fault} of {second}", flush=True)
            time.sleep(SEEDED_LENGTHS_S[seed % len(SEEDED_LENGTHS_S)])
        self.await_health()
        return self.outcome(began_s, self.machines).lost

    def _silent_peer_port(self, number):
        return self.dropping(number, f"tcp dport {PEER_PORT}", f"tcp sport {PEER_PORT}")

    @contextmanager
    def switchover(self, number):
        self.machines[number].run("loggos db switchover shop.redis")
        yield

    @contextmanager
    def update(self, number):
        self.machines[number].run("loggos fleet restart shop.redis")
        yield


@contextmanager
def running_site(root):
    with ExitStack() as stack:
        yield Site(stack, root)
