"""The metrics of a node's copy of the replicated log, of its disk, and of its child process for streams and files."""

from __future__ import annotations

from typing import Final, NamedTuple

from loggos.node.metric_specs import MetricSpec
from loggos.node.replica import Replica


class ReplicaMetrics(NamedTuple):
    """The values from which a node's log and disk metrics are read: its log replica and the size of its volume."""

    replica: Replica
    volume_bytes: int


class DataProcessMetrics(NamedTuple):
    """The values for the metrics of the child process for streams and files: whether it is up, and its number of starts."""

    is_up: bool
    starts: int


REPLICA_METRICS: Final[tuple[MetricSpec[ReplicaMetrics], ...]] = (
    MetricSpec(
        "gauge",
        "loggos_leader",
        "The id of the leader as this node knows it, or 0 for none.",
        lambda source: source.replica.leader,
    ),
    MetricSpec(
        "gauge",
        "loggos_peer_round_trip_seconds",
        "The shortest of the recent round trips from this node to a peer.",
        lambda source: {str(node): seconds for node, seconds in source.replica.links.round_trips_s().items()},
        labels=("peer",),
    ),
    MetricSpec(
        "gauge",
        "loggos_election_timeout_seconds",
        "The election timeout in effect: the configured minimum, plus 4 round trips to the farthest peer.",
        lambda source: source.replica.engine.bounds.election_timeout_ms / 1000,
    ),
    MetricSpec(
        "gauge",
        "loggos_log_index",
        "Operations of the replicated log that this node has applied.",
        lambda source: source.replica.index,
    ),
    MetricSpec(
        "gauge",
        "loggos_log_slot",
        "Slots of the replicated log that this node has applied. A slot holds a batch of operations.",
        lambda source: source.replica.registry.slot,
    ),
    MetricSpec(
        "gauge",
        "loggos_writes_refused",
        "1 while this node rejects writes, otherwise 0. The /status page gives the reason.",
        lambda source: bool(source.replica.write_rejection_reason),
    ),
    MetricSpec(
        "gauge",
        "loggos_disk_free_bytes",
        "Free space on the volume of the data directory.",
        lambda source: source.replica.space.free_bytes,
    ),
    MetricSpec(
        "gauge",
        "loggos_disk_size_bytes",
        "Size of the volume of the data directory, without its reserved blocks.",
        lambda source: source.volume_bytes,
    ),
)

DATA_PROCESS_METRICS: Final[tuple[MetricSpec[DataProcessMetrics], ...]] = (
    MetricSpec(
        "gauge",
        "loggos_data_process_up",
        "1 while the data process is serving, otherwise 0. Only nodes that serve streams or files export it.",
        lambda source: source.is_up,
    ),
    MetricSpec(
        "counter",
        "loggos_data_process_starts_total",
        "Times that this node has started its data process.",
        lambda source: source.starts,
    ),
)
