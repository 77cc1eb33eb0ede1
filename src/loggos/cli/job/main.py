"""The commands of `loggos job` and their options. A job that does not succeed ends its command with exit code 1."""

from __future__ import annotations

import gc
import os
from contextlib import closing
from typing import Annotated, Any

import typer
from typer import Argument, Option

from loggos.cli.framework import ADDRESSES, CLUSTER_VARIABLE, PASS_THROUGH, JsonOption, command_group

job_app = command_group("Run and manage resumable MapReduce jobs, on this machine's cores or on Dask.")

Id = Annotated[str, Argument(help="The job's id, as `loggos job ls` shows it")]
Cluster = Annotated[
    str, Option(envvar=CLUSTER_VARIABLE, metavar=ADDRESSES, help="ZooKeeper address of the cluster that stores the job's state")
]
Engine = Annotated[str, Option(envvar="LOGGOS_ENGINE", help="local, inline, dask, or dask://HOST:PORT[?shuffle=files]")]
Workers = Annotated[int, Option(min=0, show_default=False, help="Worker processes [default: one per core]")]
Attempts = Annotated[int | None, Option(min=1, help="Attempts per task [default: 4]")]
Skip = Annotated[int | None, Option(min=0, help="Failing records that may be skipped [default: 0]")]
Timeout = Annotated[float | None, Option(min=0, help="Seconds that a task may make no progress; 0 is no limit [default: 600]")]
Memory = Annotated[int | None, Option(min=1, help="Memory limit per worker, in MiB [default: its share of the machine's]")]
Encoding = Annotated[str | None, Option(help="Encoding of input text that is not UTF-8, UTF-16 or UTF-32")]


def _job_settings(**settings: Any) -> dict[str, Any]:
    """Return the job options that the user has set, as arguments of `Job.run`: each `NAME_mb` in MiB becomes `NAME_bytes`."""
    given = {name: value for name, value in settings.items() if value not in (None, {})}
    return {name.replace("_mb", "_bytes"): value << 20 if name.endswith("_mb") else value for name, value in given.items()}


@job_app.command()
def run(
    job: Annotated[str, Argument(metavar="FILE.py:NAME", help="The job in a Python file, or `sort` for the built-in sort")],
    input: Annotated[list[str], Option(help="File, directory, pattern, URL or topic://NAME; repeatable")],
    output: Annotated[str, Option(help="Output directory, which must not exist")],
    id: Annotated[str, Option(help="Id for the job. Running with the same id resumes it")] = "",
    format: Annotated[
        str | None, Option(help="text, bytes, jsonl, csv, tsv, parquet or records:SIZE [default: the job's]")
    ] = None,
    reducers: Annotated[int | None, Option(min=1, help="Reduce tasks [default: one per 128 MiB of input]")] = None,
    side_file: Annotated[list[str] | None, Option(metavar="URL[#NAME]", help="File for self.side(NAME); repeatable")] = None,
    param: Annotated[list[str] | None, Option(metavar="NAME=VALUE", help="Entry of self.params; repeatable")] = None,
    snapshot: Annotated[bool | None, Option("--snapshot", help="Read loggos:// input from a snapshot")] = None,
    speculate: Annotated[bool | None, Option(help="Start a second attempt at slow tasks [default: on]")] = None,
    split_mb: Annotated[int | None, Option(min=1, help="Input per map task, in MiB [default: 64]")] = None,
    spill_mb: Annotated[int | None, Option(min=1, help="Output that a mapper buffers, in MiB [default: 128]")] = None,
    engine: Engine = "local",
    workers: Workers = 0,
    attempts: Attempts = None,
    skip: Skip = None,
    timeout: Timeout = None,
    memory_mb: Memory = None,
    encoding: Encoding = None,
    cluster: Cluster = "",
    as_json: JsonOption = False,
) -> None:
    """Run a job, and wait until it ends.

    Example: loggos job run words.py:words --input 'in/*' --output counts
    """
    from loggos.jobs.engines.factory import create_engine

    side = {name or os.path.basename(url): url for url, _, name in (each.partition("#") for each in side_file or ())}
    params = {name: value for name, _, value in (each.partition("=") for each in param or ())}
    settings = _job_settings(
        format=format, reducers=reducers, side_files=side, params=params, snapshot=snapshot, speculate=speculate
    )
    settings |= _job_settings(attempts=attempts, skip=skip, timeout_s=timeout, memory_mb=memory_mb, encoding=encoding)
    settings |= _job_settings(split_mb=split_mb, spill_mb=spill_mb, id=id, cluster=cluster)
    with closing(create_engine(engine, workers)) as started:
        from loggos.cli.job.progress import run_with_progress
        from loggos.jobs.loader import load_job

        gc.freeze()  # spares the exit a garbage collection over all imported objects
        raise typer.Exit(run_with_progress(load_job([job]), input, output, {**settings, "engine": started}, as_json))


