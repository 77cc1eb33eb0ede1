"""A node's agent: the child process that runs the tasks placed on the node, and serves the fleet's API.

Each package hands in its share of the agent as an `AgentParts` (fleet/assembly.py). This module builds the objects that several
packages use, and joins the shares. The simulator overrides everything in the section "the host".
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import sysconfig
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, cast

from msgspec.structs import replace

from loggos.base.addresses import bracketed
from loggos.base.errors import ConfigError
from loggos.capacity.agent_parts import capacity_parts
from loggos.databases.agent_parts import database_parts
from loggos.databases.api.znodes import read_znode
from loggos.databases.kinds import use_part
from loggos.databases.postgres.access.authorities import Authorities
from loggos.databases.postgres.pool.monitor import PoolMonitor
from loggos.databases.postgres.pool.settings import NodePools
from loggos.deployment.agent_parts import Collaborators, deployment_parts
from loggos.deployment.workloads.history import history_parts
from loggos.deployment.workloads.measure_host import MeasureHost
from loggos.deployment.workloads.renewal import TaskRenewal
from loggos.fleet.agent.account_sweeper import sweep_accounts
from loggos.fleet.agent.agent import ZOOKEEPER, Agent
from loggos.fleet.agent.ballast import keep_ballast
from loggos.fleet.agent.calls import Routes
from loggos.fleet.agent.config import API, fleet_section
from loggos.fleet.agent.endpoints import Endpoints
from loggos.fleet.agent.launch import LaunchStep
from loggos.fleet.agent.managed_parts import Host
from loggos.fleet.agent.monitor import NodeMonitor
from loggos.fleet.agent.node_ca import name_node_ca
from loggos.fleet.agent.offer import Capacity, disk_shortage, disk_size_mib, machine_capacity, node_offer, own_membership
from loggos.fleet.agent.placer import Placer
from loggos.fleet.agent.probes import NetworkProbe, Probe
from loggos.fleet.agent.public_addresses import canonical, detect_public_addresses
from loggos.fleet.agent.reconciler import Reconciler
from loggos.fleet.agent.references import expand_variables
from loggos.fleet.agent.schedules import Schedules
from loggos.fleet.agent.starvation import ReadTaskStarvation
from loggos.fleet.api.logs import LogApi
from loggos.fleet.api.node_checks import NodeChecks
from loggos.fleet.api.server import FleetApiServer
from loggos.fleet.api.sessions import SessionApi
from loggos.fleet.api.workloads import WorkloadApi
from loggos.fleet.assembly import AgentParts, Loop, Stage, combine
from loggos.fleet.code.toolchains import program_folders
from loggos.fleet.history.api import HistoryApi
from loggos.fleet.isolation.publisher import PolicyPublisher
from loggos.fleet.isolation.refusals import answer_refusals
from loggos.fleet.logs.node_logs import NodeLogs
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.outcomes.api import OutcomeApi
from loggos.fleet.outcomes.first_readiness import FirstReadiness
from loggos.fleet.outcomes.replicas import ReplicaInspector
from loggos.fleet.relay.addresses import Addresses
from loggos.fleet.runner.client import RunnerClient
from loggos.fleet.runner.interface import Runner
from loggos.fleet.runner.kernel import IS_LINUX
from loggos.fleet.runner.layout import Layout
from loggos.fleet.secrets.credentials import TaskCredentials
from loggos.fleet.secrets.store import SecretStore
from loggos.fleet.state.table_rows import NodeOffer
from loggos.fleet.volumes.api import VolumeApi
from loggos.fleet.volumes.node_volumes import NodeVolumes
from loggos.node.config import is_loopback
from loggos.node.registrations.state_machine import Address
from loggos.operations.code_store import CodeStore
from loggos.proxy.certificates.api import CertificateApi
from loggos.proxy.certificates.delivery import CertificateDelivery
from loggos.proxy.dns.doubt import read_dns_doubt
from loggos.server.child_process import NodeChild

logger = logging.getLogger(__name__)

SYSTEM_PATH: Final = ("/usr/local/bin", "/usr/bin", "/bin")
_LOOPBACK_OF: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class Core(NamedTuple):
    """The objects that every agent has, also in the simulator, and that other parts build on."""

    reconciler: Reconciler
    endpoints: Endpoints
    volumes: VolumeApi
    monitor: NodeMonitor


class AgentProcess(NodeChild):
    """An agent, from one start until it exits. Its exit stops no task.

    `security` is set before any part is built. `shutdown` has the callbacks that run when the node stops.
    """

    RECONCILER: type[Reconciler] = Reconciler
    ENDPOINTS: type[Endpoints] = Endpoints
    VOLUMES: type[NodeVolumes] = NodeVolumes

    async def run(self) -> None:
        """Wait for the fleet's feature level, then run the parts until cancelled."""
        config = self.config
        self.section = section = fleet_section(config)
        self.shutdown = AsyncExitStack()
        machine = cast(FleetStateMachine, self.services[0].MACHINE())
        log = self.make_log([machine, self.users], {})  # even without security, a task that may submit has a login
        runner = self.create_runner()
        await log.start()
        registration = self.register(log, now_ms=runner.now_ms)  # so that heartbeats can renew the runner's deadlines (F4)
        self.security = self.secure(log)
        agent = Agent(config, section, self.env, log, machine, self.members, self.security.access, runner, registration)
        self._parts = self._assemble(agent)
        routes = {name: route for api in self._parts.apis for name, route in api.routes.items()}
        registration.serve((Address(API, await self.open_api(agent, routes)), Address(ZOOKEEPER, config.client_address)))
        try:
            await self.failed
        except asyncio.CancelledError:
            await self.shutdown.aclose()
            raise
        finally:
            registration.stop()

    def _offer(self, runner_cgroups: str) -> NodeOffer:
        offer = node_offer(self.config, self.section, self.capacity(runner_cgroups), self.disk_mib())
        configured = tuple(map(canonical, self.section.public_addresses))
        return replace(offer, public_addresses=configured or self.public_addresses())

    def _assemble(self, agent: Agent) -> AgentParts:
        """Build and connect all parts, and start their loops. Nothing runs before this returns, because it never awaits."""
        monitor = NodeMonitor(agent, self._offer, self.disk_shortage)
        volumes = self.VOLUMES(agent)
        steps: list[LaunchStep] = []  # filled below, because some parts that have steps need the reconciler
        reconciler = self.RECONCILER(agent, monitor, self.create_probe(), self.task_environment(), steps, self.starvation(agent))
        endpoints = self.ENDPOINTS(agent, self.arguments.cluster_id)
        handlers = Placer(agent), Schedules(agent)
        workloads = WorkloadApi(agent)
        logs = LogApi(agent)
        core = Core(reconciler, endpoints, VolumeApi(agent), monitor)
        apis = endpoints, workloads, logs, core.volumes
        own = AgentParts(apis=apis, launch_steps={Stage.VOLUMES: volumes.mount}, handlers=handlers)
        parts = combine(own, self.host_parts(agent, core))
        steps += parts.launch_steps.values()
        workloads.apply_checks = parts.apply_checks
        workloads.needs_check = parts.needs_check
        for name, loop in parts.loops.items():
            agent.env.spawner.spawn(loop(), name)
        return parts

    # --- the host ---------------------------------------------------------------------------------------------------------------

    @property
    def private_directory(self) -> Path:
        """The agent's own directory, which is inside the node's data."""
        return Path(self.config.data, self.kind)

    def host_parts(self, agent: Agent, core: Core) -> AgentParts:
        """Build the parts that use real files, threads or sockets."""
        runner = cast(RunnerClient, agent.runner)
        directory = self.private_directory
        tls = self.security.tls
        keys = tls.secrets.sealing_keys if tls is not None else tuple
        trusted_cas = tls.contexts.client_bundle if tls is not None else None
        authority_of = Authorities(agent, keys).of if tls is not None else None
        addresses = Addresses(agent, runner, authority_of, NodePools(agent, keys).settings_of)
        pools = PoolMonitor(agent, addresses.pools, runner.restart_pool)
        shared = Collaborators(
            host=Host(agent, keys, directory, partial(read_znode, agent), addresses.passthrough_of),
            runner=runner,
            store=CodeStore(agent),
            certificates=CertificateDelivery(agent, keys, lambda settings: self.make_log_of([settings], {})),
            credentials=TaskCredentials(agent, trusted_cas),
            trusted_cas=trusted_cas,
            node_logs=NodeLogs(agent, runner),
            volumes=core.volumes,
            readiness=FirstReadiness(agent, directory / "ready", core.reconciler.ready_for_s),
            reconciler=core.reconciler,
            task_path=self.task_environment()["PATH"],
        )
        history = HistoryApi(agent)
        dns_doubt = partial(read_dns_doubt, agent, shared.certificates)
        return combine(
            deployment_parts(shared),  # first, so that the caller's rights are checked before anything else
            self._fleet_parts(shared, addresses, core.monitor),
            database_parts(shared.host, shared.store),
            history_parts(agent, directory, core.endpoints.collect_traffic, shared.store, history, pools),
            capacity_parts(agent, directory, history, core.endpoints, MeasureHost(agent, runner), dns_doubt),
        )

    def _fleet_parts(self, shared: Collaborators, addresses: Addresses, monitor: NodeMonitor) -> AgentParts:
        """Build the fleet's own parts on the host, and those that deliver the proxy's certificates."""
        agent = shared.host.agent
        runner = shared.runner
        secrets = SecretStore(agent, shared.host.keys)
        surroundings = self.private_directory / "surroundings"
        renewal = TaskRenewal(agent, surroundings, self.security.tls, shared.credentials, secrets.reseal)
        if self.security_reports is not None:
            self.security_reports.outdated_tasks = renewal.report
        loops: dict[str, Loop] = {"ballast": partial(keep_ballast, agent, self.private_directory)}
        if self.section.runner == "external":  # only such a runner can have accounts
            loops["account sweeper"] = partial(sweep_accounts, agent, runner)
            if IS_LINUX:
                loops["isolation"] = PolicyPublisher(agent, runner, monitor).run
                answer_refusals(agent, runner)
        return AgentParts(
            apis=(
                secrets,
                CertificateApi(agent, shared.certificates),
                SessionApi(agent, runner.exchange),
                OutcomeApi(shared.host, use_part),
            ),
            launch_steps={
                Stage.SURROUNDINGS: renewal.record,
                Stage.LOG_LABELS: shared.node_logs.label,
                Stage.SECRETS: secrets.deliver,
                Stage.CERTIFICATES: shared.certificates.prepare,
                Stage.CREDENTIALS: shared.credentials.admit,
                Stage.ADDRESSES: addresses.provide,
                Stage.NODE_CA: partial(name_node_ca, runner),
                Stage.VARIABLES: partial(expand_variables, Layout(Path(self.section.directory).resolve())),
            },
            apply_checks=(NodeChecks(agent, runner).check_apply,),  # Do the nodes' ports and runners allow it?
            handlers=(ReplicaInspector(agent, runner, self.create_probe(), shared.readiness),),
            loops=loops,
        )

    def starvation(self, agent: Agent) -> ReadTaskStarvation | None:
        """Return the function that reads how long tasks have waited for the machine."""
        return cast(RunnerClient, agent.runner).starved_s

    async def open_api(self, agent: Agent, routes: Routes) -> str:
        """Serve the fleet's API, and return its address."""
        if not self.security.access.is_enforced and not is_loopback(self.config.host):
            logger.warning("anyone who reaches this node's peer port can run code here: secure the cluster, or drop [fleet]")
        api = FleetApiServer(agent, routes, self.private_directory)
        self.shutdown.push_async_callback(api.stop)
        return await api.listen(self.section.port)

    def create_runner(self) -> Runner:
        """Return the client of the node's runner, which starts it unless that is left to systemd. Raises ConfigError."""
        section = self.section
        if Path(section.directory).resolve().is_relative_to(Path(self.config.data).resolve()):
            raise ConfigError(f"fleet.directory is inside {self.config.data}, which tasks must not read: name another")
        security = self.config.security
        key = security.key or security.certificate  # which then includes it
        hidden = [path for path in (self.config.data, security.secrets, key, *section.hidden) if path]
        return RunnerClient(
            section.directory,
            owner_pid=section.owner_pid,
            hidden=hidden,
            ports=section.task_ports,
            may_start=section.runner == "agent",
        )

    def create_probe(self) -> Probe:
        """Return the health check, which connects to the address on which tasks listen."""
        return NetworkProbe(_LOOPBACK_OF.get(self.config.host, self.config.host))

    def capacity(self, runner_cgroups: str) -> Capacity:
        """Return the CPU and the memory that the runner may use. An external one that names no cgroups counts as a sibling."""
        return machine_capacity(runner_cgroups or own_membership(of_parents=self.section.runner == "external"))

    def disk_mib(self) -> int:
        """Return the size of the file system that has the node's volumes."""
        return disk_size_mib(Layout(Path(self.section.directory)).volumes)

    def public_addresses(self) -> tuple[str, ...]:
        """Return the addresses at which the machine seems to be on the internet."""
        return detect_public_addresses(self.config.own_address[0])

    def disk_shortage(self, was_short: bool) -> str:
        """Return which of the node's directories has too little space for further tasks, or ""."""
        return disk_shortage((self.section.directory, self.config.data), was_short)

    def task_environment(self) -> dict[str, str]:
        """Return the variables that all tasks get. On their PATH, `python` and `loggos` are the node's."""
        system = program_folders(SYSTEM_PATH, os.environ)
        path = dict.fromkeys([os.path.dirname(sys.executable), sysconfig.get_path("scripts"), *system])
        return {
            "PATH": os.pathsep.join(path),
            "LANG": "C.UTF-8",
            "LOGGOS_NODE": str(self.config.id),
            "LOGGOS_ZONE": self.config.place.full_zone,
            "LOGGOS_HOST": self.config.host,
            "LOGGOS_BIND_HOST": bracketed(self.config.host),
            "LOGGOS_ADVERTISED_HOST": self.config.own_address[0],
        }
