"""`loggos bench failover` measures how long writes stall when the leader is killed, paused or partitioned under load.

Eight writers run during a round (see `failover_writers`). It runs undisturbed for a moment, and then injects the fault into
the leader. The result is the longest gap between acknowledged writes, across all writers, from the fault until recovery. The node
must have caught up before the next round. Both clusters stay up, and are warmed and measured in turns (see `rounds`).
A killed JVM comes back cold, so its cluster is warmed again before the next kill.

A lost or duplicated write is reported as a problem, whatever the gaps are.
"""

from __future__ import annotations

import statistics
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, field
from typing import Any, Final

from loggos.base.errors import ConfigError
from loggos.base.limits import BENCH_REPLY_DEADLINE_S
from loggos.bench import failover_writers as writers
from loggos.bench import network_faults, workspace
from loggos.bench.clusters import Cluster, ClusterError
from loggos.bench.coordination import warm_for_writes
from loggos.bench.population import all_populated, title_suffix
from loggos.bench.report import BenchReport, Table
from loggos.bench.rounds import Warmer, in_turns
from loggos.bench.worker import LoadError, Worker
from loggos.node.ports import KAFKA

STEADY_S: Final = 1.0  # of undisturbed load before each fault
AFTER_KILL_S: Final = 2.0  # delay before a killed node is restarted; longer than any acceptable failover
FAULTS: Final = ("kill", "pause", "cut")
FLOODED: Final = ", while producers saturate its brokers"
FAULT_PARTICIPLES: Final = {"kill": "killed", "pause": "paused", "cut": "cut off"}
COLUMNS: Final = ("system", "rounds", "median ms", "worst ms", "best ms", "writes", "lost", "twice", "sessions expired", "goal")
# keys of the writers' result
COUNTS: Final = ("acknowledged", "acknowledged_writes_lost", "writes_done_twice", "sessions_expired")
GOALS_MS: Final = {"kill": (200.0, 500.0), "pause": (1500.0, 1500.0), "cut": (1500.0, 1500.0)}  # fault → median, worst


@dataclass(frozen=True, slots=True, kw_only=True)
class FailoverOptions(workspace.Systems):
    """The settings of the benchmark that measures how long writes stall when the leader fails.

    `rounds` is the number of faults, and `hold_s` is the duration of a pause or network partition. `size` is the number of znodes
    to create first. `is_flooded` adds a Kafka producer that saturates the same Loggos nodes.
    """

    fault: str = "kill"
    rounds: int = 20
    writers: int = 8
    hold_s: float = 10.0
    size: int = 0
    is_flooded: bool = False


@dataclass(slots=True)
class FailoverResult:
    """The failover benchmark's result for Loggos or ZooKeeper: the longest write outage per fault, and the counts of writes."""

    cluster: Cluster
    gaps_ms: list[float] = field(default_factory=list)
    tally: dict[str, Any] = field(default_factory=dict)
    version: str = ""

    def add_tally(self, tally: dict[str, Any]) -> None:
        """Add the writers' counts of one round to those of the earlier rounds."""
        counts = {name: self.tally.get(name, 0) + count for name, count in tally.items() if isinstance(count, int)}
        errors: Counter[str] = Counter(self.tally.get("errors")) + Counter(tally.get("errors"))
        self.tally |= tally | counts | {"errors": dict(errors)}


class WritersProcess:
    """The subprocess whose clients write continuously, and the gaps between acknowledged writes that it has reported."""

    def __init__(self, plan: writers.WritersSpec, module: str = "loggos.bench.failover_writers") -> None:
        self.worker = Worker(module, plan)
        self.gaps: list[tuple[float, float]] = []
        self.acknowledged_at = 0.0  # the time of the latest acknowledgement that was reported
        self.last: dict[str, Any] = {}
        self.ready = threading.Event()
        self.reader = threading.Thread(target=self.read, name="writers' output", daemon=True)
        self.reader.start()
        if not self.ready.wait(BENCH_REPLY_DEADLINE_S) or self.last.get("event") == "failed":
            self.finish()
            raise LoadError(f"the writers did not start: {self.last.get('why', 'no answer')}")

    def read(self) -> None:
        """Read the JSON lines that the subprocess with the writing clients prints, such as gaps between acknowledged writes.

        This runs on its own thread until that output ends.
        """
        while event := self.worker.receive():
            if event["event"] == "gap":
                self.gaps.append((event["start"], event["end"]))
            elif event["event"] == "beat":
                self.acknowledged_at = event["last"]
            else:
                self.last = event
                self.ready.set()

    def longest_gap(self, since: float, until: float) -> float:
        """Return the longest gap between acknowledged writes that overlaps this period of the monotonic clock.

        The result is in seconds, and is 0 if no gap was reported.
        """
        return max((end - start for start, end in self.gaps if end >= since and start <= until), default=0.0)

    def wait_acknowledged(self, since: float) -> None:
        """Wait until a write has been acknowledged after the monotonic time `since`.

        A gap between acknowledgements is reported only when it ends, so this ensures that any gap at `since` is known. Raises
        LoadError on timeout, or if the subprocess has exited.
        """
        deadline = time.monotonic() + 3 * BENCH_REPLY_DEADLINE_S
        while self.acknowledged_at <= since:
            if time.monotonic() > deadline or self.worker.process.poll() is not None:
                raise LoadError("writes are no longer being acknowledged")
            time.sleep(0.05)

    def finish(self) -> dict[str, Any]:
        """Stop the writing clients, and return their counts of acknowledged, lost and duplicated writes."""
        self.worker.stop()
        self.reader.join(BENCH_REPLY_DEADLINE_S)
        self.worker.stdout.close()
        return self.last


