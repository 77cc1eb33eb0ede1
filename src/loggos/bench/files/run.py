"""Runs the files benchmark and builds its table. Both systems stay up, and are warmed and measured in turns."""

from __future__ import annotations

import os
import statistics
import time
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from loggos import __version__
from loggos.bench import rounds, workspace
from loggos.bench.clusters import ClusterError, free_base_port
from loggos.bench.files import load
from loggos.bench.hadoop import Hadoop, Hdfs
from loggos.bench.report import BenchReport, Table
from loggos.bench.streams.peers import LoggosBrokers
from loggos.host import loop
from loggos.host.processes import cpu_seconds, process_tree, tree_bytes
from loggos.node.ports import WEBHDFS

DELETING_S: Final = 5  # the time that both systems need to delete a large file


class Operation(NamedTuple):
    """One measured WebHDFS operation. `floor` is the target ratio of Hadoop's CPU time to Loggos's, or 0 if there is none."""

    op: str
    floor: int = 0
    reuse_connection: bool = False

    def name(self, kind: FileWorkload) -> str:
        """Return the label of the benchmark report's row for this WebHDFS operation on files of the size `kind`."""
        return f"{self.op} {kind.name}{', connections kept' * self.reuse_connection}"


class FileWorkload(NamedTuple):
    """A workload of the file system benchmark: a file size, the numbers of files and clients, and the operations to measure."""

    name: str
    size: int
    files: int
    clients: int
    rows: tuple[Operation, ...]

    @property
    def unit(self) -> str:
        """The unit of `rate`."""
        return "files/s" if self.files > 1 else "MB/s"

    def rate(self, wall_s: float) -> float:
        """Convert the seconds per file to a rate."""
        return (1 if self.files > 1 else self.size / load.MB) / wall_s


@dataclass
class MeasuredSystem:
    """A running file system, Loggos or HDFS, and its measurements.

    `one_node` lists the pids of the processes that one machine would run, for the memory comparison. `rounds` maps the label of a
    table row to the CPU and wall seconds per file in each measured round.
    """

    label: str
    port: int
    pids: list[int]
    one_node: list[int]
    is_jvm: bool = False
    rounds: dict[str, list[tuple[float, float]]] = field(default_factory=lambda: defaultdict(list))

    def cpu_s(self) -> float:
        """Return the CPU seconds that all server processes have used so far."""
        return sum([cpu_seconds(process) for pid in self.pids for process in process_tree(pid)])


def run(options: workspace.SuiteOptions, limits: rounds.WarmUpLimits) -> BenchReport:
    """Measure the CPU cost of writing and reading files on Loggos and on HDFS, and return the benchmark report.

    Failures during the measurement are listed in the report, and not raised.
    """
    report = BenchReport("files: three nodes, three replicas, WebHDFS in two steps")
    size = int(1_000 * options.share)
    small = Operation("CREATE", 20), Operation("OPEN", 20), Operation("OPEN", reuse_connection=True)
    both = {
        "small": FileWorkload("10 KB, 32 clients", 10_000, int(1_500 * options.share), 32, small),
        "large": FileWorkload(f"{size:,} MB", size * load.MB, 1, 1, (Operation("CREATE", 2), Operation("OPEN", 5))),
    }
    loop.tune_malloc()  # otherwise this client is slower than either server
    kinds = [kind for name, kind in both.items() if options.only in (None, name)]
    with workspace.directory(options.data, report) as home, ExitStack() as stack:
        hadoop = Hadoop(os.environ.get("HADOOP_HOME"), home / "hadoop") if options.has_peers else None
        report.facts["systems"] = f"Loggos {__version__}: synced before it is acknowledged"
        report.facts["method"] = f"CPU of all server processes; medians of {options.repeats} alternating rounds, and their range"
        ours = LoggosBrokers(home / "loggos", free_base_port())
        stack.callback(ours.stop)
        ours.start()
        systems = [MeasuredSystem("Loggos", ours.base_port + WEBHDFS, ours.pids(), ours.pids()[:1])]
        if hadoop is not None:
            peer = Hdfs(hadoop, free_base_port([ours.base_port]))
            stack.callback(peer.stop)
            peer.start()
            systems.append(MeasuredSystem(peer.label, peer.base_port, peer.pids(), peer.pids()[:2], is_jvm=True))
            report.facts["systems"] += f"; Apache Hadoop {hadoop.version}, its defaults, without its native library: not synced"
        warmer = rounds.Warmer(limits, options.progress)
        try:
            _measure(systems, kinds, options, warmer)
            _fill_report(report, systems, kinds)
        except (ClusterError, OSError, EOFError) as error:
            report.problems.append(str(error))
        warmer.fill_report(report, options.repeats)
    return report


