"""Runs the jobs benchmark: it times whole commands on local files with two workers each, and compares their outputs.

Loggos and the plain programs alternate in every round. The slow reference systems run only once, and mrjob gets 5 % of the text.
"""

from __future__ import annotations

import compileall
import os
import resource
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

from loggos.bench import workspace
from loggos.bench.clusters import ClusterError
from loggos.bench.hadoop import Hadoop
from loggos.bench.jobs import datasets
from loggos.bench.report import BenchReport, Table
from loggos.host.processes import child_environment, cpu_seconds, process_tree, signal_tree, tree_bytes

HERE: Final = Path(__file__).parent
MB: Final = 1_000_000
IN = "{in}"
OUT = "{out}"
Commands = dict[str, list[str]]


class Usage(NamedTuple):
    """The CPU time, wall time and peak memory of one command."""

    cpu_s: float
    wall_s: float
    peak_mb: float


def _loggos_command(job: str) -> list[str]:
    code = job if job == "sort" else f"{HERE / 'ours.py'}:{job}"
    return [sys.executable, "-m", "loggos", "job", "run", code, "--input", IN, "--output", OUT, "--workers", "2"]


def _peer_command(name: str, python: str = sys.executable) -> list[str]:
    return [python, "-P", str(HERE / "others.py"), name, IN, OUT]


