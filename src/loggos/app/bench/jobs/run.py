"""What is measured of jobs: whole commands from start to end, on local files, each with two workers, and results compared.

Ours and the plain programs take turns in every round. The slow peers run once, and mrjob on a twentieth of the text.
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

from loggos.app.bench import probe, workspace
from loggos.app.bench.hadoop import Hadoop
from loggos.app.bench.jobs import material
from loggos.app.bench.report import Report, Table
from loggos.app.clusters import ClusterError
from loggos.app.processes import child_environment, cpu_seconds, process_tree, signal_tree, tree_bytes

HERE: Final = Path(__file__).parent
MB: Final = 1_000_000
IN, OUT = "{in}", "{out}"
Commands = dict[str, list[str]]


class Took(NamedTuple):
    cpu_s: float
    wall_s: float
    peak_mb: float


def _ours(job: str) -> list[str]:
    code = job if job == "sort" else f"{HERE / 'ours.py'}:{job}"
    return [sys.executable, "-m", "loggos", "job", "run", code, "--input", IN, "--output", OUT, "--workers", "2"]


def _other(name: str, python: str = sys.executable) -> list[str]:
    return [python, "-P", str(HERE / "others.py"), name, IN, OUT]


def _took(command: list[str], home: Path) -> Took:
    """CPU as the system counts it for processes that were waited for; or as was seen, where more outlive their parents."""
    environment = {name: value for name, value in child_environment().items() if not name.startswith("LOGGOS_")}
    before, began_s, peak, seen = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic(), 0, dict[int, float]()
    with (home / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, env=environment | {"LOGGOS_JOBS": str(home), "LC_ALL": "C"})
    try:
        while process.poll() is None:
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.004 if (is_young := time.monotonic() - began_s < 1) else 0.2)
            if not is_young:
                peak = max(peak, tree_bytes(process.pid))
                seen |= {each.pid: used for each in process_tree(process.pid) if (used := cpu_seconds(each))}
    finally:
        if process.poll() is None:
            signal_tree(process.pid, signal.SIGKILL)
    if process.returncode:
        raise ClusterError(f"{' '.join(command)[:200]} failed: {(home / 'log').read_text(errors='replace')[-500:]}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return Took(max(sum(after[:2]) - sum(before[:2]), sum(seen.values())), time.monotonic() - began_s, peak / MB)


class _Bench:
    def __init__(self, asked: workspace.Asked, home: Path, report: Report) -> None:
        self._asked, self._home, self._report = asked, home, report

    def compare(self, title: str, source: Path, result: Callable[[Path], object], often: Commands, once: Commands) -> None:
        out, results = self._home / "out", set()
        rounds: dict[str, list[Took]] = {name: [] for name in often | once}
        for name, command in [*often.items()] * self._asked.repeats + [*once.items()]:
            rounds[name].append(_took([{IN: str(source), OUT: str(out)}.get(word, word) for word in command], self._home))
            self._asked.say(f"{title}, {name}: {rounds[name][-1].cpu_s:.2f} s of CPU")
            results.add(result(out))
            shutil.rmtree(out)
        if len(results) > 1:
            self._report.problems.append(f"{title}: the results differ: {results}")
        took = {name: Took(*map(statistics.median, zip(*own, strict=True))) for name, own in rounds.items()}
        ours = [name for name in took if name.startswith("Loggos")]
        rows: list[tuple[str, ...]] = [
            (name, f"{each.cpu_s:.2f}", f"{each.wall_s:.2f}", f"{each.peak_mb:.0f}" if each.peak_mb else "",
             "" if name in ours else "; ".join([f"{took[own].cpu_s / each.cpu_s:.2f}" for own in ours]))
            for name, each in took.items()
        ]  # fmt: skip
        self._report.tables.append(Table(title, ("who", "CPU s", "wall s", "peak MB", "CPU of each of ours to this"), rows))
        self._report.data[title] = {name: [each._asdict() for each in own] for name, own in rounds.items()}

    def _has(self, what: str, found: object) -> bool:
        if not found:
            self._report.notes.append(f"left out, for it is not here: {what}")
        return bool(found)

    def _peers(self) -> Commands:
        peers: Commands = {}
        if self._has("Hadoop ($HADOOP_HOME, javac)", os.environ.get("HADOOP_HOME") and shutil.which("javac")):
            hadoop = Hadoop(os.environ["HADOOP_HOME"], self._home / "hadoop")
            _took(["javac", "-cp", hadoop.class_path, "-d", str(hadoop.directory), str(HERE / "Words.java")], self._home)
            peers[f"Hadoop {hadoop.version}"] = hadoop.command("Words", IN, OUT, classes=hadoop.directory, heap="2g")
        if self._has("Spark ($LOGGOS_SPARK_PYTHON)", spark := os.environ.get("LOGGOS_SPARK_PYTHON", "")):
            peers["Spark RDD"] = _other("spark", spark)
        return peers | ({"Dask bag": _other("bag")} if self._has("Dask", find_spec("distributed")) else {})

    def words(self) -> None:
        size, file, has_peers = int(200 * MB * self._asked.share), self._home / "text", self._asked.has_peers
        one = {"Loggos, per record": _ours("records")}
        self.compare("A small file", material.text(file, 10_000), material.counted, one, {})
        often = {**one, "Loggos, keys only": _ours("keys")}
        often |= {"Loggos, in batches": _ours("batches")} if self._has("pyarrow", find_spec("pyarrow")) else {}
        title, peers = f"Word count of {size / MB:g} MB", self._peers() if has_peers else {}
        self.compare(title, material.text(file, size), material.counted, often | {"a plain Counter": _other("plain")}, peers)
        if has_peers and self._has("mrjob", find_spec("mrjob")):
            title = f"Word count of {size / 20 / MB:g} MB"
            self.compare(title, material.text(file, size // 20), material.counted, often, {"mrjob inline": _other("mrjob")})

    def sort(self) -> None:
        size = int(1_000 * MB * self._asked.share)
        script = 'mkdir "$1" && exec sort --parallel=2 -S 500M -T "$1" -o "$1/part-0" "$0"'
        both = {"Loggos": _ours("sort"), "coreutils in 500 MB": ["sh", "-c", script, IN, OUT]}
        self.compare(f"Sort of {size / MB:,g} MB", material.records(self._home / "records", size), material.summed, both, {})


def run(asked: workspace.Asked) -> Report:
    report = Report("jobs: word count and sort on local files, two workers")
    with workspace.directory(workspace.Systems(data=asked.data)) as home:
        report.facts |= probe.machine_facts(home)
        report.facts["method"] = f"whole commands; medians of {asked.repeats} rounds in turns; Hadoop, Spark, Dask and mrjob once"
        report.notes += probe.warnings()
        compileall.compile_dir(HERE.parents[2], quiet=2)  # as pip does, and a checkout may not have
        bench = _Bench(asked, home.absolute(), report)
        try:
            for part in (bench.words, bench.sort):
                if asked.only in (None, part.__name__):
                    part()
        except ClusterError as error:
            report.problems.append(str(error))
    return report
