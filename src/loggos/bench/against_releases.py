"""Compares this checkout with the released commits, alternating between them in one run, with the defaults of `loggos up`.

    python -m loggos.bench.against_releases [--against COMMIT] [--rounds 3] [--seconds 3] [--only NAME ...]

Each measurement gets a fresh three-node cluster, and no other cluster runs meanwhile. Both sides use this checkout's load
generators. The script needs a git checkout. It prints a Markdown table of medians, and exits with 1 if a limit is missed.
Each measurement has a baseline, from which its limits are set, and is also compared with the last release. With --against,
every measurement uses only that commit. Against a commit other than the baseline, only the limits on throughput apply.
"""

from __future__ import annotations

import argparse
import compileall
import io
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from loggos.bench import failover
from loggos.bench.clusters import free_base_port
from loggos.bench.coordination import run_load
from loggos.bench.loadgen import LoadSpec
from loggos.bench.peers import LoggosCluster
from loggos.bench.report import BenchReport
from loggos.bench.streams.load import KafkaLoad
from loggos.bench.streams.peers import LoggosBrokers

ROOT = Path(__file__).resolve().parents[3]
LAST_RELEASE = "a4525bf9"
GOALS_RELEASE = "a7fb2078"  # 0.23.0: the goals for idle cost and for the first run are shares of its figures
SETTLE_S = 3.0  # a cluster registers its data processes and takes a first snapshot after it starts
KILLS_PER_ROUND = 7  # one gap varies by a factor of three, depending on kernel and disk latency
Metrics = dict[str, float]


class Limit(NamedTuple):
    """The minimum or maximum allowed ratio of a metric in this checkout to the same metric in a released commit."""

    ratio: float
    is_maximum: bool = False

    def holds(self, ratio: float) -> bool:
        """Return whether a measured ratio is within the limit."""
        return ratio <= self.ratio if self.is_maximum else ratio >= self.ratio


LIMITS = {
    "znode writes/s, 50 clients": Limit(0.8),
    "idle CPU of three nodes, % of a core": Limit(0.6, is_maximum=True),
    "broker CPU at 1,000 single records/s, % of a core": Limit(1.0, is_maximum=True),
    "produce 1024 B, records/s": Limit(0.85),
    **{f"{verb} {size} B, records/s": Limit(0.85) for verb in ("produce", "consume") for size in (100, 16_384)},
}


class Nodes(LoggosCluster):
    """A three-node cluster for ZooKeeper clients that runs the Loggos code in the directory `source`."""

    source: Path

    def command(self) -> list[str]:
        return ["env", f"PYTHONPATH={self.source}", *super().command()]


class Brokers(LoggosBrokers):
    """A three-node cluster for Kafka clients that runs the Loggos code in the directory `source`."""

    source: Path

    def command(self) -> list[str]:
        return ["env", f"PYTHONPATH={self.source}", *super().command()]


@contextmanager
def running_brokers(source: Path, directory: Path) -> Iterator[Brokers]:
    """Run a cluster with the code in the directory `source` during the `with` block, after waiting for its start-up work."""
    brokers = Brokers(directory, free_base_port([]))
    brokers.source = source
    try:
        brokers.start()
        time.sleep(SETTLE_S)
        yield brokers
    finally:
        brokers.stop()


def measure_znodes(source: Path, directory: Path, seconds: float) -> Metrics:
    """Measure the znode write rate of 50 clients, on a cluster that runs the Loggos code in the directory `source`."""
    nodes = Nodes(directory)
    nodes.source = source
    try:
        nodes.start()
        nodes.leader()
        spec = LoadSpec(
            addresses=nodes.addresses, operation="setData", clients=50, depth=1, warmup_s=2.0, seconds=seconds, root="/b"
        )
        return {"znode writes/s, 50 clients": run_load(nodes, spec)["ops_per_s"]}
    finally:
        nodes.stop()


def measure_idle(source: Path, directory: Path, seconds: float) -> Metrics:
    """Measure the CPU usage of an idle cluster."""
    with running_brokers(source, directory) as brokers:
        window_s = 3 * seconds  # the system reports CPU time in steps of 10 ms
        before_s = brokers.cpu_s()
        time.sleep(window_s)
        return {"idle CPU of three nodes, % of a core": 100 * (brokers.cpu_s() - before_s) / window_s}


def measure_streams(source: Path, directory: Path, seconds: float) -> Metrics:
    """Measure the Kafka brokers of the Loggos code in `source`: CPU at a low rate, then produce and consume throughput."""
    with running_brokers(source, directory) as brokers:
        load = KafkaLoad(brokers.servers, seconds, brokers.cpu_s)
        before_s = brokers.cpu_s()
        load.measure_latencies(1_000)
        metrics = {"broker CPU at 1,000 single records/s, % of a core": 100 * (brokers.cpu_s() - before_s) / seconds}
        for size in (100, 16_384):
            topic = load.create_topic()
            for verb, work in (("produce", load.produce), ("consume", load.consume)):
                done = work(topic, size)
                metrics[f"{verb} {size} B, records/s"] = done.records / done.seconds
            load.delete_topic(topic)
        return metrics