def run(options: FailoverOptions) -> BenchReport:
    """Measure how long writes stall when the leader fails, on Loggos and on ZooKeeper, and return the benchmark report.

    Raises ConfigError if it cannot start. Later failures are listed in the report.
    """
    if options.fault not in FAULTS:
        raise ConfigError(f"unknown fault {options.fault!r}: choose among {', '.join(FAULTS)}")
    conditions = title_suffix(options.size)
    if options.is_flooded:
        conditions += FLOODED
    report = BenchReport(f"failover: the leader is {FAULT_PARTICIPLES[options.fault]} under load{conditions}")
    reason = network_faults.unavailable_reason() if options.fault == "cut" else None
    if reason:
        report.notes.append(f"not measured: {reason}")
        return report
    with workspace.directory(options.data, report) as home:
        measured = [FailoverResult(cluster) for cluster in workspace.make_clusters(options, home, revive=options.fault == "kill")]
        warmer = Warmer(options.limits, options.progress)
        groups = [[item] for item in measured] if options.is_flooded else [measured]  # a flood would slow the other cluster
        for group in groups:
            try:
                measure(group, options, report, warmer if options.peer != "none" else None)
            except (ClusterError, LoadError) as error:
                report.problems.append(str(error))
    fill_report(report, measured, options)
    if warmer.done:
        warmer.fill_report(report, options.rounds)
    return report


def measure(measured: list[FailoverResult], options: FailoverOptions, report: BenchReport, warmer: Warmer | None = None) -> None:
    """Start the clusters, inject `options.rounds` faults into each in turn, and record the write outages in `measured`."""
    clusters = [item.cluster for item in measured]
    with (
        network_faults.PeerNetwork(clusters if options.fault == "cut" else [], 0.0) as net,
        workspace.cleanup_on_exit(clusters),
    ):
        for item in measured:
            item.cluster.start()
            item.cluster.leader()
            item.version = workspace.version_lines([item.cluster])[0]
        with all_populated(clusters, options.size, report, options.progress), ExitStack() as stack:
            producer = stack.enter_context(_flooded(clusters[0])) if options.is_flooded and clusters[0].name == "loggos" else {}
            for item in in_turns(measured, options.rounds):
                try:
                    measure_once(item, net, options, warmer)
                except LoadError as error:
                    raise LoadError(f"{item.cluster.label}: {error}") from error
        if producer:
            rate = producer["records"] / producer["seconds"]
            report.facts["background load on Loggos"] = f"a producer sent {rate:,.0f} records of 1 KB a second to the same nodes"


def _flooded(cluster: Cluster) -> AbstractContextManager[dict[str, float]]:
    from loggos.bench.streams.flood import flooded  # needs a Kafka client

    return flooded(",".join(f"{host}:{port + KAFKA}" for host, port in cluster.addresses))


def measure_once(item: FailoverResult, net: network_faults.PeerNetwork, options: FailoverOptions, warmer: Warmer | None) -> None:
    """Warm the cluster if it is cold, start the writers, inject one fault, and record the longest gap between their writes."""
    cluster = item.cluster
    number = len(item.gaps_ms) + 1
    is_cold = number == 1 or (cluster.is_jvm and options.fault == "kill")
    if warmer is not None and is_cold:
        warm_for_writes(cluster, options.writers, warmer)
    load = WritersProcess(writers.WritersSpec(addresses=cluster.addresses, writers=options.writers, root=f"/failover-{number}"))
    try:
        item.gaps_ms.append(run_round(cluster, load, net, options) * 1000)
        time.sleep(STEADY_S)  # so that every writer reconnects, and checks that none of its writes is lost
    finally:
        item.add_tally(load.finish())
    options.progress(f"{cluster.label}: round {number} of {options.rounds}: no write acknowledged for {item.gaps_ms[-1]:.0f} ms")


