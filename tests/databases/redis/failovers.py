"""A replicated Redis on three secured machines of namespaces, with writers and faults. bench/redis_failover.py uses it too.

Each machine has a writer in its network, which uses the stable address, and which no fault stops.
"""

import asyncio
import ctypes
import json
import os
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import pairwise
from typing import NamedTuple

import psutil

from loggos.bench.network_faults import CLONE_NEWNET
from loggos.databases.redis.connection import FAILURES, Connection
from tests.databases.postgres import failovers
from tests.docs.procedures.deployment import SERVES, join_commands

FAULTS = ("kill", "partition")
PLANNED = ("switchover", "update")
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
    machine: int
    sent_s: float
    acknowledged_s: float


class Outcome(NamedTuple):
    """`lost` has the times at which the lost writes were acknowledged, counted from the fault."""

    pause_s: float
    lost: list[float]


class Site(failovers.Site):
    """It has the machines and the faults of PostgreSQL's site."""

    def _set_up(self, stack):
        self.writes = []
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
            threading.Thread(target=self._within, args=(number, self._write(number)), daemon=True).start()
        self.await_health()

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

    def _within(self, number, work):
        assert not ctypes.CDLL(None).setns(self._networks[number], CLONE_NEWNET)
        return asyncio.run(work)

    def _connect_redis(self, number):
        host, port, *login = (self.variables[number][f"REDIS_{part}"] for part in ("HOST", "PORT", "USER", "PASSWORD"))
        return closing(Connection(host, int(port), ssl.create_default_context(cafile=self._authority), *login, timeout_s=60))

    async def _write(self, number):
        while not self._is_over.wait(0.1):
            with suppress(*FAILURES), self._connect_redis(number) as redis:
                while not self._is_over.wait(1 / WRITES_PER_S):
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
        return Outcome(pause_s, [each.acknowledged_s - began_s for each in writes if each.member not in kept])

    def fail_over(self, fault):
        """Depose the primary, and wait until it has rejoined."""
        primary = self.await_health()
        others = self.machines.keys() - {primary}
        self._began_s = time.monotonic()
        with getattr(self, fault)(primary):
            self.await_writes(*others)
        self.await_health()
        outcome = self.outcome(self._began_s, others)
        print(f"{time.strftime('%X')} {fault} of {primary}: a pause of {outcome.pause_s:.1f} s, {len(outcome.lost)} writes lost")
        return outcome

    @contextmanager
    def partition(self, number):
        with super().partition(number):
            self._began_s = time.monotonic()
            yield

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
