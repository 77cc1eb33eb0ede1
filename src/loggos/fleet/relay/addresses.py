"""Tells the node's relay where the services are that the node's tasks use, and gives those tasks their addresses."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.agent.probes import checks_of
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.relay.targets import Rank, Target
from loggos.fleet.runner.interface import Launch, RunnerUnavailableError
from loggos.fleet.runner.protocol import Message
from loggos.fleet.runner.settings import LOOPBACK
from loggos.fleet.specs.uses import address_variables, expand, variable_prefix
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.table_rows import Task, TaskState

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.agent.config import FleetConfig
    from loggos.fleet.state.tables import FleetTables

REPEAT_S: Final = 2.0  # for a call that failed, and for a runner that has restarted

Ports = dict[str, dict[str, int]]  # by service and the port's name


def targets_of(tables: FleetTables, service: str) -> Iterator[Target]:
    """Yield the replicas that may have connections."""
    for task in tables.open_tasks_of(service):
        if task.port and not task.is_orphaned and (node := tables.nodes.get(task.node)):
            check = checks_of(tables, task).primary
            primary = (tables.spec_of(task).primary, check.host, check.scheme) if check else ("", "", "")
            steady = managed_of(tables.spec_of(task)).steady_pattern
            yield Target(task.id, node.offer.host, {"": task.port, **dict(task.ports)}, _rank(tables, task), *primary, steady)


def relayed_services(tables: FleetTables, specs: list[WorkloadSpec], former: Ports, section: FleetConfig) -> dict[str, Message]:
    """Return the services that a node's runner must serve for tasks with these specifications."""
    services: dict[str, Message] = {}
    for name in {used for spec in specs for used in _reached(spec)}:
        named = tables.spec_of(row).ports if (row := tables.workloads.get(name)) else ()
        # A launch that was prepared before a restart of the runner has the former ports.
        ports = dict.fromkeys(("", *named), 0) | former.get(name, {})
        services[name] = {"ports": ports, "targets": msgspec.to_builtins(list(targets_of(tables, name)))}
        if row and managed_of(tables.spec_of(row)).steady_pattern:  # its own probe is not worth the checks
            services[name]["direct"] = section.direct_connections and any(name in spec.uses for spec in specs)
    return services


def _reached(spec: WorkloadSpec) -> tuple[str, ...]:
    return (*spec.uses, spec.name) if managed_of(spec).checks_own_address else spec.uses


def _rank(tables: FleetTables, task: Task) -> Rank:
    if task.is_published:
        return Rank.READY if tables.is_visible(task) else Rank.SILENT
    return Rank.DRAINING if task.is_ready and task.state is TaskState.DRAINING else Rank.UNFIT


class Addresses:
    """Keeps one node's relay up to date through `relay`, which is the runner's call."""

    def __init__(self, agent: Agent, relay: Callable[[Mapping[str, Message]], Awaitable[Ports]]) -> None:
        self._agent = agent
        self._relay = relay
        self._ports: Ports = {}
        self._sent: dict[str, Message] | None = None
        self._in_order = asyncio.Lock()
        agent.env.spawner.spawn(self._follow(), "addresses")

    async def provide(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Add the addresses of what a task uses, unless it sets those variables itself. This is a launch step."""
        if not _reached(spec):
            return launch
        await self._send()
        variables: dict[str, str] = {}
        for used in _reached(spec):
            if used not in self._ports:
                raise LaunchError("it has ended before it started")
            if used in spec.uses:
                variables |= address_variables(variable_prefix(spec, used), LOOPBACK, self._ports[used])
            else:
                variables["LOGGOS_STABLE_PORT"] = str(self._ports[used][""])
        return replace(launch, environment={**variables, **launch.environment})

    async def _follow(self) -> None:
        agent = self._agent
        changed = asyncio.Event()
        agent.on_change.append(changed.set)
        while not await agent.catch_up():  # a mirror that is behind would close addresses that are in use
            pass
        repeat_at_s = 0.0
        while True:
            changed.clear()
            if self._services() != self._sent or (self._sent and repeat_at_s <= agent.env.loop.time()):
                repeat_at_s = agent.env.loop.time() + REPEAT_S
                with suppress(RunnerUnavailableError):  # which the monitor and the launches report
                    await self._send()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(repeat_at_s if self._sent else None):
                    await changed.wait()

    async def _send(self) -> None:
        async with self._in_order:
            self._sent = self._services()
            self._ports = await self._relay(self._sent)

    def _services(self) -> dict[str, Message]:
        machine = self._agent.machine
        specs = [machine.spec_of(task) for task in machine.tasks_on(self._agent.config.id)]
        return relayed_services(machine, specs, self._ports, self._agent.section)


async def expand_variables(task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
    """Replace ${NAME} in the `env` of a workload that uses a service, but never in a secret. This is the last launch step."""
    variables = launch.environment
    written = {name: expand(value, variables) for name, value in spec.environment if spec.uses and variables.get(name) == value}
    return replace(launch, environment={**variables, **written})
