"""Sends the node's relay the replicas of the services that the node's tasks use, and gives those tasks their addresses.

The *relay* runs in the node's runner. It listens on a loopback port for each port of a used service, and passes connections on to
that service's replicas, its *targets*. A service's main port has the name "". On a secured cluster, a database also has an
*encrypting port*, at which the relay adds TLS for a client that uses none.

This code runs in the node's *agent* process, which follows the cluster's replicated state. A `Launch` has the runner's
instructions to start one task. An *authority* is the certificate of a database's CA.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.agent.probes import checks_of
from loggos.fleet.managed.registry import DATABASES, managed_of
from loggos.fleet.relay.names import service_names
from loggos.fleet.relay.targets import Rank, Target, encrypting_port
from loggos.fleet.rules.overlap import held_back
from loggos.fleet.runner.interface import Launch, RunnerUnavailableError
from loggos.fleet.runner.pool_settings import POOL_PORT, PoolSettings
from loggos.fleet.runner.protocol import Message
from loggos.fleet.runner.settings import LOOPBACK
from loggos.fleet.specs.uses import address_variables, has_relay_tls, pooled_address_variables, sets_up_tls, variable_prefix
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.table_rows import Task, TaskState

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.agent.config import FleetConfig
    from loggos.fleet.runner.client import RunnerClient
    from loggos.fleet.state.tables import FleetTables

RETRY_S: Final = 2.0  # after a call has failed
# The services are sent again this often, in case the runner has restarted. That is not urgent, because a restarted runner has no
# task until a launch, which sends the services anyway.
REPEAT_S: Final = 60.0
_ENCRYPTING_NAMES: Final = frozenset(encrypting_port(each.table) for each in DATABASES)

Ports = dict[str, dict[str, int]]  # the relay's loopback ports, by service and the port's name
AuthorityOf = Callable[[str], str]  # returns the CA of a database on a secured cluster
PoolOf = Callable[[WorkloadSpec], PoolSettings | None]  # returns the settings of a database's pool, if the node needs one


class _Wanted(NamedTuple):
    """The arguments of `RunnerClient.relay`."""

    services: dict[str, Message]
    names: dict[int, Message]


_NOTHING: Final = _Wanted({}, {})


def targets_of(tables: FleetTables, service: str, authority: str = "") -> Iterator[Target]:
    """Yield a service's replicas to which the relay may connect, or may still have connections.

    A replica is left out if it has no port yet, or if its node was removed or replaced.
    """
    held = held_back(tables, service)
    for task in tables.open_tasks_of(service):
        node = tables.nodes.get(task.node)
        if not task.port or task.is_orphaned or not node:
            continue
        spec = tables.spec_of(task)
        check = checks_of(tables, task).primary
        # The path, host and scheme of the HTTP check by which the relay finds the primary, if the service has one.
        primary_check = (spec.primary, check.host, check.scheme) if check else ("", "", "")
        managed = managed_of(spec)
        ports = {"": task.port, **dict(task.ports)}
        rank = Rank.UNFIT if task.id in held else _rank(tables, task)
        traits = (managed.steady_pattern, authority, managed.is_database)
        target = Target(task.id, node.offer.host, ports, rank, *primary_check, *traits)
        yield msgspec.structs.replace(target, is_gone=node.is_gone, stopping_text=managed.stopping_text)


def relayed_services(
    tables: FleetTables,
    specs: list[WorkloadSpec],
    former: Ports,
    section: FleetConfig,
    authority_of: AuthorityOf | None = None,
    known_by_name: Iterable[str] = (),
) -> dict[str, Message]:
    """Return, by service, the ports and targets that the relay must serve for tasks with these specifications.

    `former` has the relay's previous ports, `section` is the node's configuration, and `authority_of` is None without security.
    `known_by_name` are the further services for which containers have host names.
    """
    services: dict[str, Message] = {}
    for name in {used for spec in specs for used in _reached(spec)}.union(known_by_name):
        row = tables.workloads.get(name)
        named = tables.spec_of(row).ports if row else ()
        encrypting = _encrypting_port_of(tables, name) if authority_of is not None else ""
        authority = ""
        if authority_of is not None and encrypting:
            named = (*named, encrypting)
            authority = authority_of(name)
        # Port 0 lets the runner choose. Former ports are kept, because a launch prepared before a restart of the runner names
        # them.
        ports = dict.fromkeys(("", *named), 0) | former.get(name, {})
        ports.pop(POOL_PORT, None)  # which the relay does not serve
        services[name] = {"ports": ports, "targets": msgspec.to_builtins(list(targets_of(tables, name, authority)))}
        # Clients of such a database may bypass the relay, at the cost of frequent checks of the primary. That pays off only if a
        # task here uses the database, and not if the database merely tests its own address.
        if row and managed_of(tables.spec_of(row)).steady_pattern:
            services[name]["direct"] = section.direct_connections and any(name in spec.uses for spec in specs)
    return services


def _encrypting_port_of(tables: FleetTables, service: str) -> str:
    """Return the name of the encrypting port that a service has on a secured cluster, or "" if it is no database."""
    row = tables.workloads.get(service)
    if row is None:
        return ""
    managed = managed_of(tables.spec_of(row))
    return encrypting_port(managed.table) if managed.is_database else ""


def _reached(spec: WorkloadSpec) -> tuple[str, ...]:
    """Return the services that a workload's tasks connect to through the relay. A database may probe its own address."""
    return (*spec.uses, spec.name) if managed_of(spec).checks_own_address else spec.uses


