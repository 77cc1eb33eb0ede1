"""A node's data process: the child process that runs the Kafka broker and the block store.

The node's main (control) process starts and restarts it (data_process_supervisor.py). It follows the replicated log through a
local socket, registers with the cluster, and opens the listeners of every configured service. If its copy of the state can no
longer be trusted, it exits at once. If it is asked to stop, it first hands its work over to other nodes.
"""

from __future__ import annotations

import asyncio
import importlib
import logging
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any, Final

import msgspec

from loggos.app.access import DATA_ACCESS_METRICS, UsersListener, secure_process
from loggos.app.backup.source import BackupSource
from loggos.app.backup.state_machine import BackupsStateMachine
from loggos.app.connection_limits import data_process_limits
from loggos.app.erasure.worker import ErasureWorker
from loggos.app.lock_binding import COORDINATION, FOLLOWED, LockBinder
from loggos.app.security_reports import SecurityReports
from loggos.app.services.base import DataService, DataServiceContext
from loggos.base.interfaces import Environment, Log
from loggos.base.limits import METRICS_REPORT_MS
from loggos.base.state_machine import TableOutcomeCodec, TableStateMachine
from loggos.node.config import NodeConfig
from loggos.node.metrics import MetricSet
from loggos.node.registrations.messages import MetricsReport, encode
from loggos.node.registrations.peer_check import PeerCheck
from loggos.node.registrations.registration import RegistrationManager
from loggos.node.registrations.state_machine import MEMBERS, Address, Location, MembersStateMachine
from loggos.node.remote.client import RemoteLog
from loggos.node.remote.mirror import FollowedMachine, StateMachineMirror
from loggos.security.access import AccessControl
from loggos.security.state_machine import USERS, UsersStateMachine

logger = logging.getLogger(__name__)

KIND: Final = "data"
DIRECTORY_ID: Final = "directory.id"
_ID_BYTES: Final = 8


class DataProcessArguments(msgspec.Struct, frozen=True):
    """What a node passes to its child process for streams and files. `services` names classes as "module:name"."""

    config: NodeConfig
    incarnation: int = msgspec.field(name="life")  # a random number that identifies this start of the process
    log_path: str
    services: list[str]
    cluster_id: int
    joined: int  # the log slot in which the node joined its cluster


def import_name(kind: type[DataService]) -> str:
    """Return the "module:name" by which a node's child process imports the service class `kind`."""
    return f"{kind.__module__}:{kind.__qualname__}"


def _service(name: str) -> type[DataService]:
    module, _, attribute = name.partition(":")
    found: type[DataService] = getattr(importlib.import_module(module), attribute)
    return found


async def data_process(env: Environment, encoded: bytes) -> None:
    """The main function of the child process that serves streams and files. `encoded` is `DataProcessArguments` as JSON."""
    await DataProcess(env, msgspec.json.decode(encoded, type=DataProcessArguments)).run()