def measure_produce(source: Path, directory: Path, seconds: float) -> Metrics:
    """Measure only the produce throughput, with records of 1 KB, of the Loggos code in `source`."""
    with running_brokers(source, directory) as brokers:
        load = KafkaLoad(brokers.servers, seconds, brokers.cpu_s)
        done = load.produce(load.create_topic(), 1_024)
        return {"produce 1024 B, records/s": done.records / done.seconds}


def measure_failover(source: Path, directory: Path, seconds: float) -> Metrics:
    """Return the ms that writes stall after a ZooKeeper leader or a Kafka broker is killed, with the Loggos code in `source`."""
    nodes = Nodes(directory / "nodes", revive=True)
    nodes.source = source
    measured = failover.FailoverResult(nodes)
    report = BenchReport("failover")
    failover.measure([measured], failover.FailoverOptions(rounds=KILLS_PER_ROUND), report)
    assert not report.problems, report.problems
    with running_brokers(source, directory / "brokers") as brokers:
        gap_s = KafkaLoad(brokers.servers, 1.0, brokers.cpu_s).measure_failover_gap(brokers.kill)
    return {
        "gap in znode writes after the leader is killed, ms": statistics.median(measured.gaps_ms),
        "gap in acknowledged records after a broker is killed, ms": 1000 * gap_s,
    }


Measurement = Callable[[Path, Path, float], Metrics]
MEASUREMENTS: dict[str, tuple[Measurement, str]] = {
    "znodes": (measure_znodes, "a63df9d"),  # the release without data processes
    "produce": (measure_produce, "0ca8ef90"),
    "idle": (measure_idle, "c2ea9b6"),
    "streams": (measure_streams, "c2ea9b6"),
    "failover": (measure_failover, "c2ea9b6"),
}


def comparisons(keys: list[str], against: str | None) -> list[tuple[str, str]]:
    """Return the key of each measurement with each commit that it is compared with."""
    if against:
        return [(key, against) for key in keys]
    return [(key, commit) for key in keys for commit in (MEASUREMENTS[key][1], LAST_RELEASE)]


def unpack(commit: str, directory: Path) -> Path:
    """Extract and compile the source of a commit, and return its `src` directory."""
    archive = subprocess.run(["git", "archive", commit, "src"], cwd=ROOT, capture_output=True, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as packed:
        packed.extractall(directory, filter="data")
    compileall.compile_dir(directory, quiet=2)
    return directory / "src"


def compare(measure: Measurement, release: Path, rounds: int, seconds: float) -> dict[str, tuple[list[float], list[float]]]:
    """Run `measure` on this checkout and on the source directory `release`, `rounds` times each, in alternating order.

    Returns, for each metric, the values of this checkout and those of the release.
    """
    values: dict[str, tuple[list[float], list[float]]] = {}
    for number in range(rounds):
        sides = [(0, ROOT / "src"), (1, release)]
        for side, source in reversed(sides) if number % 2 else sides:
            with tempfile.TemporaryDirectory() as directory:
                for name, value in measure(source, Path(directory, "cluster"), seconds).items():
                    values.setdefault(name, ([], []))[side].append(value)
    return values


def summary(values: list[float]) -> str:
    """Format the values as "median (minimum–maximum)"."""
    digits = 0 if min(values) >= 100 else 1
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f}–{max(values):,.{digits}f})"


def main() -> int:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", metavar="COMMIT", help="compare with this commit")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--only", nargs="+", choices=MEASUREMENTS, default=list(MEASUREMENTS))
    options = parser.parse_args()
    compileall.compile_dir(ROOT / "src", quiet=2)
    print("| metric | this checkout | release | commit | ratio | floor |\n|---|---|---|---|---|---|")
    is_missed = False
    for key, commit in comparisons(options.only, options.against):
        measure, baseline = MEASUREMENTS[key]
        with tempfile.TemporaryDirectory() as directory:
            values = compare(measure, unpack(commit, Path(directory)), options.rounds, options.seconds)
        for name, (ours, released) in values.items():
            ratio = statistics.median(ours) / statistics.median(released)
            floor = ""
            limit = LIMITS.get(name)
            if limit and (commit == baseline or not limit.is_maximum):
                is_missed = is_missed or not limit.holds(ratio)
                floor = f"{'≤' if limit.is_maximum else '≥'} {limit.ratio:g}: {'met' if limit.holds(ratio) else 'MISSED'}"
            print(f"| {name} | {summary(ours)} | {summary(released)} | {commit} | {ratio:.2f} | {floor} |", flush=True)
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
