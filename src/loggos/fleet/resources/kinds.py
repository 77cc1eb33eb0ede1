"""The kinds of resource, and the metrics of the history that show the use, the limit and the wait of each."""

from __future__ import annotations

from math import inf
from typing import Final, Literal, NamedTuple

MACHINE_LASTING_S: Final = 120  # longer than a build, a backup or a drill keeps a small machine full
FULL_SHARE: Final = 0.85  # below this, a machine's stalls come from the limits of single tasks, which the kernel also counts


class Kind(NamedTuple):
    """One kind of resource. `use` (added up), `limit` and `wait` name metrics of the `scope`; a kind may lack the first two."""

    scope: Literal["node", "service"]
    wait: str
    wait_min: float  # from which it is scarce
    use: tuple[str, ...] = ()
    limit: str = ""
    unit: str = ""  # of the use and the limit
    share_min: float = 0.0  # of the limit; with less in use, a wait has another cause
    share_max: float = inf  # of the limit; from this on it is scarce although nothing waits yet
    must_grow: bool = False  # it is a buffer by design, so a wait that shrinks is no scarcity
    stall: str = ""  # the metric with the seconds for which nothing has left that buffer
    lasting_s: int = 30  # after which scarcity is more than a burst
    problem: str = ""  # the kind of problem that lasting scarcity is, unless the owner's own checks report it
    needs_replicas: bool = False  # further replicas of its owner relieve it


# A kind can cause the scarcity of those below it. For example, sessions that wait for a lock use up the connections.
KINDS: Final = {
    # Writes fail at once on a full disk, so its scarcity need not last.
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
    "lock": Kind("service", wait="lock_waiters", wait_min=1),
    "io": Kind("node", wait="io_stall", wait_min=0.6, lasting_s=MACHINE_LASTING_S, problem="io_pressure"),
    "cpu": Kind(
        "node",
        wait="cpu_stall",
        wait_min=0.6,
        use=("cpu", "steal"),
        limit="cpu_total",
        unit="cores",
        share_min=FULL_SHARE,
        lasting_s=MACHINE_LASTING_S,
        problem="cpu_pressure",
    ),
    "connections": Kind(
        "service",
        wait="refused_connections",
        wait_min=0.1,
        use=("connections",),
        limit="connections_max",
        unit="connections",
        share_max=1,
    ),
    "cpu_limit": Kind("service", wait="throttled", wait_min=0.5, use=("replica_cpu",), unit="cores", needs_replicas=True),
    "workers": Kind("service", wait="waiting", wait_min=1, use=("in_flight",), unit="requests", needs_replicas=True),
    "queue": Kind(
        "service",
        wait="backlog",
        wait_min=10,
        must_grow=True,
        stall="stalled",
        lasting_s=60,
        problem="queue_growing",
        needs_replicas=True,
    ),
}
METRICS: Final = frozenset(
    (kind.scope, metric) for kind in KINDS.values() for metric in (kind.wait, kind.limit, kind.stall, *kind.use) if metric
)