def _run_timed(command: list[str], home: Path) -> Usage:
    """Run a command and return its resource usage. Raises ClusterError if it fails.

    The CPU time is the larger of the kernel's count and a sampled one, because the kernel's count misses processes that outlive
    their parents.
    """
    environment = {name: value for name, value in child_environment().items() if not name.startswith("LOGGOS_")}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    began_s = time.monotonic()
    peak = 0
    seen = dict[int, float]()
    with (home / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, env=environment | {"LOGGOS_JOBS": str(home), "LC_ALL": "C"})
    try:
        while process.poll() is None:
            is_young = time.monotonic() - began_s < 1
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.004 if is_young else 0.2)
            if not is_young:
                peak = max(peak, tree_bytes(process.pid))
                seen |= {each.pid: used for each in process_tree(process.pid) if (used := cpu_seconds(each))}
    finally:
        if process.poll() is None:
            signal_tree(process.pid, signal.SIGKILL)
    if process.returncode:
        raise ClusterError(f"{' '.join(command)[:200]} failed: {(home / 'log').read_text(errors='replace')[-500:]}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return Usage(max(sum(after[:2]) - sum(before[:2]), sum(seen.values())), time.monotonic() - began_s, peak / MB)


class _JobBenchmark:
    def __init__(self, options: workspace.SuiteOptions, home: Path, report: BenchReport) -> None:
        self._options = options
        self._home = home
        self._report = report

    def compare(self, title: str, source: Path, result: Callable[[Path], object], repeated: Commands, once: Commands) -> None:
        out = self._home / "out"
        results = set()
        rounds: dict[str, list[Usage]] = {name: [] for name in repeated | once}
        for name, command in [*repeated.items()] * self._options.repeats + [*once.items()]:
            rounds[name].append(_run_timed([{IN: str(source), OUT: str(out)}.get(word, word) for word in command], self._home))
            self._options.progress(f"{title}, {name}: {rounds[name][-1].cpu_s:.2f} s of CPU")
            results.add(result(out))
            shutil.rmtree(out)
        if len(results) > 1:
            self._report.problems.append(f"{title}: the results differ: {results}")
        took = {name: Usage(*map(statistics.median, zip(*own, strict=True))) for name, own in rounds.items()}
        ours = [name for name in took if name.startswith("Loggos")]
        rows: list[tuple[str, ...]] = [
            (name, f"{each.cpu_s:.2f}", f"{each.wall_s:.2f}", f"{each.peak_mb:.0f}" if each.peak_mb else "",
             "" if name in ours else "; ".join([f"{took[own].cpu_s / each.cpu_s:.2f}" for own in ours]))
            for name, each in took.items()
        ]  # fmt: skip
        self._report.tables.append(Table(title, ("system", "CPU s", "wall s", "peak MB", "Loggos CPU / this CPU"), rows))
        self._report.data[title] = {name: [each._asdict() for each in own] for name, own in rounds.items()}

    def _is_available(self, what: str, found: object) -> bool:
        if not found:
            self._report.notes.append(f"skipped, because it is not installed: {what}")
        return bool(found)

    def _peers(self) -> Commands:
        peers: Commands = {}
        if self._is_available("Hadoop ($HADOOP_HOME, javac)", os.environ.get("HADOOP_HOME") and shutil.which("javac")):
            hadoop = Hadoop(os.environ["HADOOP_HOME"], self._home / "hadoop")
            _run_timed(["javac", "-cp", hadoop.class_path, "-d", str(hadoop.directory), str(HERE / "Words.java")], self._home)
            peers[f"Hadoop {hadoop.version}"] = hadoop.command("Words", IN, OUT, classes=hadoop.directory, heap="2g")
        spark = os.environ.get("LOGGOS_SPARK_PYTHON", "")
        if self._is_available("Spark ($LOGGOS_SPARK_PYTHON)", spark):
            peers["Spark RDD"] = _peer_command("spark", spark)
        if peers:
            self._report.notes.append(
                f"{', '.join(peers)}: each job starts a cold JVM, so this does not show a running cluster's speed"
            )
        return peers | ({"Dask bag": _peer_command("bag")} if self._is_available("Dask", find_spec("distributed")) else {})

    def words(self) -> None:
        size = int(200 * MB * self._options.share)
        file = self._home / "text"
        has_peers = self._options.has_peers
        one = {"Loggos, per record": _loggos_command("records")}
        self.compare("A small file", datasets.write_text_corpus(file, 10_000), datasets.count_words, one, {})
        repeated = {**one, "Loggos, keys only": _loggos_command("keys")}
        repeated |= (
            {"Loggos, in batches": _loggos_command("batches")} if self._is_available("pyarrow", find_spec("pyarrow")) else {}
        )
        title = f"Word count of {size / MB:g} MB"
        peers = self._peers() if has_peers else {}
        self.compare(
            title,
            datasets.write_text_corpus(file, size),
            datasets.count_words,
            repeated | {"a plain Counter": _peer_command("plain")},
            peers,
        )
        if has_peers and self._is_available("mrjob", find_spec("mrjob")):
            title = f"Word count of {size / 20 / MB:g} MB"
            self.compare(
                title,
                datasets.write_text_corpus(file, size // 20),
                datasets.count_words,
                repeated,
                {"mrjob inline": _peer_command("mrjob")},
            )

    def sort(self) -> None:
        size = int(1_000 * MB * self._options.share)
        script = 'mkdir "$1" && exec sort --parallel=2 -S 500M -T "$1" -o "$1/part-0" "$0"'
        both = {"Loggos": _loggos_command("sort"), "coreutils in 500 MB": ["sh", "-c", script, IN, OUT]}
        self.compare(
            f"Sort of {size / MB:,g} MB",
            datasets.write_sort_records(self._home / "records", size),
            datasets.checksum_parts,
            both,
            {},
        )


def run(options: workspace.SuiteOptions) -> BenchReport:
    """Time word count and sort on Loggos and on systems such as Hadoop and Spark, and return the benchmark report.

    Failed commands and differing outputs are listed in the report, and not raised.
    """
    report = BenchReport("jobs: word count and sort on local files, two workers")
    with workspace.directory(options.data, report) as home:
        report.facts["method"] = (
            f"whole commands; medians of {options.repeats} alternating rounds; Hadoop, Spark, Dask and mrjob once"
        )
        compileall.compile_dir(HERE.parents[2], quiet=2)  # pip precompiles modules, but a checkout may not have
        bench = _JobBenchmark(options, home.absolute(), report)
        try:
            for part in (bench.words, bench.sort):
                if options.only in (None, part.__name__):
                    part()
        except ClusterError as error:
            report.problems.append(str(error))
    return report