def run_round(cluster: Cluster, load: WritersProcess, net: network_faults.PeerNetwork, options: FailoverOptions) -> float:
    """Inject one fault into the leader and wait for recovery. Return the longest gap between acknowledged writes, in seconds."""
    time.sleep(STEADY_S)
    leader = cluster.leader()
    injected_at = time.monotonic()
    INJECTORS[options.fault](cluster, leader, net, options.hold_s)
    load.wait_acknowledged(time.monotonic())
    cluster.wait_caught_up(leader)
    recovered_at = time.monotonic()
    load.wait_acknowledged(recovered_at)
    return load.longest_gap(injected_at, recovered_at)


def inject_kill(cluster: Cluster, leader: int, net: network_faults.PeerNetwork, hold_s: float) -> None:
    """Kill the leader, and restart it after `AFTER_KILL_S` seconds."""
    cluster.kill(leader)
    time.sleep(AFTER_KILL_S)
    cluster.restart(leader)


def inject_pause(cluster: Cluster, leader: int, net: network_faults.PeerNetwork, hold_s: float) -> None:
    """Pause the leader's processes for `hold_s` seconds."""
    cluster.pause(leader)
    try:
        time.sleep(hold_s)
    finally:
        cluster.resume(leader)


def inject_partition(cluster: Cluster, leader: int, net: network_faults.PeerNetwork, hold_s: float) -> None:
    """Partition the leader from the other nodes for `hold_s` seconds."""
    net.cut(cluster, leader)
    try:
        time.sleep(hold_s)
    finally:
        net.heal()


FaultInjector = Callable[[Cluster, int, network_faults.PeerNetwork, float], None]
INJECTORS: Final[dict[str, FaultInjector]] = {"kill": inject_kill, "pause": inject_pause, "cut": inject_partition}


def fill_report(report: BenchReport, measured: list[FailoverResult], options: FailoverOptions) -> None:
    """Add each system's write outages to the benchmark report as a table and JSON data, and any lost or duplicated writes."""
    held = "" if options.fault == "kill" else f", for {options.hold_s:g} s each time"
    report.facts["systems"] = "; ".join(item.version for item in measured if item.version)
    report.facts["settings"] = (
        f"{options.rounds} rounds{held}, {options.writers} writers of 100 bytes, one at a time, reconnecting immediately"
    )
    for item in measured:
        report.facts[f"{item.cluster.label} settings"] = item.cluster.settings()
        for name in ("acknowledged_writes_lost", "writes_done_twice"):
            if item.tally.get(name):
                report.problems.append(f"{item.cluster.label}: {name.replace('_', ' ')}: {item.tally[name]}")
    for item in measured:
        if options.fault != "kill" and item.gaps_ms and max(item.gaps_ms) >= options.hold_s * 1000:
            late = "did not always recover before the fault ended, which may have shortened its gaps (see --hold)"
            report.notes.append(f"{item.cluster.label} {late}")
    rows = [result_row(item, options) for item in measured]
    report.tables.append(Table("Longest gap between acknowledged writes", COLUMNS, rows))
    report.data["fault"] = options.fault
    report.data["size"] = options.size
    report.data["systems"] = {item.cluster.name: {"gaps_ms": item.gaps_ms, "writers": item.tally} for item in measured}


def result_row(item: FailoverResult, options: FailoverOptions) -> tuple[str, ...]:
    """Return the benchmark report's row for Loggos or ZooKeeper: its median and worst write outage, and its write counts."""
    counts = [str(item.tally.get(name, "")) for name in COUNTS]
    if not item.gaps_ms:
        return (item.cluster.label, "0", "not measured", "", "", *counts, "")
    median = statistics.median(item.gaps_ms)
    worst = max(item.gaps_ms)
    verdict = ""
    if item.cluster.name == "loggos":
        goal = GOALS_MS[options.fault]
        met = median <= goal[0] and worst <= goal[1]
        verdict = f"≤ {goal[0]:.0f} / {goal[1]:.0f} ms: {'met' if met else 'MISSED'}"
    gaps = (f"{value:.0f}" for value in (median, worst, min(item.gaps_ms)))
    return (item.cluster.label, str(len(item.gaps_ms)), *gaps, *counts, verdict)
