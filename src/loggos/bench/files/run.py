"""Runs the files benchmark and builds its table. The systems alternate in every round, after warm-up rounds for the JVM."""

from __future__ import annotations

import os
import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from loggos import __version__
from loggos.app.ports import WEBHDFS
from loggos.bench import host_probe, workspace
from loggos.bench.clusters import ClusterError, free_base_port
from loggos.bench.files import load
from loggos.bench.hadoop import Hadoop, Hdfs
from loggos.bench.report import Report, Table
from loggos.bench.streams.peers import LoggosBrokers
from loggos.host import loop
from loggos.host.processes import cpu_seconds, process_tree, tree_bytes

WARM_UPS: Final = 2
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


@dataclass
class MeasuredSystem:
    """A running file system, Loggos or HDFS, and its measurements.

    `one_node` lists the pids of the processes that one machine would run, for the memory comparison. `rounds` maps the label of a
    table row to the CPU and wall seconds per file in each round.
    """

    label: str
    port: int
    pids: list[int]
    one_node: list[int]
    rounds: dict[str, list[tuple[float, float]]] = field(default_factory=lambda: defaultdict(list))

    def cpu_s(self) -> float:
        """Return the CPU seconds that all server processes have used so far."""
        return sum([cpu_seconds(process) for pid in self.pids for process in process_tree(pid)])

    def median(self, row: str, which: int) -> float:
        """Return the median seconds per file of the operation labelled `row`, without the warm-up rounds.

        `which` is 0 for CPU time and 1 for wall time.
        """
        return statistics.median([each[which] for each in self.rounds[row][WARM_UPS:]])


def run(options: workspace.SuiteOptions) -> Report:
    """Measure the CPU cost of writing and reading files on Loggos and on HDFS, and return the benchmark report.

    Failures during the measurement are listed in the report, and not raised.
    """
    report = Report("files: three nodes, three replicas, WebHDFS in two steps")
    size = int(1_000 * options.share)
    small = Operation("CREATE", 20), Operation("OPEN", 20), Operation("OPEN", reuse_connection=True)
    both = {
        "small": FileWorkload("10 KB, 32 clients", 10_000, int(1_500 * options.share), 32, small),
        "large": FileWorkload(f"{size:,} MB", size * load.MB, 1, 1, (Operation("CREATE", 2), Operation("OPEN", 5))),
    }
    loop.tune_malloc()  # otherwise this client is slower than either server
    kinds = [kind for name, kind in both.items() if options.only in (None, name)]
    with workspace.directory(workspace.Systems(data=options.data)) as home, ExitStack() as stack:
        hadoop = Hadoop(os.environ.get("HADOOP_HOME"), home / "hadoop") if options.has_peers else None
        report.facts |= host_probe.machine_facts(home)
        report.facts["systems"] = f"Loggos {__version__}: synced before it is acknowledged"
        report.facts["method"] = f"CPU of all server processes; medians of {options.repeats} rounds after {WARM_UPS} warm-ups"
        report.notes += host_probe.warnings()
        stack.callback((ours := LoggosBrokers(home / "loggos", free_base_port())).stop)
        ours.start()
        systems = [MeasuredSystem("Loggos", ours.base_port + WEBHDFS, ours.pids(), ours.pids()[:1])]
        if hadoop is not None:
            stack.callback((peer := Hdfs(hadoop, free_base_port([ours.base_port]))).stop)
            peer.start()
            systems.append(MeasuredSystem(peer.label, peer.base_port, peer.pids(), peer.pids()[:2]))
            report.facts["systems"] += f"; Apache Hadoop {hadoop.version}, its defaults, without its native library: not synced"
        try:
            for kind in kinds:
                for number in range(WARM_UPS + options.repeats):
                    for system in systems[:: 1 if number % 2 else -1]:
                        _run_round(system, kind, options.progress)
            _fill_report(report, systems, kinds)
        except (ClusterError, OSError, EOFError) as error:
            report.problems.append(str(error))
    return report


def _run_round(system: MeasuredSystem, kind: FileWorkload, progress: Callable[[str], None]) -> None:
    paths = [f"/bench/{number}" for number in range(kind.files)]
    for row in kind.rows:
        cpu_s = system.cpu_s()
        began_s = time.monotonic()
        loop.run(partial(load.transfer, system.port, row.op, paths, kind.size, kind.clients, row.reuse_connection))
        took = (system.cpu_s() - cpu_s) / kind.files, (time.monotonic() - began_s) / kind.files
        system.rounds[row.name(kind)].append(took)
        progress(f"{system.label}, {row.name(kind)}: {took[0] * 1e3:,.2f} ms of CPU")
    loop.run(partial(load.delete, system.port, "/bench"))
    time.sleep(DELETING_S if kind.size > 100 * load.MB else 0)
    host_probe.wait_until_idle(system.cpu_s)


def _fill_report(report: Report, systems: list[MeasuredSystem], kinds: list[FileWorkload]) -> None:
    def row(name: str, metrics: list[float], floor: int, rates: str = "") -> tuple[str, ...]:
        ratio = f"1/{metrics[1] / metrics[0]:.1f}" if len(metrics) > 1 and metrics[0] else ""
        return name, *[f"{each:,.{2 if each < 100 else 0}f}" for each in metrics], ratio, f"1/{floor}" * bool(floor), rates

    rows = []
    for kind in kinds:
        for name, floor in [(each.name(kind), each.floor) for each in kind.rows]:
            amount, unit = (1, "files/s") if kind.files > 1 else (kind.size // load.MB, "MB/s")
            rates = " and ".join([f"{amount / each.median(name, 1):,.0f}" for each in systems])
            rows.append(row(f"{name}: CPU ms", [each.median(name, 0) * 1e3 for each in systems], floor, f"{rates} {unit}"))
    memory = [sum(map(tree_bytes, each.one_node)) / load.MB for each in systems]
    rows.append(row("memory in MB: the busiest node; NameNode and one DataNode", memory, 4))
    report.tables.append(Table("For one file", ("what", *[each.label for each in systems], "ratio", "floor", "rates"), rows))
    report.data["files"] = {each.label: dict(each.rounds) for each in systems}
