"""A node's proxy: it follows the services as client/fleet/service.py does, and keeps requests open on their replicas."""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.base.addresses import split_address
from loggos.client.fleet.service import HOLDING_WAIT_MS, REPLY_S, RETRY_S, TRAFFIC_WAIT_MS
from loggos.fleet.agent.endpoints import MOVE_S
from loggos.node.api import Call
from loggos.protocols.service_watch import SERVICE_WATCH, WAIT_MS_MAX, Listing, Outcomes, Traffic, Watch, usable_addresses
from loggos.security.access import Client
from loggos.security.grants import ANONYMOUS
from tests.fleet.simulation.node import SimMachine
from tests.fleet.simulation.runner import RETURN_500, Process

REQUEST_GAP_S: Final = 0.4
SHORT_S: Final = (0.01, 0.6)
LONG_S: Final = (1.0, 5.0)
LONG_SHARE: Final = 0.15
CALLER: Final = Call(ANONYMOUS, Client("sim", ""))


class Request(NamedTuple):
    address: str
    process: Process
    ends_s: float


class Proxy:
    """Like the real one it outlives its node's processes, and ends with its host."""

    def __init__(self, home: SimMachine, sites: list[SimMachine]) -> None:
        self.home = home
        self._env = home.host.env
        self._draws = self._env.rng(f"proxy {home.node}")
        self._sites = {site.host.address: site for site in sites}
        self.is_overloaded = False  # it reports its replicas as full
        self._starts = 0
        self._tasks: list[asyncio.Task[None]] = []
        self._requests: list[Request] = []
        self._heard_s = 0.0  # when it last got a listing from a live agent
        self._stranded_until_s = 0.0  # the end of its last wait for an agent whose host had lost power

    def start(self) -> None:
        if not self._tasks:
            self._starts += 1
            self._listing = Listing(0, ())
            self._traffic: dict[str, Traffic] = {}
            self._agents = sorted(self._sites.values(), key=lambda site: site is not self.home)
            self._tasks = [asyncio.ensure_future(self._watch()), asyncio.ensure_future(self._send_requests())]

    def stop(self) -> None:
        for task in self._tasks:
            if task.done():
                task.result()
            task.cancel()
        self._tasks = []
        self._requests = []

    def open_requests(self) -> list[Request]:
        now_s = self._env.loop.time()
        self._requests = [request for request in self._requests if request.ends_s > now_s and request.process.is_alive]
        return self._requests

    def is_live(self) -> bool:
        """Return whether a drain must wait for this proxy. It need not in two cases.

        The proxy has been without a live agent for longer than one move to another takes. Or it still waits for an agent whose
        host lost power: a simulated host boots faster than a poll times out, which the fleet does not allow for.
        """
        now_s = self._env.loop.time()
        return self._stranded_until_s < now_s <= self._heard_s + WAIT_MS_MAX / 1000 + MOVE_S

    def _reaches(self, site: SimMachine) -> bool:
        network = self._env.network
        names = (self.home.host.name, site.host.name)
        return network.is_up(site.host.name) and not any(
            network.is_cut(network.link_between(*way)) for way in (names, names[::-1])
        )

    def _is_isolated(self) -> bool:
        others = [site for site in self._sites.values() if site is not self.home]
        return bool(others) and not any(map(self._reaches, others))

    async def _send_requests(self) -> None:
        while True:
            await asyncio.sleep(self._draws.expovariate(1 / REQUEST_GAP_S))
            addresses = [address for service in self._listing.services for address in usable_addresses(service.replicas)]
            if not addresses:
                continue
            address = self._draws.choice(addresses)
            host, port = split_address(address)
            site = self._sites[host]
            if self._reaches(site) and (process := site.runner.serving(port)):
                lasts_s = self._draws.uniform(*(LONG_S if self._draws.chance(LONG_SHARE) else SHORT_S))
                if not process.is_hung:  # otherwise its visitor leaves
                    self._requests.append(Request(address, process, self._env.loop.time() + lasts_s))
                self._count(address, process)

    def _count(self, address: str, process: Process) -> None:
        service = process.launch.name
        has_failed = process.program == RETURN_500
        counts = self._traffic.get(service, Traffic()).replicas
        before = counts.get(address, Outcomes())
        after = Outcomes(before.succeeded + (not has_failed), before.failed + has_failed)
        if process.is_hung:
            after = Outcomes(before.succeeded, before.failed, before.unanswered + 1)
        if self.is_overloaded:
            after = replace(after, waiting_ms=100, is_full=True)
        self._traffic = {**self._traffic, service: Traffic(replicas={**counts, address: after}, has_queue=True)}

    async def _watch(self) -> None:
        failures = 0
        for sequence in range(1, 1 << 62):
            busy = {request.address for request in self.open_requests()}
            replicas = [replica for service in self._listing.services for replica in service.replicas]
            holding = tuple(replica.task for replica in replicas if not replica.is_published and replica.address in busy)
            wait_ms = HOLDING_WAIT_MS if holding else TRAFFIC_WAIT_MS if busy else WAIT_MS_MAX
            name = f"{self.home.node}.{self._starts}"
            watch = Watch(name, sequence, index=self._listing.index, holding=holding, traffic=self._traffic, wait_ms=wait_ms)
            listing = await self._call(watch)
            failures = failures + 1 if listing is None else 0
            if listing is not None and listing.index >= self._listing.index:
                self._listing = listing
                if listing.is_live:
                    if not self._is_isolated():  # an agent takes seconds to notice that
                        self._heard_s = self._env.loop.time()
                    continue
            self._agents.append(self._agents.pop(0))
            if failures != 1:
                await asyncio.sleep(RETRY_S)

    async def _call(self, watch: Watch) -> Listing | None:
        """Call the first agent that accepts a connection, and put it first."""
        await asyncio.sleep(self._draws.uniform(0.0002, 0.003))
        site = next((each for each in self._agents if each.api is not None and self._reaches(each)), None)
        if site is None or (api := site.api) is None:
            return None
        self._agents.sort(key=lambda each: each is not site)
        timeout_s = watch.wait_ms / 1000 + REPLY_S
        deadline_s = self._env.loop.time() + timeout_s
        listing: Listing | None = await api.call(lambda: api.routes[SERVICE_WATCH.name].handler(CALLER, watch), timeout_s)
        if self._reaches(site):
            return listing
        if not self._env.network.is_up(site.host.name):
            self._stranded_until_s = deadline_s
        await asyncio.sleep(deadline_s - self._env.loop.time())
        return None
