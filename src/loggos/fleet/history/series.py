"""The metrics that the history keeps, its resolutions, and the messages in which agents exchange it.

A *series* is one metric of one thing, such as the CPU of the service api. It belongs to a service and not to a task, so restarts
and updates add no series. An agent records only its own node's share of each.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

import msgspec

from loggos.protocols.service_watch import NAMED_STATUSES

Scope = Literal["node", "service", "topic", "group", "files"]
Histogram = dict[int, int]  # requests by latency bucket, as in protocols/service_watch.py

TEMPORARY: Final = "(temporary)"  # stands for all workloads that are submitted once, each under another name
ALL_FILES: Final = "all"  # the only name in the scope "files"
LATENCY: Final = "latency"  # the stored series of histograms, from which the quantiles are computed
QUANTILES: Final = {"latency_min": 0.0, "latency_p50": 0.5, "latency_p99": 0.99}
SIZING_METRICS: Final = ("replica_cpu", "replica_memory", "replica_peak", "throttled", "oom_kills")
STATUS_METRICS: Final = {f"status_{status}": status for status in NAMED_STATUSES}
UNANSWERED_METRICS: Final = ("abandoned", "left", "hanging")  # requests without any response, which "errors" does not count
MISS_METRICS: Final = ("slow", *UNANSWERED_METRICS, *STATUS_METRICS)  # a step without any has no point
# Of the proxies' queues. Unlike the misses they are recorded if they are 0, so a step without a point is unknown.
QUEUE_METRICS: Final = {"arrived": "1/s", "delayed": "1/s", "refused": "1/s", "waiting": "requests"}
# Of a database's primary, in the order of the fields of `Activity` in fleet/managed/views.py.
DATABASE_METRICS: Final = {
    "data_size": "bytes",
    "connections": "connections",
    "connections_max": "connections",
    "commits": "1/s",
    "slowest_statement": "s",
    "lock_waiters": "sessions",
    "refused_connections": "1/s",
}
# Of a database's pools. Each node records its own PgBouncer, and the sum is the database's.
POOL_METRICS: Final = {
    "pool_clients": "connections",
    "pool_connections": "connections",  # to the database, which serve a transaction
    "pool_size": "connections",
    "pool_waiting": "transactions",
}
# Of a machine. A stall is the share of the time in which some work waited; that of the CPU includes the steal time.
PRESSURE_METRICS: Final = {
    "cpu_stall": "ratio",
    "memory_stall": "ratio",
    "io_stall": "ratio",
    "disk_short": "ratio",  # 1 while the disk has only its reserve left, or too few inodes; other steps have no point
    "steal": "cores",
    "foreign_cpu": "cores",  # of programs outside Loggos, like the next
    "foreign_memory": "bytes",
}
# Of a job queue, which is named REDIS/QUEUE in the scope "service", because agents of Loggos 0.23 reject any further scope.
BACKLOG_METRICS: Final = {"backlog": "jobs", "stalled": "s"}
REPLICA_CONNECTIONS: Final = "replica_connections"  # of a service: the most that one replica has to one PostgreSQL
# A query returns these only if it names them.
NAMED_ONLY: Final = (
    *SIZING_METRICS,
    *STATUS_METRICS,
    *BACKLOG_METRICS,
    *("slow", "arrived", "delayed", "latency_min", "queued", "partitions", "part", "live_nodes"),
)

UNITS: Final[dict[Scope, dict[str, str]]] = {
    "node": {
        "cpu": "cores",  # of the whole machine, like the next five
        "cpu_total": "cores",
        "memory": "bytes",
        "memory_total": "bytes",
        "disk": "bytes",  # of the volume with the data directory
        "disk_total": "bytes",
        **PRESSURE_METRICS,
        "tasks": "tasks",
        "task_cpu": "cores",
        "task_memory": "bytes",
        "reserved_cpu": "cores",
        "reserved_memory": "bytes",
        "offered_cpu": "cores",
        "offered_memory": "bytes",
        "live_nodes": "nodes",  # of the whole cluster, which shows later whether a removed node took its share away
        "part": "bytes",  # of a name such as 2/topic/orders (parts.py); a query must name it
    },
    "service": {
        "cpu": "cores",
        "memory": "bytes",
        "replicas": "tasks",  # a service's ready replicas, or a batch workload's running tasks
        "restarts": "1/min",
        "requests": "1/s",  # through the proxy, like the rest
        "errors": "1/s",
        **dict.fromkeys(MISS_METRICS, "1/s"),  # as in `Traffic`; "slow" is 0, and not absent, if the proxy times the requests
        "in_flight": "requests",
        **QUEUE_METRICS,  # as in `Traffic`; "waiting" is the queue's mean length, and a part of "in_flight"
        "queued": "requests",  # connections that the replicas have yet to accept; a step without any has no point
        **dict.fromkeys(QUANTILES, "s"),
        "replica_cpu": "cores",  # of the busiest replica, like the next three
        "replica_memory": "bytes",  # without the page cache
        "replica_peak": "bytes",  # the most that it may have held since its start, or its limit if that is not known
        "throttled": "ratio",  # of the time in which it reached its `cpu_limit`
        "oom_kills": "1/min",
        "dropped_lines": "1/s",  # of its tasks' output; a step without any has no point
        **DATABASE_METRICS,
        **POOL_METRICS,
        **BACKLOG_METRICS,
        REPLICA_CONNECTIONS: "connections",
    },
    "topic": {"bytes_in": "bytes/s", "bytes_out": "bytes/s", "records_in": "1/s", "records_out": "1/s", "size": "bytes"},
    "group": {"lag": "records", "partitions": "partitions", "offline_partitions": "partitions"},  # the lag lacks those
    "files": {"bytes_in": "bytes/s", "bytes_out": "bytes/s", "size": "bytes"},
}


Backlogs = dict[str, dict[str, int]]  # the jobs that wait, by Redis and queue; a Redis whose queues are not known is absent


class Key(NamedTuple):
    """Identifies a series."""

    scope: Scope
    name: str
    metric: str

    @property
    def is_bound_to_node(self) -> bool:
        """Whether the value stays on a node while that is not sampled. Other values move to other nodes, or end."""
        return self.scope == "node" or self.metric == "size"

    @property
    def is_of_one_replica(self) -> bool:
        """Whether the highest of the nodes' values counts, and not their sum."""
        of_busiest = ("replica_cpu", "replica_memory", "replica_peak", "throttled", REPLICA_CONNECTIONS)
        return self.metric in (*of_busiest, *DATABASE_METRICS, *BACKLOG_METRICS)