class DataProcess:
    """The child process that runs a node's Kafka broker and block store, from one start until it exits."""

    def __init__(self, env: Environment, arguments: DataProcessArguments) -> None:
        self._env = env
        self._arguments = arguments
        self._failed: asyncio.Future[None] = env.loop.create_future()

    async def run(self) -> None:
        """Start the configured services, and serve until cancelled or until the local copy of the state becomes unusable."""
        config = self._arguments.config
        services = [_service(name) for name in self._arguments.services]
        members = MembersStateMachine()
        machines = [service.MACHINE() for service in services]
        users = UsersStateMachine()
        backups = BackupsStateMachine()
        # Without security the users are not followed, so that the process also runs at a feature level that has none.
        log = self._make_log([members, *machines, backups, *([users] if config.security.is_enabled else [])])
        directory = await directory_id(self._env)
        location = None if config.place == Location() else config.place
        registration = RegistrationManager(
            self._env, log, members, config.node, KIND, self._arguments.incarnation, directory=directory, location=location
        )
        locks = LockBinder(log)
        await log.start()
        limits = self._connection_limits(services)
        backup_source = BackupSource(self._env, config, log, backups)
        erasure = ErasureWorker(self._env, config.id, log, backups.is_running)
        addresses: list[Address] = []
        shutdown = AsyncExitStack()
        metrics = {service.NAME: MetricSet(f"{service.NAME}_") for service in services}
        access = self._secure(log, users, metrics)
        peer_check = PeerCheck(members, lambda: log.level, self._arguments.cluster_id, self._arguments.joined)
        for service, machine in zip(services, machines, strict=True):
            section = msgspec.convert(config.services[service.NAME], service.SECTION)
            context = DataServiceContext(
                config=config,
                section=section,
                env=self._env,
                log=log,
                machine=machine,
                members=members,
                registration=registration,
                locks=locks,
                metrics=metrics[service.NAME],
                shutdown=shutdown,
                connections_max=limits[service.NAME],
                access=access,
                backups=backup_source,
                erasure=erasure,
                peer_check=peer_check,
            )
            addresses += await service.serve(context)
        erasure.start()
        registration.serve((*addresses, *backup_source.addresses()))
        self._env.spawner.spawn(self._report_metrics(log, registration, tuple(metrics.values())), "metrics")
        try:
            await self._failed
        except asyncio.CancelledError:
            registration.drain()
            await shutdown.aclose()
            raise
        finally:
            registration.stop()

    def _secure(self, log: RemoteLog, users: UsersStateMachine, metrics: dict[str, MetricSet]) -> AccessControl:
        """Set up TLS and authorization in this child process, and return the object that checks its clients' rights.

        That object's metrics are added to `metrics`.
        """
        security = secure_process(self._arguments.config, self._env, users, log.read_barrier)
        access = security.access
        if access.is_enabled:
            SecurityReports(log, KIND, security, self._env.entropy)
            log.subscribe(USERS, UsersListener(access))
            access.users_changed()
        metrics["security"] = MetricSet()
        metrics["security"].add(DATA_ACCESS_METRICS, lambda: access)
        return access

    async def _report_metrics(self, log: Log, registration: RegistrationManager, metrics: Sequence[MetricSet]) -> None:
        """Periodically send the services' metrics to the node's main process, which exports them."""
        node = self._arguments.config.node
        while True:
            read = tuple(metric for each in metrics for metric in each.read())
            sent_ms = int(self._env.clock.monotonic() * 1000)
            log.send_to_peer(node, MEMBERS, encode(MetricsReport(int(node), KIND, registration.epoch, sent_ms, read)))
            await asyncio.sleep(METRICS_REPORT_MS / 1000)

    def _connection_limits(self, services: Sequence[type[DataService]]) -> dict[str, int]:
        """Return how many connections the Kafka broker and the file service may each accept, by service name.

        The limits are derived from the number of file descriptors that this process may open.
        """
        descriptors = self._env.descriptors()
        files = sum([service.files_max(self._env) for service in services])
        wanted = {service.NAME: service.CONNECTIONS_MAX for service in services}
        return data_process_limits(None if descriptors is None else descriptors[1], wanted, files)

    def _make_log(self, machines: Sequence[TableStateMachine]) -> RemoteLog:
        config = self._arguments.config
        mirrors = {
            machine.ID: FollowedMachine(TableOutcomeCodec(), StateMachineMirror(machine), replies=False) for machine in machines
        }
        return RemoteLog(
            self._env,
            self._arguments.log_path,
            {**mirrors, COORDINATION: FOLLOWED},
            cluster=config.cluster,
            node=config.node,
            name=KIND,
            log=lambda event, **fields: logger.info(event, fields),
            fatal=self._fail,
        )

    def _fail(self, error: BaseException) -> None:
        if not self._failed.done():
            self._failed.set_exception(error)


async def directory_id(env: Environment) -> int:
    """Return the random id stored in the data directory, creating it if needed. A lost and recreated directory gets another."""
    names = await env.disk.list("")
    file = await env.disk.open(DIRECTORY_ID, create=DIRECTORY_ID not in names)
    stored = await file.read(0, _ID_BYTES)
    if len(stored) < _ID_BYTES:  # the file is new, or its write was interrupted
        stored = env.entropy.token(_ID_BYTES)
        await file.write_sync(0, [stored])
        await env.disk.sync_dir("")
    await file.close()
    return int.from_bytes(stored, "big") >> 1


async def reset_directory_id(env: Environment) -> None:
    """Delete the data directory's id, so that after the next start the cluster treats its replicas as lost."""
    await env.disk.remove(DIRECTORY_ID)
    await env.disk.sync_dir("")


def arguments(**fields: Any) -> bytes:
    """Encode the fields of `DataProcessArguments` as JSON, for starting the child process that serves streams and files."""
    return msgspec.json.encode(DataProcessArguments(**fields))
