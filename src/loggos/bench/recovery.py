"""`loggos bench recovery` measures the time and the peak memory that a follower needs to recover.

Each cluster in turn is filled with `--size` znodes. One follower then goes through three disruptions:

- restarted: it is killed, and restarted on its data;
- wiped: it is killed, and restarted on an empty directory, so it must fetch everything from the others;
- left behind: it is paused until the entries that it missed have left the others' memory, and then resumed.

Peak memory is the kernel's high-water mark (VmHWM), measured separately for each disruption. `--busy-disk` adds a process that
keeps the disk busy throughout.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

import psutil

from loggos.base.errors import ConfigError
from loggos.base.limits import BENCH_POLL_S, LOG_TAIL_BYTES
from loggos.bench import population, wire, workspace
from loggos.bench.busy_disk import BLOCK_BYTES, busy_disk
from loggos.bench.clusters import NODES, ClusterError, free_base_port
from loggos.bench.coordination import warm_for_writes
from loggos.bench.node_processes import NodeProcesses
from loggos.bench.peers import ZooKeeperCluster
from loggos.bench.population_worker import ZNODES_PER_PARENT
from loggos.bench.report import BenchReport, Table
from loggos.bench.rounds import Warmer
from loggos.bench.worker import LoadError
from loggos.host.processes import peak_bytes, reset_peak, rss_bytes

COLUMNS: Final = ("system", "what", "seconds", "memory before MiB", "peak MiB", "ratio", "goal")
PEAK_GOAL: Final = 1.3  # the target for peak memory, relative to that of the running node
SIZE: Final = 100_000  # the default number of znodes
WARM_UP_CLIENTS: Final = 50
RECOVERY_DEADLINE_S: Final = 600.0
BEHIND_VALUE: Final = b"." * 100_000  # the value of each write that a paused node misses
BEHIND_WRITES: Final = 4 * LOG_TAIL_BYTES // len(BEHIND_VALUE)
WipeableCluster = NodeProcesses | ZooKeeperCluster


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryOptions(workspace.Systems):
    """The settings of the benchmark that measures how a follower catches up after a restart, a wipe or a long pause.

    `size` is the number of znodes, with `children` per parent. `busy_disk` adds a process that writes and syncs on the same disk.
    """

    size: int = SIZE
    children: int = ZNODES_PER_PARENT
    busy_disk: bool = False


@dataclass(slots=True)
class Recovery:
    """The measurements of one follower catching up after a fault: the seconds it took, and its memory before and at the peak."""

    what: str
    seconds: float
    before_bytes: int
    peak_bytes: int


@dataclass(slots=True)
class RecoveryResult:
    """All measurements of the recovery benchmark for one system, Loggos or ZooKeeper."""

    cluster: WipeableCluster
    creation: dict[str, Any] = field(default_factory=dict)
    recoveries: list[Recovery] = field(default_factory=list)
    version: str = ""


def run(options: RecoveryOptions) -> BenchReport:
    """Measure the time and memory that a follower needs to catch up after a fault, and return the benchmark report.

    Raises ConfigError if it cannot start. Later failures are listed in the report.
    """
    busy = ", on a busy disk" if options.busy_disk else ""
    report = BenchReport(f"recovery: a follower comes back to {options.size:,} znodes{busy}")
    with workspace.directory(options.data, report) as home, ExitStack() as stack:
        measured = [RecoveryResult(cluster) for cluster in clusters(options, home)]
        neighbour = stack.enter_context(busy_disk(home)) if options.busy_disk else {}
        measure_all(measured, options, report)
    fill_report(report, measured, options)
    if neighbour:
        what = f"{neighbour['syncs']:,} times {BLOCK_BYTES >> 20} MiB, the slowest in {neighbour['slowest_s']:.1f} s"
        report.facts["neighbour"] = f"another process wrote and synced on the same disk throughout: {what}"
    return report


def measure_all(measured: list[RecoveryResult], options: RecoveryOptions, report: BenchReport) -> None:
    """Measure follower recovery on each system (Loggos, ZooKeeper) in turn. Errors are added to the benchmark report."""
    warmer = Warmer(options.limits, options.progress)
    for item in measured:
        try:
            measure(item, options, warmer)
        except (ClusterError, LoadError, OSError, wire.WireError) as error:
            report.problems.append(f"{item.cluster.label}: {error}")
    if warmer.done:
        warmer.fill_report(report, rounds=1)
        report.notes.append("only the nodes that stay up are warm: a restarted JVM is cold")


def clusters(options: RecoveryOptions, home: Path) -> list[WipeableCluster]:
    """Return the Loggos and ZooKeeper clusters that `options` selects, with their data under `home`, without starting them.

    Each node is a separately started process, so that the benchmark can kill it and wipe its directory.
    """
    found: list[WipeableCluster] = [NodeProcesses(home / "loggos", "exec")] if options.loggos else []
    if options.peer == "zookeeper":
        found.append(ZooKeeperCluster(home / "zookeeper", base_port=free_base_port([one.base_port for one in found])))
    if not found:
        raise ConfigError("nothing to measure: Loggos is skipped and there is no peer")
    return found


def measure(item: RecoveryResult, options: RecoveryOptions, warmer: Warmer) -> None:
    """Start one cluster and fill it with znodes, then measure how a follower recovers from a restart, a wipe and a long pause."""
    cluster = item.cluster
    with workspace.cleanup_on_exit([cluster]):
        cluster.start()
        item.version = workspace.version_lines([cluster])[0]
        if options.peer != "none":
            warm_for_writes(cluster, WARM_UP_CLIENTS, warmer)
        with population.populated(cluster, options.size, options.children) as item.creation:
            options.progress(population.progress_line(cluster, item.creation))
            node = next(node for node in range(NODES, 0, -1) if node != cluster.leader())
            for what, disrupt in DISRUPTIONS.items():
                item.recoveries.append(measure_recovery(cluster, node, what, disrupt))
                last = item.recoveries[-1]
                options.progress(f"{cluster.label}, {what}: {last.seconds:.1f} s, peak {mib(last.peak_bytes)} MiB")


def measure_recovery(cluster: WipeableCluster, node: int, what: str, disrupt: Callable[[WipeableCluster, int], None]) -> Recovery:
    """Call `disrupt` on an up-to-date follower, and measure the time and peak memory that it needs to catch up again."""
    wait_caught_up(cluster, node)
    before = rss_bytes(process_of(cluster, node))
    began = time.monotonic()
    disrupt(cluster, node)
    wait_caught_up(cluster, node)
    return Recovery(what, time.monotonic() - began, before, peak_bytes(process_of(cluster, node)))


def process_of(cluster: WipeableCluster, node: int) -> psutil.Process:
    """Return a node's process."""
    return psutil.Process(cluster.pid_of(node))


