"""Times `loggos fleet logs` for one hour among ten million lines, which span a week or were written at 2,000 lines/s.

The lines are put into the stores of real nodes by the shim's own writer, as the output of idle replicas. So they are in the page
cache, and in no topic. It needs 1.5 GB of temporary space.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Final

import psutil

from loggos.bench import report, workspace
from loggos.fleet.runner.logs import LogWriter
from loggos.testing import start_cluster

FILE: Final = """
[application]
name = "bench"
logs = { size = "4GiB", keep = "8d" }
[service.web]
command = "sleep 86400"
code = false
every_node = true
healthy_after = "100ms"
"""
LINE: Final = b'INFO 10.0.0.%d "GET /orders/%d HTTP/1.1" %s 5120 "Mozilla/5.0 (X11; Linux x86_64)" request=%016x\n'
FAILURE_EVERY: Final = 10_007  # lines
LINES_PER_WRITE: Final = 8  # as a shim reads 2,000 lines/s
FLOOR_S: Final = 3
HOUR_US: Final = 3_600_000_000
SEARCHES: Final = {
    "a text that no line has": ("--grep", "no such text"),
    "a text in one line of 10,007": ("--grep", "declined"),
    "the same, ignoring case": ("--grep", "DECLINED", "-i"),
    "the same, as a pattern": ("--grep", r"\d+ declined", "-E"),
    "the last 1,000 lines": ("-n", "1000"),
    "all lines": (),
}


def fill(directories: list[Path], lines: int, span_us: int) -> int:
    """Write lines evenly over a time that ends now, and return when that began."""
    writers = [LogWriter(directory, "stdout", keeps_all=True) for directory in directories]
    began_us = time.time_ns() // 1000 - span_us
    for batch, first in enumerate(range(0, lines, LINES_PER_WRITE)):
        numbers = range(first, first + LINES_PER_WRITE)
        data = b"".join([LINE % (n % 250, n, b"200" if n % FAILURE_EVERY else b"402 declined", n * 2654435761) for n in numbers])
        assert not writers[batch % len(writers)].write(data, began_us + span_us * first // lines), "the disk is full"
    return began_us


def measure(hosts: str, lines: int, span_us: int, repeats: int) -> Iterator[tuple[str, int, list[float]]]:
    """Deploy the application, fill its logs, yield each search with the lines that it printed and its times, and remove it."""
    command = [sys.executable, "-m", "loggos", "fleet"]
    environment = {**os.environ, "LOGGOS_CLUSTER": hosts}

    def run(*words: str) -> bytes:
        return subprocess.run([*command, *words], env=environment, capture_output=True, check=True).stdout

    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "fleet.toml").write_text(FILE)
        run("apply", folder)
    directories = []
    for task in json.loads(run("show", "bench.web", "--json"))["tasks"]:
        tasks = next(path for path in Path(psutil.Process(task["pid"]).cwd()).parents if path.name == "tasks")
        directories.append(tasks.parent / "logs" / str(task["id"]))
    since_us = fill(directories, lines, span_us) + max(span_us - HOUR_US, 0) // 2
    since, until = (time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(each / 1e6)) for each in (since_us, since_us + HOUR_US))
    for what, words in SEARCHES.items():
        if words or lines * HOUR_US / span_us < 1_000_000:
            times_s = []
            for _ in range(repeats):
                began_s = time.perf_counter()
                printed = run("logs", "bench", "--since", since, "--until", until, *words).count(b"\n")
                times_s.append(time.perf_counter() - began_s)
            yield what, printed, times_s
    run("stop", "--remove", "--yes", "bench")
    while any(directory.exists() for directory in directories):
        time.sleep(0.2)


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m bench.logs", description=__doc__)
    parser.add_argument("--lines", type=int, default=10_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    arguments = parser.parse_args()
    result = report.BenchReport(f"Searching one hour among {arguments.lines:,} lines of logs on {arguments.nodes} nodes")
    rows: list[tuple[str, ...]] = []
    with workspace.directory(None, result), start_cluster(arguments.nodes, fleet=True) as cluster:
        for name, span_us in (("over 7 days", 7 * 24 * HOUR_US), ("at 2,000 lines/s", arguments.lines * 500)):
            for what, printed, times_s in measure(cluster.hosts, arguments.lines, span_us, arguments.repeats):
                rows.append((name, what, f"{printed:,}", f"{median(times_s):.2f} s", f"{max(times_s):.2f} s"))
                if median(times_s) > FLOOR_S:
                    result.problems.append(f"a search takes more than {FLOOR_S} s: {what}, written {name}")
    result.facts["method"] = f"the whole command `loggos fleet logs`, with the files in the page cache; floor {FLOOR_S} s"
    result.tables.append(report.Table("Searches", ("written", "search", "lines printed", "median", "slowest"), rows))
    return report.conclude(result, arguments.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
