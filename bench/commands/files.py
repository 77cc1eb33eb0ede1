"""Times `loggos fs put`, `get` and `mirror` against rclone, on three secured nodes.

rclone uses the S3 endpoint of the same cluster. Each command is a process of its own, so its time includes its start. A mirror
compares the content of every file, so it is also set against `rclone sync --checksum`.
"""

from __future__ import annotations

import argparse
import filecmp
import os
import random
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from loggos import __version__
from loggos.bench import host_probe, report, rounds, workspace
from loggos.testing import start_cluster

FLOOR: Final = 1.25
GOAL: Final = 0.5
FOLDERS: Final = 8
SHAPES: Final = {"small": (2_000, 4 << 10), "large": (3, 64 << 20)}  # the number of files, and the bytes of each
LOGGOS: Final = (sys.executable, "-m", "loggos")


class Task(NamedTuple):
    """One job, as the arguments of both programs. Each has its own directory `there` in the cluster, and `back` on the disk."""

    title: str
    loggos: str
    rclone: str


TASKS: Final = (  # Each builds on the earlier ones.
    Task("put", "put {here} /{there}/put", "copy {here} loggos:{there}/put"),
    Task("get", "get /{there}/put {back}/got", "copy loggos:{there}/put {back}/got"),
    Task("mirror up", "mirror {here} loggos:///{there}/mirror", "sync {here} loggos:{there}/mirror"),
    Task("mirror down", "mirror loggos:///{there}/mirror {back}/mirror", "sync loggos:{there}/mirror {back}/mirror"),
    Task("mirror, nothing changed", "mirror {here} loggos:///{there}/mirror", "sync {here} loggos:{there}/mirror"),
    Task("… against --checksum", "mirror {here} loggos:///{there}/mirror", "sync --checksum {here} loggos:{there}/mirror"),
)


class Programs:
    """Runs Loggos's commands and rclone against one cluster."""

    def __init__(self, hosts: str, profile: str, home: Path) -> None:
        self._home = home
        self._environment = {**os.environ, "LOGGOS_CLUSTER": hosts, "LOGGOS_PROFILE": profile, "RCLONE_CONFIG": os.devnull}
        self._environment.pop("AWS_CA_BUNDLE", None)  # rclone 1.60 does not start with it
        for word in shlex.split(self.run(*LOGGOS, "client-config", "rclone"), comments=True):
            name, _, value = word.partition("=")
            if name.startswith("RCLONE_"):
                self._environment[name] = value

    def run(self, *words: str) -> str:
        """Run a program, and return its output. Raises CalledProcessError."""
        return subprocess.check_output(words, env=self._environment, cwd=self._home, text=True)

    def time_s(self, program: str, task: Task, here: str) -> float:
        """Run a task with "loggos" or "rclone" on the local directory `here`, and return its time."""
        start, line = ((*LOGGOS, "fs"), task.loggos) if program == "loggos" else (("rclone",), task.rclone)
        os.sync()
        began_s = time.monotonic()
        self.run(*start, *line.format(here=here, there=f"by-{program}", back=f"back/{program}").split())
        return time.monotonic() - began_s


def _write_files(directory: Path, count: int, size: int) -> list[str]:
    names = [f"folder-{number % FOLDERS}/file-{number:06}.bin" for number in range(count)]
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(random.Random(name).randbytes(size))
    return names


def _measure(programs: Programs, home: Path, shape: str, share: float, repeats: int, result: report.BenchReport) -> None:
    full_count, size = SHAPES[shape]
    names = _write_files(home / shape, max(round(full_count * share), 1), size)
    title = f"{len(names):,} files of {size >> 10:,} KiB"
    times_s = defaultdict[tuple[str, str], list[float]](list)
    for program in rounds.in_turns(["loggos", "rclone"], repeats):
        programs.run(*LOGGOS, "fs", "mkdir", f"/by-{program}")
        for task in TASKS:
            times_s[task.title, program].append(programs.time_s(program, task, shape))
        for copy in ("got", "mirror"):
            same, _, _ = filecmp.cmpfiles(home / shape, home / "back" / program / copy, names, shallow=False)
            if same != names:
                result.problems.append(f"{title}: {len(names) - len(same):,} came back wrong from {program}")
        shutil.rmtree(home / "back")
        programs.run(*LOGGOS, "fs", "rm", "-r", "-skipTrash", f"/by-{program}")
    rows: list[tuple[str, ...]] = []
    for task in TASKS:
        ours, theirs = times_s[task.title, "loggos"], times_s[task.title, "rclone"]
        rows.append((task.title, f"{median(ours):.2f} s", f"{median(theirs):.2f} s", rounds.ratio(ours, theirs)))
        if median(ours) > FLOOR * median(theirs):
            result.problems.append(f"{title}: {task.title} misses its floor of {FLOOR:g}× of rclone's time")
    result.tables.append(report.Table(title, ("task", "Loggos", "rclone", f"ratio (floor {FLOOR:g}, goal {GOAL:g})"), rows))


def main() -> int:
    """Run the command, and return its exit code."""
    formatter = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser(prog="python -m bench.commands.files", description=__doc__, formatter_class=formatter)
    parser.add_argument("--only", choices=SHAPES, help="measure only the small or the large files")
    parser.add_argument("--share", type=float, default=1, help="multiplies the number of files")
    parser.add_argument("--repeats", type=int, default=rounds.ROUNDS, help="measured rounds")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    if given.repeats < 1 or given.share <= 0:
        parser.error("--repeats must be at least 1, and --share above 0")
    if shutil.which("rclone") is None:
        parser.error("rclone is not on the PATH: install it")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is stopped
    result = report.BenchReport("Commands: fs put, get and mirror against rclone")
    with workspace.directory(None, result) as home, start_cluster(3, files=True, secure=True) as cluster:
        programs = Programs(",".join(node["zookeeper"] for node in cluster.nodes), cluster.profile, home)
        result.facts["systems"] = f"Loggos {__version__}, three secured nodes; {host_probe.first_line('rclone', 'version')}"
        result.facts["method"] = f"default settings; medians of {given.repeats} alternating rounds, and their range"
        for shape in [given.only] if given.only else SHAPES:
            _measure(programs, home, shape, given.share, given.repeats, result)
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