@job_app.command(context_settings=PASS_THROUGH)
def stream(
    context: typer.Context, engine: Engine = "local", workers: Workers = 0, cluster: Cluster = "", as_json: JsonOption = False
) -> None:
    """Run shell commands as a job, with the options of Hadoop Streaming.

    These include -input PATH, -output DIR, -mapper COMMAND, -combiner COMMAND and -reducer COMMAND.

    Example: loggos job stream -input in -output out -mapper cat -reducer uniq
    """
    from loggos.cli.job.progress import run_with_progress
    from loggos.jobs.hadoop_streaming import parse_streaming_args

    job, inputs, output, settings = parse_streaming_args(context.args)
    raise typer.Exit(
        run_with_progress(job, inputs, output, settings | _job_settings(cluster=cluster, engine=engine, workers=workers), as_json)
    )


@job_app.command()
def retry(
    id: Id,
    engine: Engine = "local",
    workers: Workers = 0,
    attempts: Attempts = None,
    skip: Skip = None,
    timeout: Timeout = None,
    memory_mb: Memory = None,
    encoding: Encoding = None,
    cluster: Cluster = "",
    as_json: JsonOption = False,
) -> None:
    """Resume a failed or interrupted job, with the current version of its code.

    Example: loggos job retry nightly --skip 10
    """
    from loggos.cli.job.management import enter_directory, open_ledger
    from loggos.cli.job.progress import run_with_progress
    from loggos.jobs.loader import load_job

    with open_ledger(id, cluster, is_trusted=True) as ledger:
        spec, cluster = ledger.state.spec, ledger.backend.cluster
    enter_directory(spec)
    settings = _job_settings(attempts=attempts, skip=skip, timeout_s=timeout, memory_mb=memory_mb, encoding=encoding)
    settings |= _job_settings(id=id, cluster=cluster, engine=engine, workers=workers)
    raise typer.Exit(run_with_progress(load_job(spec.code), list(spec.inputs), spec.output, settings, as_json))


@job_app.command()
def replay(
    id: Id,
    task: Annotated[str, Argument(help="The task, as a failure names it")],
    pdb: Annotated[bool, Option("--pdb", help="Start the debugger where the task raises")] = False,
    cluster: Cluster = "",
) -> None:
    """Run one task in this process for debugging, and discard its output.

    Example: loggos job replay nightly 1-m-00003 --pdb
    """
    from loggos.cli.job import management

    raise typer.Exit(management.replay(id, cluster, task, pdb))


@job_app.command()
def ls(cluster: Cluster = "", as_json: JsonOption = False) -> None:
    """List the jobs whose state is on this machine, or in the given or last used cluster.

    Example: loggos job ls --cluster 127.0.0.1:2181
    """
    from loggos.cli.job import management

    management.list_jobs(cluster, as_json)


@job_app.command()
def show(id: Id, cluster: Cluster = "", as_json: JsonOption = False) -> None:
    """Show a job's steps, failures, skipped records and task logs.

    Example: loggos job show nightly
    """
    from loggos.cli.job import management

    management.show_job(id, cluster, as_json)


@job_app.command()
def counters(id: Id, cluster: Cluster = "", as_json: JsonOption = False) -> None:
    """Show the counters of a job's committed tasks.

    Example: loggos job counters nightly --json
    """
    from loggos.cli.job import management

    management.show_counters(id, cluster, as_json)


@job_app.command()
def kill(id: Id, cluster: Cluster = "") -> None:
    """Stop a job permanently, without output.

    Example: loggos job kill nightly
    """
    from loggos.cli.job import management

    management.kill_job(id, cluster)


@job_app.command()
def rm(id: Id, cluster: Cluster = "") -> None:
    """Delete the state and work directory of a job that is not running. Its output stays.

    Example: loggos job rm nightly
    """
    from loggos.cli.job import management

    management.remove_job(id, cluster)
