"""The workloads of a simulated fleet, and the user who changes them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import NotReadyError, OverloadedError
from loggos.base.state_machine import Command
from loggos.fleet.agent.agent import Agent
from loggos.fleet.specs.workloads import READY_TCP, Kind, Resources, Timing, WorkloadSpec
from loggos.fleet.state.commands import Apply, Revert, Scale, Stop
from loggos.node.registrations.state_machine import MEMBERS, CancelDrain, Drain, SetMaintenance, StartDrain
from loggos.sim.environment.trace import RandomStream
from tests.fleet.simulation.node import SimMachine
from tests.fleet.simulation.runner import CRASH, MISSING, SERVE, STAY_UNREADY, WORK

TIMING: Final = Timing(start_ms=3_000, drain_ms=6_000, stop_ms=1_000, replace_ms=4_000, lease_ms=6_000)
ANSWER_S: Final = 1.0  # for which the user waits before trying another agent

# At their largest these need 2,100 of the three nodes' 2,250 millicores. So all fit in the end, but not while a node is away.
API: Final = WorkloadSpec("api", Kind.SERVICE, (SERVE,), Resources(200, 10, 10), TIMING, count=2, ready=READY_TCP)
SINGLE: Final = replace(API, name="single", count=1, is_exclusive=True)
EDGE: Final = replace(API, name="edge", resources=Resources(100, 10, 10), is_on_every_node=True, port=80, priority=1)
REPORT: Final = WorkloadSpec("report", Kind.TASK, (WORK,), API.resources, TIMING, 1, is_exclusive=True, cron="*/4 * * * * *")
GANG: Final = WorkloadSpec("gang", Kind.TASK, (WORK,), API.resources, TIMING, 2, is_gang=True, retries=1)
SERVICES: Final = (API, SINGLE, EDGE)
API_REPLICAS_MAX: Final = 5


class User:
    """Sends one command at a time, to any agent, until one has answered."""

    def __init__(self, sites: Sequence[SimMachine], draws: RandomStream) -> None:
        self._sites = sites
        self._draws = draws
        self._version = 0

    async def propose(self, command: Command) -> None:
        while True:
            api = self._draws.choice(self._sites).api
            if api is not None and await api.call(partial(api.agent.propose, command), ANSWER_S) is not None:
                return
            await asyncio.sleep(0.1)

    async def apply(self, *specs: WorkloadSpec, program: str = "") -> None:
        """Apply another version of each workload."""
        self._version += 1
        versions = [replace(spec, command=(program or spec.command[0], str(self._version))) for spec in specs]
        await self.propose(Apply(tuple(versions)))

    async def set_draining(self, site: SimMachine, is_draining: bool) -> None:
        command = StartDrain(Drain(site.node)) if is_draining else CancelDrain(site.node)
        await self._repeat(command, lambda: site.ledger.machine.nodes[site.node].is_draining == is_draining)

    async def set_maintenance(self, site: SimMachine, is_on: bool) -> None:
        await self._repeat(
            SetMaintenance(site.node, is_on), lambda: site.ledger.machine.nodes[site.node].is_in_maintenance == is_on
        )

    async def _repeat(self, command: Command, is_done: Callable[[], bool]) -> None:
        async def send(agent: Agent) -> None:
            with suppress(NotReadyError, OverloadedError):
                agent.log.propose(MEMBERS, command.encoded())

        while not is_done():
            if api := self._draws.choice(self._sites).api:
                await api.call(partial(send, api.agent), ANSWER_S)
            await asyncio.sleep(0.2)

    async def change_something(self) -> None:
        draws = self._draws
        service = draws.choice(SERVICES)
        match draws.randrange(10):
            case 0 | 1:
                await self.apply(service)
            case 2:
                await self.apply(service, program=draws.choice((CRASH, STAY_UNREADY, MISSING)))
            case 3 | 4:
                await self.propose(Scale(API.name, draws.randint(0, API_REPLICAS_MAX)))
            case 5:
                await self.apply(draws.choice((GANG, REPORT)))
            case 6:
                stopped = draws.choice((*SERVICES, GANG, REPORT))
                await self.propose(Stop(stopped.name, is_removed=draws.chance(0.5)))
                if draws.chance(0.7):
                    await asyncio.sleep(draws.uniform(0, 1))
                    await self.apply(stopped)
            case 7:
                await self.propose(Revert(service.name))
            case 8:
                site = draws.choice(self._sites)
                await self.set_maintenance(site, not site.ledger.machine.nodes[site.node].is_in_maintenance)
            case _:
                site = draws.choice(self._sites)
                await self.set_draining(site, not site.ledger.machine.nodes[site.node].is_draining)