def _measure(
    systems: list[MeasuredSystem], kinds: list[FileWorkload], options: workspace.SuiteOptions, warmer: rounds.Warmer
) -> None:
    for system in systems:
        warmer.after_start(system, [partial(_rate, system, kind) for kind in kinds])
    for kind in kinds:
        for system in systems:
            warmer.until_steady(system, f"{kind.name}, in {kind.unit}", partial(_rate, system, kind))
        for system in rounds.in_turns(systems, options.repeats):
            for name, took in _run_round(system, kind).items():
                system.rounds[name].append(took)
                options.progress(f"{system.label}, {name}: {took[0] * 1e3:,.2f} ms of CPU")


def _rate(system: MeasuredSystem, kind: FileWorkload) -> float:
    """Run one round, and return the geometric mean of its operations' rates, in which a fast operation counts like a slow one."""
    return statistics.geometric_mean(kind.rate(wall_s) for _, wall_s in _run_round(system, kind).values())


def _run_round(system: MeasuredSystem, kind: FileWorkload) -> dict[str, tuple[float, float]]:
    """Run each operation once, and return its CPU and wall seconds per file."""
    paths = [f"/bench/{number}" for number in range(kind.files)]
    took = {}
    for row in kind.rows:
        cpu_s = system.cpu_s()
        began_s = time.monotonic()
        loop.run(partial(load.transfer, system.port, row.op, paths, kind.size, kind.clients, row.reuse_connection))
        took[row.name(kind)] = (system.cpu_s() - cpu_s) / kind.files, (time.monotonic() - began_s) / kind.files
    loop.run(partial(load.delete, system.port, "/bench"))
    time.sleep(DELETING_S if kind.size > 100 * load.MB else 0)
    rounds.quiesce(system.cpu_s)
    return took


def _fill_report(report: BenchReport, systems: list[MeasuredSystem], kinds: list[FileWorkload]) -> None:
    def row(name: str, values: list[list[float]], floor: int = 0) -> tuple[str, ...]:
        ratio = rounds.ratio(*values) if len(values) == 2 else ""
        return name, *map(_median_and_range, values), ratio, f"≤ {1 / floor:g}×" if floor else ""

    rows = []
    for kind in kinds:
        for name, floor in [(each.name(kind), each.floor) for each in kind.rows]:
            took = [each.rounds[name] for each in systems]
            rows.append(row(f"{name}: {kind.unit}", [[kind.rate(wall_s) for _, wall_s in own] for own in took]))
            rows.append(row(f"{name}: CPU ms per file", [[cpu_s * 1e3 for cpu_s, _ in own] for own in took], floor))
    memory = [[sum(map(tree_bytes, each.one_node)) / load.MB] for each in systems]
    rows.append(row("memory in MB: the busiest node; NameNode and one DataNode", memory, 4))
    report.tables.append(Table("Rates and costs", ("what", *[each.label for each in systems], "ratio", "floor"), rows))
    report.data["files"] = {each.label: dict(each.rounds) for each in systems}


def _median_and_range(values: list[float]) -> str:
    form = ",.2f" if min(values) < 100 else ",.0f"
    return format(statistics.median(values), form) + (f" ({rounds.spread(values, form)})" if len(values) > 1 else "")