def _rank(tables: FleetTables, task: Task) -> Rank:
    """Return a replica's place in the order in which replicas get connections.

    SILENT means ready, as of its agent's last report.
    """
    if task.is_published:
        return Rank.READY if tables.is_visible(task) else Rank.SILENT
    return Rank.DRAINING if task.is_ready and task.state is TaskState.DRAINING else Rank.UNFIT


class Addresses:
    """Keeps one node's relay up to date through its runner. `authority_of` is None without security."""

    def __init__(self, agent: Agent, runner: RunnerClient, authority_of: AuthorityOf | None, pool_of: PoolOf) -> None:
        self._agent = agent
        self._runner = runner
        self._authority_of = authority_of
        self._pool_of = pool_of
        self._ports: Ports = {}
        self._pools: dict[str, PoolSettings] = {}
        self._names: dict[int, Message] = {}  # that each container was given, by task
        self._sent: _Wanted | None = None  # what the runner has, or None if that is unknown
        self._in_order = asyncio.Lock()
        agent.env.spawner.spawn(self._follow(), "addresses")

    async def provide(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return a launch with the addresses of the services that the task uses added as variables.

        The task's own variables win.
        """
        if not _reached(spec) and spec.image is None:
            return launch
        encrypted = self._encrypted_for(spec)
        await self._send()
        variables: dict[str, str] = {}
        for used in _reached(spec):
            if used not in self._ports:  # The task has left this node's list meanwhile.
                raise LaunchError("it has ended before it started")
            if used in spec.uses:
                variables |= address_variables(variable_prefix(spec, used), LOOPBACK, self._ports_for(used, encrypted))
                if used in self._pools and task.id in self._pools[used]["clients"]:
                    variables |= pooled_address_variables(variable_prefix(spec, used), LOOPBACK, self._ports[used][POOL_PORT])
            else:
                # A database gets the port at which its own clients reach it.
                variables["LOGGOS_STABLE_PORT"] = str(self._ports[used][""])
        return replace(launch, environment={**variables, **launch.environment})

    def pools(self) -> dict[str, PoolSettings]:
        """Return the settings of the pools that the runner has accepted, by database."""
        return self._pools

    def passthrough_of(self, address: str) -> str:
        """If `address` is a database's encrypting port, return the address of its plain port. Otherwise return `address`."""
        for ports in self._ports.values():
            if any(address == f"{LOOPBACK}:{ports[name]}" for name in ports.keys() & _ENCRYPTING_NAMES):
                return f"{LOOPBACK}:{ports['']}"
        return address

    def _encrypted_for(self, spec: WorkloadSpec) -> dict[str, str]:
        """Return the name of the encrypting port of each database for which the relay must add TLS on behalf of this workload."""
        if self._authority_of is None or not has_relay_tls(spec):
            return {}
        without_tls = (used for used in spec.uses if not sets_up_tls(spec, used))
        return {used: port for used in without_tls if (port := _encrypting_port_of(self._agent.machine, used))}

    def _ports_for(self, used: str, encrypted: dict[str, str]) -> dict[str, int]:
        """Return the ports of the service `used` that a task is given, by name.

        If the relay adds TLS, that port is the main one.
        """
        served = self._ports[used]
        ports = {name: port for name, port in served.items() if name not in (*_ENCRYPTING_NAMES, POOL_PORT)}
        if encrypted.get(used) in served:
            ports[""] = served[encrypted[used]]
        return ports

    async def _follow(self) -> None:
        """Send the services to the runner whenever they change, and again every REPEAT_S while there are any."""
        agent = self._agent
        changed = asyncio.Event()
        agent.on_change.append(changed.set)
        while not await agent.catch_up():  # Outdated state would make the relay close addresses that are in use.
            pass
        repeat_at_s = 0.0
        while True:
            changed.clear()
            is_repeat_due = self._sent not in (None, _NOTHING) and repeat_at_s <= agent.env.loop.time()
            if self._wanted() != self._sent or is_repeat_due:
                try:
                    await self._send()
                    repeat_at_s = agent.env.loop.time() + REPEAT_S
                # Health checks and launches report an unavailable runner, so it is not logged here.
                except RunnerUnavailableError:
                    repeat_at_s = 0.0
                    await asyncio.sleep(RETRY_S)
            with suppress(TimeoutError):
                async with asyncio.timeout_at(None if self._sent == _NOTHING else repeat_at_s):
                    await changed.wait()

    async def _send(self) -> None:
        """Send the present services to the runner, and store the ports on which the relay listens for them."""
        async with self._in_order:
            wanted = self._wanted()
            self._sent = None  # if the call fails, the runner may have either state
            self._ports = await self._runner.relay(*wanted)
            self._pools = {
                name: service["pool"] | {"port": self._ports[name][POOL_PORT]}
                for name, service in wanted.services.items()
                if "pool" in service and POOL_PORT in self._ports[name]  # A runner of an earlier release ignores it.
            }
            self._names = wanted.names
            self._sent = wanted

    def _wanted(self) -> _Wanted:
        machine = self._agent.machine
        specs = {task.id: machine.spec_of(task) for task in machine.tasks_on(self._agent.config.id)}
        # A container keeps the name of a service that is removed. It may have resolved it for good, and the service may return.
        names = {task: self._names.get(task, {}) | self._names_for(spec) for task, spec in specs.items() if spec.image}
        named = (service for own in names.values() for service, _ in own.values())
        section = self._agent.section
        services = relayed_services(machine, list(specs.values()), self._ports, section, self._authority_of, named)
        for name, service in services.items():
            row = machine.workloads.get(name)
            pool = self._pool_of(machine.spec_of(row)) if row and machine.spec_of(row).has_pool else None
            if pool is not None:
                service["pool"] = pool | {"port": self._ports.get(name, {}).get(POOL_PORT, 0)}
        return _Wanted(services, names)

    def _names_for(self, spec: WorkloadSpec) -> Message:
        """Return the host names of a workload's containers, each with its service and the name of the relay's port for that."""
        machine = self._agent.machine
        names = {}
        for name, service in service_names(machine, spec).items():
            adds_tls = self._authority_of is not None and not sets_up_tls(spec, service)
            names[name] = (service, _encrypting_port_of(machine, service) if adds_tls else "")
        return names
