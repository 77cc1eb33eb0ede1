"""`loggos hadoop`: the subset of the `hadoop` command that streaming scripts and mrjob use, with the log lines that they parse.

The package installs no `hadoop` script, which could hide a real one. `loggos hadoop install DIR` creates a HADOOP_HOME instead.
"""

from __future__ import annotations

import os
import shlex
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos import __version__
from loggos.base.errors import ConfigError

if TYPE_CHECKING:
    from loggos.jobs.ledger.entries import JobState, LedgerEntry

VERSION: Final = "3.5.0"  # the Hadoop release whose behaviour is imitated
USAGE: Final = "usage: loggos hadoop version | fs … | jar hadoop-streaming.jar … | install FOLDER"
_MARK: Final = "# Loggos in the place of Hadoop"


def _log(level: str, text: str, source: str = "mapreduce.Job") -> None:
    print(f"{time.strftime('%Y-%m-%d %H:%M:%S')},{time.time_ns() // 10**6 % 1000:03} {level} {source}: {text}", file=sys.stderr)


def _log_progress(entry: LedgerEntry, state: JobState) -> None:
    from loggos.jobs.ledger.entries import AttemptFailed, JobClaimed, StepPlanned, TaskCommitted

    number = state.spec.id.removeprefix("job_")
    if isinstance(entry, JobClaimed):
        _log("INFO", f"Submitted application application_{number}", "impl.YarnClientImpl")
        _log("INFO", f"Running job: job_{number}")
    elif isinstance(entry, AttemptFailed):
        _, kind, task = entry.failure.task.split("-")
        earlier = sum([each.task == entry.failure.task for each in state.failures]) - 1
        _log("INFO", f"Task Id : attempt_{number}_{kind}_{int(task):06}_{earlier}, Status : FAILED\nError: {entry.failure.why}")
    elif isinstance(entry, StepPlanned | TaskCommitted):
        plan, done = state.plans[0], state.progress(0)[0]
        mapped, reduced = min(done / plan.maps, 1) if plan.maps else 1, max(done - plan.maps, 0) / max(plan.reducers, 1)
        _log("INFO", f" map {int(100 * mapped)}% reduce {int(100 * reduced)}%")


def _run_streaming(words: list[str]) -> int:
    from loggos.jobs.hadoop_streaming import parse_streaming_args, to_cluster_url
    from loggos.jobs.records import JobError

    try:
        job, inputs, output, settings = parse_streaming_args(words)
        engine = os.environ.get("LOGGOS_ENGINE") or "local"
        result = job.run(
            list(map(to_cluster_url, inputs)), to_cluster_url(output), on_entry=_log_progress, engine=engine, **settings
        )
    except (JobError, OSError) as error:
        _log("ERROR", f"Job not successful! {error}\nStreaming Command Failed!", "streaming.StreamJob")
        return 1
    groups: dict[str, str] = {}
    for counter, count in result.counters.items():
        group, _, name = counter.partition(":")
        groups[group] = groups.get(group, f"\n\t{group}") + f"\n\t\t{name}={count}"
    _log("INFO", f"Job {result.id} completed successfully")
    _log("INFO", f"Counters: {len(result.counters)}{''.join(groups.values())}")
    _log("INFO", f"Output directory: {output}", "streaming.StreamJob")
    return 0


def _install(home: Path) -> int:
    """Create a HADOOP_HOME whose scripts call Loggos. Its jar is empty, because tools only look for its name."""
    scripts, jars = [home / "bin" / name for name in ("hadoop", "hdfs", "mapred")], home / "share/hadoop/tools/lib"
    try:
        if any(script.exists() and _MARK.encode() not in script.read_bytes() for script in scripts):
            raise ConfigError(f"{home} has a Hadoop, which is left as it is: name another folder")
        for folder in (home / "bin", jars):
            folder.mkdir(parents=True, exist_ok=True)
        (jars / f"hadoop-streaming-{VERSION}.jar").touch()
        for script in scripts:
            script.write_text(f'#!/bin/sh\n{_MARK}\nexec {shlex.quote(sys.executable)} -P -m loggos hadoop "$@"\n')
            script.chmod(0o755)
    except OSError as error:
        raise ConfigError(f"{home} cannot be written: {error.strerror}; name another folder") from None
    print(f'export HADOOP_HOME={shlex.quote(str(home))} PATH={shlex.quote(str(home / "bin"))}:"$PATH"')
    return 0


def main(words: list[str]) -> int:
    match words:
        case ["version"]:
            print(f"Hadoop {VERSION}\nThis is Loggos {__version__} in its place")
            return 0
        case ["fs" | "dfs", *rest]:
            from loggos.cli.fs.main import main as fs

            return fs(rest, "hadoop fs")
        case ["jar", jar, *_] if "streaming" not in os.path.basename(jar):
            raise ConfigError(f"Not a valid JAR: {jar}: only streaming is here, and no Java is run")
        case ["jar", _, *rest] | ["streaming", *rest]:
            return _run_streaming(rest)
        case ["install", folder]:
            return _install(Path(folder).absolute())
    print(USAGE)
    return 0 if words in ([], ["--help"]) else 2