def wait_caught_up(cluster: WipeableCluster, node: int) -> None:
    """Wait until a node serves clients and has applied the leader's current zxid. Raises ClusterError on timeout."""
    deadline = time.monotonic() + RECOVERY_DEADLINE_S
    zxid = zxid_of(cluster, cluster.leader())
    while time.monotonic() < deadline:
        if zxid_of(cluster, node) >= zxid and cluster.is_serving(node):
            return
        cluster.check_alive()
        time.sleep(BENCH_POLL_S)
    raise ClusterError(
        f"{cluster.label}: node {node} has not recovered after {RECOVERY_DEADLINE_S:.0f} s; {cluster.last_output()}"
    )


def zxid_of(cluster: WipeableCluster, node: int) -> int:
    """Return the last zxid that a node reports, or -1 if it reports none."""
    return int(cluster.state(node).get("Zxid", "-1"), 0)


def restart(cluster: WipeableCluster, node: int) -> None:
    """Kill a node, and restart it on its data."""
    cluster.kill(node)
    cluster.restart(node)


def wipe(cluster: WipeableCluster, node: int) -> None:
    """Kill a node, and restart it on an empty directory."""
    cluster.kill(node)
    cluster.wipe(node)
    cluster.restart(node)


def leave_behind(cluster: WipeableCluster, node: int) -> None:
    """Pause a node while the others commit more log entries than they keep in memory, and then resume it."""
    reset_peak(process_of(cluster, node))
    cluster.pause(node)
    try:
        session = wire.Session(cluster.addresses[cluster.leader() - 1])
        session.ensure(b"/behind")
        for _ in range(BEHIND_WRITES):
            session.call(wire.OP_SET_DATA, wire.set_data(b"/behind", BEHIND_VALUE))
        session.close()
    finally:
        cluster.resume(node)


DISRUPTIONS: Final = {"restarted": restart, "wiped": wipe, "left behind": leave_behind}


def mib(size_bytes: float) -> str:
    """Format a size in bytes as whole MiB."""
    return f"{size_bytes / (1 << 20):,.0f}"


def fill_report(report: BenchReport, measured: list[RecoveryResult], options: RecoveryOptions) -> None:
    """Add each system's follower recovery times and peak memory to the benchmark report, as tables and as JSON data."""
    report.facts["systems"] = "; ".join(item.version for item in measured if item.version)
    population.fill_report(report, [(item.cluster, item.creation) for item in measured if item.creation])
    rows: list[tuple[str, ...]] = []
    for item in measured:
        for one in item.recoveries:
            ratio = one.peak_bytes / one.before_bytes
            verdict = ""
            if item.cluster.name == "loggos":
                verdict = f"≤ {PEAK_GOAL:g}×: {'met' if ratio <= PEAK_GOAL else 'MISSED'}"
            metrics = f"{one.seconds:.1f}", mib(one.before_bytes), mib(one.peak_bytes), f"{ratio:.2f}×"
            rows.append((item.cluster.label, one.what, *metrics, verdict))
    report.tables.append(Table("Follower recovery", COLUMNS, rows))
    report.data["size"] = options.size
    report.data["systems"] = {
        item.cluster.name: {"made": item.creation, "returns": [asdict(one) for one in item.recoveries]} for item in measured
    }
