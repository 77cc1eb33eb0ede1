"""Joins an agent's history to the metrics of the node's other processes, and to Loggos files."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.base.ids import NodeId
from loggos.base.limits import METRICS_AGE_MS_MAX
from loggos.capacity.autoscaling.autoscaler import DATA
from loggos.databases.api.activity import ActivityReader
from loggos.fleet.assembly import AgentParts
from loggos.fleet.history.api import HistoryApi
from loggos.fleet.history.archive import FILES_KEPT, Archiver
from loggos.fleet.history.parts import Parts
from loggos.fleet.history.recorder import Recorder
from loggos.fleet.history.resources_api import ResourcesApi
from loggos.fleet.history.sampler import Reading
from loggos.fleet.history.series import ALL_FILES, Key, Scope
from loggos.fleet.objectives.api import ObjectivesApi
from loggos.fleet.state.commands import FLEET
from loggos.node.log_listeners import BaseLogListener
from loggos.node.metrics import Metric
from loggos.node.registrations.messages import MetricsReport, decode
from loggos.node.registrations.state_machine import MEMBERS
from loggos.operations.problems.messages import QueueCounts, QueueReport

if TYPE_CHECKING:
    from loggos.databases.postgres.pool.monitor import PoolMonitor
    from loggos.fleet.agent.agent import Agent
    from loggos.operations.code_store import CodeStore
    from loggos.protocols.service_watch import Traffic

SERIES: Final[dict[str, tuple[Scope, str]]] = {
    "loggos_streams_received_bytes_total": ("topic", "bytes_in"),
    "loggos_streams_sent_bytes_total": ("topic", "bytes_out"),
    "loggos_streams_records_in_total": ("topic", "records_in"),
    "loggos_streams_records_out_total": ("topic", "records_out"),
    "loggos_streams_log_size_bytes": ("topic", "size"),
    "loggos_streams_consumer_lag_records": ("group", "lag"),
    "loggos_streams_consumer_partitions": ("group", "partitions"),
    "loggos_streams_consumer_offline_partitions": ("group", "offline_partitions"),
    "loggos_files_received_bytes_total": ("files", "bytes_in"),
    "loggos_files_sent_bytes_total": ("files", "bytes_out"),
    "loggos_files_used_bytes": ("files", "size"),
}
OFFLINE_PARTITIONS: Final = "loggos_streams_offline_partitions"
BUCKET_SIZES: Final = "loggos_files_bucket_size_bytes"


def history_parts(
    agent: Agent,
    directory: Path,
    traffic: Callable[[], Awaitable[Mapping[str, Traffic]]],
    files: CodeStore,
    history: HistoryApi,
    pools: PoolMonitor,
) -> AgentParts:
    """Build the parts that record and serve the history. `directory` is the agent's own."""
    data = DataMetrics(agent)
    parts = Parts(agent, data.bucket_sizes)
    databases = ActivityReader(agent)
    exported = QueueMetrics(agent, traffic)
    recorder = Recorder(
        agent,
        directory,
        exported.collect,
        data.latest,
        lambda sample: parts.of(sample) | databases.values | pools.values,
        lambda: databases.backlogs,
    )

    async def upload(path: str, content: bytes) -> None:
        await files.in_thread(lambda stored: stored.add_to_series(path, content, FILES_KEPT))

    archivers = [Archiver(agent, recorder, upload)] if "files" in agent.config.services else []
    return AgentParts(apis=(history, ObjectivesApi(agent), ResourcesApi(agent)), handlers=(recorder, *archivers))


class QueueMetrics:
    """Sends the counts of the proxies' queues to the control process, which exports them, whenever they are collected."""

    def __init__(self, agent: Agent, traffic: Callable[[], Awaitable[Mapping[str, Traffic]]]) -> None:
        self._agent = agent
        self._traffic = traffic
        self._has_sent_empty = False  # so that a node without queues sends one message, and not one for each sample

    async def collect(self) -> Mapping[str, Traffic]:
        """Return the proxies' counts."""
        traffic = await self._traffic()
        queues = {
            name: QueueCounts(each.arrived, each.delayed, each.refused, each.queued_us)
            for name, each in traffic.items()
            if each.has_queue
        }
        if queues or not self._has_sent_empty:
            self._agent.log.send_to_peer(self._agent.config.node, FLEET, msgspec.msgpack.encode(QueueReport(queues)))
        self._has_sent_empty = not queues
        return traffic


class DataMetrics(BaseLogListener):
    """Receives the metrics that the node's data process sends to the control process every second."""

    def __init__(self, agent: Agent) -> None:
        self._node = agent.config.node
        self._clock = agent.env.clock
        self._report: MetricsReport | None = None
        self._received_s = 0.0
        agent.log.subscribe(MEMBERS, self)

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        if sender != self._node:
            return
        report = decode(message)
        if isinstance(report, MetricsReport) and report.kind == DATA:
            self._report = report
            self._received_s = self._clock.monotonic()

    def bucket_sizes(self) -> Mapping[str, float]:
        """Return the bytes in each of the largest buckets, from the last report."""
        metrics = self._report.metrics if self._report else ()
        return next((metric.values for metric in metrics if metric.name == BUCKET_SIZES), {})

    def latest(self) -> Reading | None:
        """Return the last report, unless the data process has been silent since."""
        report = self._report
        if report is None or (self._clock.monotonic() - self._received_s) * 1000 > METRICS_AGE_MS_MAX:
            return None
        return reading_of(report.metrics, report.sent_ms / 1000, report.epoch)


def reading_of(metrics: Iterable[Metric], at_s: float, epoch: int) -> Reading:
    """Return the series among a data process's metrics. A group's lag is the sum over its topics."""
    levels: dict[Key, float] = {}
    counters: dict[Key, float] = {}
    has_lag = True
    for metric in metrics:
        if metric.name == OFFLINE_PARTITIONS:
            has_lag = not any(metric.values.values())
        elif metric.name in SERIES:
            scope, name = SERIES[metric.name]
            values = counters if metric.kind == "counter" else levels
            for labels, value in metric.values.items():
                key = Key(scope, labels.partition(",")[2] if scope == "group" else labels or ALL_FILES, name)
                values[key] = values.get(key, 0) + value
    return Reading(at_s, levels, counters, epoch, has_lag)
