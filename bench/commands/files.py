"""Times `loggos fs put`, `get` and `mirror` against rclone, on three secured nodes.

rclone uses the S3 endpoint of the same cluster. Each command is a process of its own, so its time includes its start. A mirror
compares the content of every file, so it is also set against `rclone sync --checksum`.
"""

from __future__ import annotations

import filecmp
import os
import random
import shlex
import shutil
import subprocess
import sys
from collections import defaultdict
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.commands.comparison import LOGGOS, NOWHERE, add_table, start, timed
from loggos import __version__
from loggos.bench import host_probe, report, rounds, workspace
from loggos.testing import Cluster, start_cluster

FLOOR: Final = 1.25
GOAL: Final = 0.5
FOLDERS: Final = 8
SHAPES: Final = {"small": (2_000, 4 << 10), "large": (3, 64 << 20)}  # the number of files, and the bytes of each
Seconds = dict[str, dict[str, list[float]]]  # of each round, by task and tool


class Task(NamedTuple):
    """One job, as the arguments of both programs. The files go from `here` to `there` in the cluster, and then `back`."""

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


def _environment(cluster: Cluster) -> dict[str, str]:
    """Return the variables with which both programs reach the cluster."""
    environment = {**os.environ, "LOGGOS_CLUSTER": cluster.hosts, "LOGGOS_PROFILE": cluster.profile, "RCLONE_CONFIG": os.devnull}
    environment.pop("AWS_CA_BUNDLE", None)  # rclone 1.60 does not start with it
    printed = subprocess.check_output([*LOGGOS, "client-config", "rclone"], env=environment, text=True)
    for word in shlex.split(printed, comments=True):
        name, _, value = word.partition("=")
        if name.startswith("RCLONE_"):
            environment[name] = value
    return environment


def _write_files(directory: Path, count: int, size: int) -> list[str]:
    names = [f"folder-{number % FOLDERS}/file-{number:06}.bin" for number in range(count)]
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(random.Random(name).randbytes(size))
    return names


def _measure(environment: dict[str, str], here: Path, names: list[str], repeats: int, result: report.BenchReport) -> Seconds:
    """Run all tasks on the files `names` in the directory `here`, and check the files that come back."""
    run = partial(timed, output=NOWHERE, environment=environment)
    seconds: Seconds = {task.title: defaultdict(list) for task in TASKS}
    back = here.with_name("back")
    for tool in rounds.in_turns(["Loggos", "rclone"], repeats):
        there = f"by-{tool.lower()}"
        run([*LOGGOS, "fs", "mkdir", f"/{there}"])
        for task in TASKS:
            program, line = ((*LOGGOS, "fs"), task.loggos) if tool == "Loggos" else (("rclone",), task.rclone)
            words = [word.format(here=here, there=there, back=back) for word in line.split()]
            os.sync()
            seconds[task.title][tool].append(run([*program, *words]))
        for copy in ("got", "mirror"):
            same, _, _ = filecmp.cmpfiles(here, back / copy, names, shallow=False)
            if same != names:
                result.problems.append(f"{len(names) - len(same):,} {here.name} files came back wrong from {tool}")
        shutil.rmtree(back)
        run([*LOGGOS, "fs", "rm", "-r", "-skipTrash", f"/{there}"])
    return seconds


def main() -> int:
    """Run the command, and return its exit code."""
    parser = start("files", __doc__)
    parser.add_argument("--only", choices=SHAPES, help="measure only the small or the large files")
    parser.add_argument("--share", type=float, default=1, help="multiplies the number of files")
    given = parser.parse_args()
    if given.share <= 0:
        parser.error("--share must be above 0")
    if shutil.which("rclone") is None:
        parser.error("rclone is not on the PATH: install it")
    result = report.BenchReport("Commands: fs put, get and mirror against rclone")
    with workspace.directory(None, result) as home, start_cluster(3, files=True, secure=True) as cluster:
        environment = _environment(cluster)
        result.facts["systems"] = f"Loggos {__version__}, three secured nodes; {host_probe.first_line('rclone', 'version')}"
        result.facts["method"] = f"default settings; medians of {given.repeats} alternating rounds, and their range"
        seconds: Seconds = {}
        for shape in [given.only] if given.only else SHAPES:
            count, size = SHAPES[shape]
            names = _write_files(home / shape, max(round(count * given.share), 1), size)
            for title, by_tool in _measure(environment, home / shape, names, given.repeats, result).items():
                seconds[f"{len(names):,} × {size >> 10:,} KiB: {title}"] = by_tool
    add_table(result, "rclone", seconds, FLOOR, GOAL)
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