class Resolution(NamedTuple):
    """A step size, and how many of the most recently written steps are kept."""

    step_s: int
    steps: int


HOURLY: Final = 2  # its position among the resolutions


def resolutions(sample_s: int) -> tuple[Resolution, ...]:
    """Return the resolutions, finest first. With samples every 10 s they span 3 hours, a week and 400 days."""
    return Resolution(sample_s, 1_080), Resolution(300, 7 * 288), Resolution(3_600, 400 * 24)


def add_histogram(total: Histogram, more: Histogram) -> Histogram:
    """Add the counts of `more` to `total`, and return that."""
    for bucket, count in more.items():
        total[bucket] = total.get(bucket, 0) + count
    return total


class NearLimit(msgspec.Struct, frozen=True):
    """A task that uses most of a limit. `key` is "memory" or "disk", which are in MiB, or "processes"."""

    workload: str
    is_service: bool
    task: int
    key: str
    used: int
    limit: int


class Sample(msgspec.Struct, frozen=True):
    """One node's use during the last sampling interval. What could not be measured is absent.

    `serving_cpu` has the cores of each replica that served for the whole interval, which leaves out the cost of starting.
    `has_lag` says that the node's data process has reported, and that every partition has a leader.
    """

    values: dict[Key, float]
    latency: dict[str, Histogram] = {}  # by service
    serving_cpu: dict[int, float] = {}  # by task
    has_lag: bool = False
    near_limits: list[NearLimit] = []
    backlogs: Backlogs = {}  # not among the values, where older agents would take a queue for a service


class Selection(msgspec.Struct, frozen=True):
    """A request for one node's rows from `start_s` up to `end_s`, in steps of `step_s`. Empty `names` select all."""

    scope: Scope
    names: tuple[str, ...]
    metrics: tuple[str, ...]
    resolution: int
    start_s: int
    end_s: int
    step_s: int


class Row(msgspec.Struct, array_like=True):
    """The samples of one series in one step. `total` is the integral of the value over the `seconds` for which it was sampled."""

    series: int  # a position in `Page.keys`
    seconds: float
    total: float
    maximum: float
    latency: Histogram | None = None


class Step(msgspec.Struct, array_like=True):
    """One node's rows for the step that begins at `time_s`, during which it sampled for `seconds`."""

    time_s: int
    seconds: float
    rows: list[Row]


class Page(msgspec.Struct, frozen=True):
    """The first steps of a selection. `next_s` is where the rest begins, or 0 if there is no more."""

    keys: list[Key]
    steps: list[Step]
    next_s: int = 0


def unanswered_per_s(sample: Mapping[str, float]) -> float:
    """Return the rate of a service's requests that get no response. `sample` has its latest values by metric."""
    return sum(sample.get(metric, 0) for metric in UNANSWERED_METRICS)
