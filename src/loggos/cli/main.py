"""`loggos`: the commands, their options and their exit codes. What they do lives elsewhere and is imported only when asked for.

Output is for people on a terminal and plain text otherwise; `--json` is for programs. Must not hold logic.
"""

from __future__ import annotations

import io
import json
import os
import sys
from pathlib import Path
from typing import Annotated, Any

import typer

from loggos import __version__
from loggos.base.errors import ConfigError, LoggosError
from loggos.base.limits import STATUS_TIMEOUT_MS
from loggos.cli.fleet import fleet_app
from loggos.cli.job.main import PASS_ON, job_app
from loggos.cli.plan import plan_app
from loggos.cli.topic import group_app, topic_app

app = typer.Typer(
    name="loggos",
    help="Coordination, streams, files and jobs on one replicated log; balancing, scheduling and planning beside them.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)
bench_app = typer.Typer(help="Side by side with a peer on this machine: ratios and percentiles.", no_args_is_help=True)
app.add_typer(bench_app, name="bench", short_help="Measure beside Apache ZooKeeper, Kafka and Hadoop")
app.add_typer(fleet_app, name="fleet", short_help="What runs where, and what if")
app.add_typer(topic_app, name="topic", short_help="Topics, of Loggos or of any Kafka")
app.add_typer(group_app, name="group", short_help="Consumer groups, and how far they are")
app.add_typer(job_app, name="job", short_help="MapReduce that resumes")
app.add_typer(plan_app, name="plan", short_help="How many machines, and which services")

DEFAULT_CLUSTER = "127.0.0.1:2181"
ClusterOption = Annotated[str, typer.Option("--cluster", envvar="LOGGOS_CLUSTER", help="HOST:PORT[,…] of any node")]
JsonOption = Annotated[bool, typer.Option("--json", help="JSON for programs")]


def warn(line: str) -> None:
    try:
        print(f"loggos: {line}", file=sys.stderr, flush=True)
    except OSError:
        pass  # a closed terminal must not stop a cluster


@app.callback(invoke_without_command=True)
def version(show: Annotated[bool, typer.Option("--version", help="Print the version")] = False) -> None:
    if show:
        print(f"loggos {__version__}")
        raise typer.Exit


@app.command(short_help="Run a cluster on this machine")
def up(
    nodes: Annotated[int, typer.Option(help="How many nodes: 1 to 7")] = 3,
    data: Annotated[str | None, typer.Option(help="Where the nodes keep their data; ./loggos-data unless told")] = None,
    base_port: Annotated[int | None, typer.Option(help="First port; node i takes P + 10·(i-1) + 0 to 5")] = None,
    ephemeral: Annotated[bool, typer.Option(help="Remove the data at the end; --data names where it lies until then")] = False,
    restart: Annotated[bool, typer.Option(help="Start a node again when it dies")] = False,
    advertise: Annotated[str, typer.Option(metavar="HOST", help="Where clients elsewhere reach this machine; lets them in")] = "",
    trust: Annotated[list[str] | None, typer.Option(metavar="NETWORK", help="Believe WebHDFS's user.name from there")] = None,
    as_json: JsonOption = False,
) -> None:
    """Run a cluster on this machine, in the foreground, until SIGTERM, SIGINT or SIGHUP. Exit code 1: a node could not start."""
    from loggos.cli.up import UpOptions
    from loggos.cli.up import up as run_up

    if data == "":  # as a path it would be the working directory
        raise ConfigError("--data is empty: name a directory")
    where = Path(data) if data else None if ephemeral else Path("loggos-data")
    options = UpOptions(nodes, where, ephemeral, base_port, as_json, restart, advertise=advertise, trust=tuple(trust or ()))

    def announce(description: dict[str, Any]) -> None:
        if as_json:
            print(json.dumps(description), flush=True)
        else:
            from loggos.cli.tables import show_nodes

            show_nodes(description)

    raise typer.Exit(run_up(options, announce, warn))


@app.command(short_help="Run one node of a cluster")
def node(
    config: Annotated[Path | None, typer.Option(help="The node's TOML file; what follows overrides its keys")] = None,
    number: Annotated[int | None, typer.Option("--id", "--node", help="This node's number")] = None,
    cell: Annotated[str | None, typer.Option(help="The name of the cell")] = None,
    data: Annotated[str | None, typer.Option(help="Where the node keeps its data")] = None,
    host: Annotated[str | None, typer.Option(help="Where it listens; that of its own address unless told")] = None,
    voter: Annotated[list[str] | None, typer.Option(metavar="ID=HOST:PORT", help="Once for each voter, this node too")] = None,
    learner: Annotated[list[str] | None, typer.Option(metavar="ID=HOST:PORT", help="The same for learners")] = None,
    base_port: Annotated[int | None, typer.Option(help="First port P: zookeeper P, console P + 3")] = None,
    zookeeper_port: Annotated[int | None, typer.Option(help="2181 unless told")] = None,
    console_port: Annotated[int | None, typer.Option(help="8080 unless told")] = None,
    tick_ms: Annotated[int | None, typer.Option(help="Session timeouts are 2 to 20 of these; 2000 unless told")] = None,
    connections_per_address_max: Annotated[int | None, typer.Option(help="0: no limit of its own")] = None,
    insecure: Annotated[bool, typer.Option(help="Allow public addresses without TLS and authentication")] = False,
) -> None:
    """Run one node of a cluster, in the foreground: what systemd or a container runs.

    Its configuration is a file, flags, or both: a flag overrides the file's key."""
    from loggos.app.services.registry import sections
    from loggos.cli.node_flags import config_overrides
    from loggos.cli.node_process import run_node
    from loggos.node.config import load

    changes = config_overrides(
        id=number,
        cell=cell,
        data=data,
        host=host,
        voters=voter or (),
        learners=learner or (),
        base_port=base_port,
        zookeeper_port=zookeeper_port,
        console_port=console_port,
        tick_ms=tick_ms,
        connections_per_address_max=connections_per_address_max,
    )
    if config is None and (missing := [f"--{key.rstrip('s')}" for key in ("id", "data", "voters") if key not in changes]):
        raise ConfigError(f"a node needs --config, or --id, --data and every --voter: {missing[0]} is missing")
    raise typer.Exit(run_node(load(config, changes, insecure=insecure, sections=sections())))


@app.command(short_help="See how the nodes of a cluster are")
def status(
    cluster: ClusterOption = DEFAULT_CLUSTER,
    only: Annotated[bool, typer.Option("--only", help="Not the others, though one address is named")] = False,
    as_json: JsonOption = False,
) -> None:
    """What each node says of itself: of one that is named the whole cell, of several just those. Exit code 3 if none answers,
    1 if some do not, or if a data process is in a crash loop."""
    from loggos.cli.status import cluster_status, exit_code
    from loggos.cli.tables import show_status

    answers = cluster_status(cluster, STATUS_TIMEOUT_MS / 1000, only)
    if as_json:
        print(json.dumps({"nodes": answers}))
    else:
        show_status(answers)
    raise typer.Exit(exit_code(answers))


@app.command(short_help="Go on after a majority has lost its data")
def recover(
    data: Annotated[Path, typer.Option(help="The node's data directory")],
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask")] = False,
    voters: Annotated[str | None, typer.Option(help="Ids of the new cell's voters, as 1,2,3; the old ones unless told")] = None,
    number: Annotated[int | None, typer.Option("--id", help="Where the directory does not say: the node's number")] = None,
    cell: Annotated[str | None, typer.Option(help="The same: the name of its cell")] = None,
    rejoin: Annotated[
        bool, typer.Option("--rejoin", help="Join a cluster recovered on another node, keeping blocks and partitions")
    ] = False,
) -> None:
    """Go on with what one stopped node has, as a new cell, after a majority has lost its data. What it lacks is lost for good."""
    from loggos.cli.recover import parse_voter_ids, run

    raise typer.Exit(run(data, yes, rejoin, cell=cell, node=number, voters=None if voters is None else parse_voter_ids(voters)))


@app.command(short_help="Explore faults in the simulator", context_settings=PASS_ON, add_help_option=False)
def sim(context: typer.Context) -> None:
    """Explore seeds in the simulator; a failure prints the command that replays it."""
    from loggos.sim.scenarios.main import main as run_sim

    raise typer.Exit(run_sim(context.args))


@app.command(short_help="See a cluster survive faults, and decisions compared")
def tour(
    chapter: Annotated[int | None, typer.Option(help="Only this chapter")] = None,
    report: Annotated[Path, typer.Option(help="Where the report goes")] = Path("tour-report.html"),
    source: Annotated[
        Path | None, typer.Option("--input", help="Text for chapters 3 and 4; Python's own sources unless told")
    ] = None,
) -> None:
    """The guided main job: a real three-node cluster on this machine, faults included."""
    from loggos.tour.main import TourSizes
    from loggos.tour.main import run as run_tour

    raise typer.Exit(run_tour(chapter=chapter, report=report, sizes=TourSizes(source=source)))


@app.command(context_settings=PASS_ON, add_help_option=False, short_help="Files, in the manner of `hdfs dfs`")
def fs(context: typer.Context) -> None:
    from loggos.cli.fs.main import main as run_fs

    raise typer.Exit(run_fs(context.args))


@app.command(context_settings=PASS_ON, add_help_option=False, short_help="The command `hadoop`, for scripts and mrjob")
def hadoop(context: typer.Context) -> None:
    from loggos.cli.job.hadoop import main as run_hadoop

    raise typer.Exit(run_hadoop(context.args))


def bench(context: typer.Context) -> None:
    from loggos.bench.main import main as run_bench

    raise typer.Exit(run_bench([str(context.info_name), *context.args]))


BENCHMARKS = {
    "coordination": "Throughput, latency, memory and cold start beside Apache ZooKeeper.",
    "streams": "Records per second, latency, CPU, memory and fail-over beside Apache Kafka.",
    "files": "CPU for large and small files, and memory, beside Apache HDFS.",
    "jobs": "CPU for word count and sort beside Hadoop, Spark, Dask, mrjob and coreutils.",
    "failover": "The longest gap between acknowledged writes when the leader dies, beside Apache ZooKeeper.",
    "recovery": "Seconds and memory that a node needs to come back: restarted, wiped, left behind.",
}
for benchmark, about in BENCHMARKS.items():
    bench_app.command(benchmark, context_settings=PASS_ON, add_help_option=False, help=about)(bench)


def prepare_streams() -> None:
    """What the output's encoding does not have becomes "?", and closed output goes nowhere: neither ends a command halfway."""
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115 (lives as long as the process)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")


def keep_only_group(words: list[str]) -> None:
    """That they begin with, if they do: Typer builds the options of all commands before it looks at the first word."""
    if found := [each for each in app.registered_groups if [each.name] == words[:1]]:
        app.registered_groups, app.registered_commands = found, []


def main() -> None:
    """The entry point: errors that are ours to explain become one line and an exit code."""
    prepare_streams()
    keep_only_group(sys.argv[1:])
    if not (sys.stdout.isatty() and sys.stderr.isatty()):
        app.rich_markup_mode = None  # help and usage errors without boxes
    try:
        app()
    except LoggosError as error:
        warn(str(error))
        sys.exit(2)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)


if __name__ == "__main__":
    main()
