"""`loggos hadoop`: the subset of the `hadoop` command that streaming scripts and mrjob use, with the log lines that they parse.

The package installs no `hadoop` script, which could hide a real one. `loggos hadoop install DIR` creates a HADOOP_HOME instead.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from loggos import __version__
from loggos.base.errors import ConfigError
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.environment import exported
from loggos.cli.framework import PASS_THROUGH, command_group
from loggos.client.resolver.target import resolve

if TYPE_CHECKING:
    from loggos.jobs.ledger.entries import JobState, LedgerEntry

VERSION: Final = "3.5.0"  # the Hadoop release whose behaviour is imitated
_MARK: Final = "# Loggos in the place of Hadoop"  # identifies installed scripts, so it must not change

hadoop_app = command_group("Stand in for the `hadoop` command, as far as streaming scripts and mrjob use it.")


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
    has_address = any(re.search(r"(loggos|kafka)://[^/]", word) for word in words)
    choice = ClusterChoice.of(resolve(None, None, may_imply=not has_address))
    with exported(choice.variables), nullcontext() if has_address else choice.explaining_errors():
        return _run_job(words)


def _run_job(words: list[str]) -> int:
    from loggos.cli.job.preflight import check_run_cluster
    from loggos.jobs.hadoop_streaming import parse_streaming_args, to_cluster_url
    from loggos.jobs.records import JobError

    try:
        job, inputs, output, settings = parse_streaming_args(words)
        engine = os.environ.get("LOGGOS_ENGINE") or "local"
        input_urls = list(map(to_cluster_url, inputs))
        check_run_cluster(input_urls, to_cluster_url(output), settings)
        result = job.run(input_urls, to_cluster_url(output), on_entry=_log_progress, engine=engine, **settings)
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


def _install(home: Path) -> None:
    """Create a HADOOP_HOME whose scripts call Loggos. Its streaming jar is empty, because tools only look for the name."""
    scripts, jars = [home / "bin" / name for name in ("hadoop", "hdfs", "mapred")], home / "share/hadoop/tools/lib"
    try:
        if any(script.exists() and _MARK.encode() not in script.read_bytes() for script in scripts):
            raise ConfigError(f"{home} already contains a Hadoop, which was not changed: name another directory")
        for directory in (home / "bin", jars):
            directory.mkdir(parents=True, exist_ok=True)
        (jars / f"hadoop-streaming-{VERSION}.jar").touch()
        for script in scripts:
            script.write_text(f'#!/bin/sh\n{_MARK}\nexec {shlex.quote(sys.executable)} -P -m loggos hadoop "$@"\n')
            script.chmod(0o755)
    except OSError as error:
        raise ConfigError(f"cannot write to {home}: {error.strerror}: name another directory") from None
    print(f'export HADOOP_HOME={shlex.quote(str(home))} PATH={shlex.quote(str(home / "bin"))}:"$PATH"')


@hadoop_app.command()
def install(directory: Annotated[Path, typer.Argument(help="The directory that becomes HADOOP_HOME")]) -> None:
    """Create a HADOOP_HOME whose scripts call Loggos, and print the shell command that activates it.

    Example: loggos hadoop install ./hadoop-home
    """
    _install(directory.absolute())


@hadoop_app.command()
def version() -> None:
    """Print the Hadoop version that Loggos imitates.

    Example: loggos hadoop version
    """
    print(f"Hadoop {VERSION}\nThis is Loggos {__version__}, standing in for Hadoop")


@hadoop_app.command("dfs", context_settings=PASS_THROUGH, add_help_option=False, hidden=True)
@hadoop_app.command("fs", context_settings=PASS_THROUGH, add_help_option=False)
def fs(context: typer.Context) -> None:
    """Run a file command, as `loggos fs` does. `dfs` is another name for this.

    Example: loggos hadoop fs -ls /
    """
    from loggos.cli.fs.main import main as run_fs

    raise typer.Exit(run_fs(context.args, "hadoop fs"))


@hadoop_app.command(context_settings=PASS_THROUGH)
def streaming(context: typer.Context) -> None:
    """Run a Hadoop Streaming job on paths in the cluster, as `mapred streaming` does.

    Example: loggos hadoop streaming -input in -output out -mapper cat
    """
    raise typer.Exit(_run_streaming(context.args))


@hadoop_app.command(context_settings=PASS_THROUGH)
def jar(context: typer.Context, path: Annotated[str, typer.Argument(help="The streaming jar; only its name is read")]) -> None:
    """Run a Hadoop Streaming job, as `hadoop jar hadoop-streaming.jar` does.

    Example: loggos hadoop jar streaming.jar -input in -output out -mapper cat
    """
    if "streaming" not in os.path.basename(path):
        raise ConfigError(f"Not a valid JAR: {path}: Loggos runs only streaming jobs, and no Java")
    raise typer.Exit(_run_streaming(context.args))
