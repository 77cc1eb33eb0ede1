"""The table of the resources that work can run out of, with the metrics and thresholds that show a shortage of each.

A resource belongs to a node or to a service, which is its *owner*. Its *wait* is the metric that shows work waiting for it. It is
*scarce* while the wait reaches a threshold, or while nearly all of its limit is in use. A scarcity that lasts is reported to the
operator as a *problem*.
"""

from __future__ import annotations

from math import inf
from typing import Final, Literal, NamedTuple

MACHINE_LASTING_S: Final = 120  # This is longer than a build, a backup or a test restore keeps a small machine fully busy.
# If less of a machine's CPU or memory is in use, its stalls come from the cgroup limits of single tasks, and not from a shortage.
FULL_SHARE: Final = 0.85


class Kind(NamedTuple):
    """One kind of resource. `use` (added up), `limit` and `wait` name metrics of the `scope`; a kind may lack the first two."""

    scope: Literal["node", "service"]
    wait: str
    wait_min: float  # The resource is scarce from this value of `wait`, in that metric's unit.
    use: tuple[str, ...] = ()
    limit: str = ""
    unit: str = ""  # of the use and the limit
    share_min: float = 0.0  # With less than this share of the limit in use, a wait has another cause.
    share_max: float = inf  # From this share of the limit, the resource is scarce even if nothing waits yet.
    must_grow: bool = False  # True for a queue, in which work is meant to wait. It is not scarce while it shrinks.
    stall: str = ""  # for a queue: the metric with the seconds for which no job was taken
    lasting_s: int = 30  # A scarcity that lasts this long is more than a burst.
    problem: str = ""  # the name under which a lasting scarcity is reported, or "" if it is left to the owner's own checks
    needs_replicas: bool = False  # More replicas of the service, or of a queue's workers, would relieve it.


# The order matters: a kind can cause the scarcity of those below it. For example, sessions that wait for a lock use up the
# connections. The metrics named "..._stall" are the share of time in which work waited, from 0 to 1.
KINDS: Final = {
    # "disk_short" is 1 while only the disk's reserve is left. Writes then fail at once, so the scarcity need not last.
    "disk": Kind("node", wait="disk_short", wait_min=1, use=("disk",), limit="disk_total", unit="bytes", lasting_s=1),
    "memory": Kind(
        "node",
        wait="memory_stall",
        wait_min=0.1,
        use=("memory",),
        limit="memory_total",
        unit="bytes",
        share_min=FULL_SHARE,
        share_max=0.95,  # without swap, the next step is the OOM killer
        lasting_s=60,
        problem="memory_pressure",
    ),
    # At least one database session is stuck behind a lock.
    "lock": Kind("service", wait="lock_waiters", wait_min=1),
    "io": Kind("node", wait="io_stall", wait_min=0.6, lasting_s=MACHINE_LASTING_S, problem="io_pressure"),
    "cpu": Kind(
        "node",
        wait="cpu_stall",
        wait_min=0.6,
        use=("cpu", "steal"),  # Steal is the time that the host of a virtual machine has withheld.
        limit="cpu_total",
        unit="cores",
        share_min=FULL_SHARE,
        lasting_s=MACHINE_LASTING_S,
        problem="cpu_pressure",
    ),
    "connections": Kind(
        "service",
        wait="refused_connections",  # per second
        wait_min=0.1,
        use=("connections",),
        limit="connections_max",
        unit="connections",
        share_max=1,
    ),
    # On average, at least one transaction waits for a connection of a database's pool.
    "pool": Kind(
        "service",
        wait="pool_waiting",
        wait_min=1,
        use=("pool_connections",),
        limit="pool_size",
        unit="connections",
        lasting_s=60,
        problem="database_pool",
    ),
    # The busiest replica is throttled by its own CPU limit for half of the time.
    "cpu_limit": Kind("service", wait="throttled", wait_min=0.5, use=("replica_cpu",), unit="cores", needs_replicas=True),
    # On average, at least one request waits in the reverse proxies for a free replica.
    "workers": Kind("service", wait="waiting", wait_min=1, use=("in_flight",), unit="requests", needs_replicas=True),
    "queue": Kind(
        "service",
        wait="backlog",  # the number of jobs in a queue in Redis
        wait_min=10,
        must_grow=True,
        stall="stalled",
        lasting_s=60,
        problem="queue_growing",
        needs_replicas=True,
    ),
}
# The scope and name of every metric that the table needs.
METRICS: Final = frozenset(
    (kind.scope, metric) for kind in KINDS.values() for metric in (kind.wait, kind.limit, kind.stall, *kind.use) if metric
)
