"""Runs in a node's main process and manages the data process, the child that runs the Kafka broker and the block store.

It serves the replicated log to that child, restarts it, and receives its metrics. Only nodes that are configured for streams or
files have such a child.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any, Final

from loggos.app.backup.state_machine import BACKUPS
from loggos.app.data_process import KIND, arguments, data_process, import_name
from loggos.app.lock_binding import CODEC, COORDINATION
from loggos.app.node_metrics import DATA_PROCESS_METRICS, DataProcessMetrics
from loggos.app.services.base import DataService, NodeService, ServiceContext
from loggos.app.services.registrations import MembersNodeService
from loggos.base.ids import NodeId
from loggos.base.limits import METRICS_AGE_MS_MAX, PROCESS_STOP_MS
from loggos.base.state_machine import TableOutcomeCodec
from loggos.node.log_listeners import BaseLogListener
from loggos.node.metrics import Metric
from loggos.node.registrations.messages import MetricsReport, decode
from loggos.node.registrations.state_machine import MEMBERS, RegistrationState
from loggos.node.registrations.supervisor import ProcessSupervisor
from loggos.node.remote.codec import OutcomeCodec
from loggos.node.remote.server import LogServer
from loggos.node.replica import Replica
from loggos.security.state_machine import USERS

SOCKET: Final = "log.sock"


class MetricsReceiver(BaseLogListener):
    """Receives the metrics that this node's child process for streams and files reports periodically."""

    def __init__(self, context: ServiceContext, replica: Replica) -> None:
        self._node = context.config.node
        self._clock = context.env.clock
        self._metrics: tuple[Metric, ...] = ()
        self._received_s = 0.0
        replica.subscribe(MEMBERS, self)

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        """Keep the metrics from a message, if it is a report from this node's own child process."""
        report = decode(message)
        if sender == self._node and isinstance(report, MetricsReport):
            self._metrics = report.metrics
            self._received_s = self._clock.monotonic()

    def newest(self) -> tuple[Metric, ...]:
        """Return the metrics that the node's child process last reported, or () if they are older than METRICS_AGE_MS_MAX."""
        return self._metrics if (self._clock.monotonic() - self._received_s) * 1000 < METRICS_AGE_MS_MAX else ()


class DataProcessService(NodeService):
    """Starts and supervises the child process that runs the services in `served`: streams, files or both."""

    def __init__(self, context: ServiceContext, served: Sequence[DataService], members: MembersNodeService) -> None:
        self._context = context
        self._served = served
        self._members = members
        self._path = os.path.join(context.config.data, SOCKET)

    def attach(self, replica: Replica) -> None:
        """Create the supervisor of the child process for streams and files, and the server that sends it the replicated log.

        `MembersNodeService` must be attached first, because the supervisor uses its failure detector.
        """
        context = self._context
        self._mesh = replica.mesh
        codecs: dict[int, OutcomeCodec] = {MEMBERS: TableOutcomeCodec(), USERS: TableOutcomeCodec(), COORDINATION: CODEC}
        codecs[BACKUPS] = TableOutcomeCodec()
        codecs.update({service.machine.ID: TableOutcomeCodec() for service in self._served})
        self._server = LogServer(context.env, replica, codecs, codecs, cluster=context.config.cluster, log=context.log)
        self._supervisor = ProcessSupervisor(
            context.env, self._members.failure_detector, KIND, data_process, self._arguments, context.log
        )
        receiver = MetricsReceiver(context, replica)
        context.metrics.child_metrics = receiver.newest

        def process_metrics() -> DataProcessMetrics:
            is_reporting = bool(receiver.newest())
            return DataProcessMetrics(self.is_serving and is_reporting, self._supervisor.starts)

        context.metrics.add(DATA_PROCESS_METRICS, process_metrics)

    def _arguments(self, incarnation: int) -> bytes:
        names = [import_name(type(service)) for service in self._served]
        return arguments(
            config=self._context.config,
            incarnation=incarnation,
            log_path=self._path,
            services=names,
            cluster_id=self._mesh.hello.cluster_id,
            joined=self._mesh.hello.joined,
        )

    @property
    def is_serving(self) -> bool:
        """Whether the currently running child process is registered with the cluster as live, with its ports open."""
        registration = self._context.members.registrations.get((self._context.config.id, KIND))
        return (
            registration is not None
            and registration.incarnation == self._supervisor.incarnation
            and registration.state is RegistrationState.LIVE
        )

    @property
    def crash_loop(self) -> str:
        """Why the child process keeps exiting, or "" if it does not."""
        return str(self._supervisor.status()["why"]) if self._supervisor.is_crash_looping else ""

    async def open(self) -> None:
        """Open the local socket for the replicated log, and start the child process."""
        await self._server.start(self._path)
        self._context.env.spawner.spawn(self._supervisor.run(), f"supervise-{KIND}")

    def status(self) -> dict[str, Any]:
        """Return the fields of the node's status that describe the child process: its starts, last exit and readiness."""
        return {
            "processes": {KIND: self._supervisor.status()},
            "crash_looping": self._supervisor.is_crash_looping,
            "data_process_serves": self.is_serving,
        }

    async def stop(self) -> None:
        """Stop the child process, killing it after a timeout, and close the local socket."""
        await self._supervisor.stop(PROCESS_STOP_MS / 1000)
        self._server.stop()
