"""Simulates one seed of the file service. Clients work under faults, after which every file must be repaired and readable."""

import asyncio
from dataclasses import dataclass, field

from loggos.sim.checkers.history import Violation
from tests.files.simulation.disks import Disks
from tests.files.simulation.kit import Client, FilesCluster, SmallFiles
from tests.files.simulation.users import SHARED, User, judge_shared
from tests.sim.services.faults import FAULTS, crash
from tests.sim.services.run import ServiceRun

USERS = 3


async def rot(run, host, for_s):
    run.disks.rot_some(run.cluster.hosts.index(host) + 1)


async def wipe(run, host, for_s):
    run.disks.wipe(run.cluster.hosts.index(host) + 1)


async def slow_disk(run, host, for_s):
    host.device.faults.sync_s = 0.15
    run.env.loop.call_later(for_s, setattr, host.device.faults, "sync_s", 0.0, context=run.env.context)


async def depose(run, host, for_s):
    """Slow down every disk, and crash the leader while changes are in flight, so that its successor completes them late."""
    for each in run.cluster.hosts:
        await slow_disk(run, each, 2)
    await asyncio.sleep(run.draws.uniform(0.3, 0.8))
    await crash(run, run.cluster.leader() or host, 0.5)


@dataclass
class Run(ServiceRun):
    SERVICE = SmallFiles
    CLUSTER = FilesCluster
    USER = User
    FAULTS = {**FAULTS, "rot": rot, "more rot": rot, "wipe": wipe, "wipe again": wipe, "slow disk": slow_disk}
    FAULTS |= {"depose": depose, "depose again": depose}
    GAP_S = 1.5

    users: list = field(default_factory=list)
    found: dict = field(default_factory=dict)
    is_ending: bool = False

    def violate(self, rule, what):
        self.found.setdefault(rule, f"at {self.env.loop.time():.2f} s {what}")

    def judged(self):
        return [Violation(*each) for each in self.found.items()]

    def violations_so_far(self):
        return [*self.violations, *self.judged()]

    def client(self, ports, name, patience_s):
        draws = self.env.rng(name)
        return Client(ports, self.cluster, lambda: draws.randint(1, self.NODES), patience_s)

    def begin(self):
        self.disks = Disks(self)

        async def user(ports):
            number = len(self.users)
            self.users.append(self.USER(self, self.client(ports, f"client {number}", (1, 3, 10)[number % 3]), number))
            await self.users[-1].work()

        async def witness(ports):
            while True:
                await asyncio.sleep(0.25)
                self.disks.look()

        for number in range(USERS):
            self.begin_client(f"c{number}", user)
        self.begin_client("witness", witness)

    def is_served_since(self, at_s):
        return len(self.users) == USERS and all(user.served_s > at_s for user in self.users)

    async def end(self):
        self.is_ending = True
        await self.until(lambda: all(user.has_ended for user in self.users), "users have not ended")
        if not self.found and not self.violations:
            await asyncio.wait([self.env.host("judge").start(self._judge, "judge")])
        await super().end()

    async def _judge(self, ports):
        client = self.client(ports, "judge", 30)
        await self.until(self._is_quiet, "a node is not back, or a lease has not ended")
        await client.insist("PUT", "/", "SCRUB")
        await self.until(self.disks.are_in_order, "replicas are not repaired, or garbage is not deleted")
        for user in self.users:
            user.client = client
            for path in user.known:
                await user.check(path, must_answer=True)
        shared = await client.request("GET", SHARED, "OPEN")
        for what in judge_shared(shared.body if shared.is_done else b"", self.users):
            self.violate("shared", what)
        if not (await client.insist("GET", "/", "FSCK")).json["healthy"]:
            self.violate("healthy", "all is whole, and fsck does not say so")

    def _is_quiet(self):
        machine = self.cluster.machine()
        return (
            machine
            and all(store.accepts_replicas for store in machine.blocks.stores)
            and not any(e.file for e in machine.leases.all)
        )


@dataclass
class FiveNodes(Run):
    """A run on five nodes, so that a spare node is available to replace a lost replica."""

    NODES = 5
    GAP_S = 1.0
