"""The commands of `loggos bench`. `python -m loggos.bench.main` runs them without the rest of the command line.

The exit code is 0 after a measurement, 1 if a load failed or a result was wrong, 2 if the benchmark could not start, and 130
after an interrupt.
"""

from __future__ import annotations

import math
import shlex
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated, Any

import typer
from typer import Option
from typer.core import TyperCommand

from loggos.base.errors import LoggosError
from loggos.bench import coordination, failover, recovery, report, workspace
from loggos.bench.population_worker import ZNODES_PER_PARENT
from loggos.bench.rounds import ROUNDS, WarmUpLimits
from loggos.cli.exit_codes import ExitCode, warn
from loggos.cli.framework import JsonOption, choice_option, command_group, run_command
from loggos.cli.options import SECONDS, WHOLE_SECONDS, Size, as_typed

bench_app = command_group("Measure Loggos and a peer side by side on this machine.")
LIMITS = WarmUpLimits()
LONG_WARMUP_S = 420.0  # Apache Kafka and HDFS need longer than ZooKeeper


def _at_least_one(value: int | None) -> int | None:
    if value is not None and value < 1:
        raise typer.BadParameter(f"{value} is below 1: nothing would be measured")
    return value


ZooKeeperPeer = Annotated[str, choice_option(("zookeeper", "none"), "The system to compare with")]
SkipLoggos = Annotated[bool, Option("--skip-loggos", help="Measure only the peer")]
Data = Annotated[Path | None, Option(metavar="DIR", help="Directory for the clusters' data, on a real disk")]
Record = Annotated[Path | None, Option(metavar="RESULTS.md", help="Replace this command's section in this file")]
TreeSize = Annotated[int | None, Option(callback=_at_least_one, help="Znodes in the tree, with sessions in proportion")]
_UPLOAD_KB = Size("kB", bare="kB", low="1kB", high="10MB")
_LENGTH = SECONDS.within("0.001ms", "366d")
Seconds = Annotated[float, _LENGTH.option(help="Length of each round")]
Repeats = Annotated[int, Option(callback=_at_least_one, help="Measured rounds")]
JvmWarmup = Annotated[float, _LENGTH.option(help="Time under load for a JVM peer after it starts")]
Settle = Annotated[float, _LENGTH.option(help="Longest wait for a steady rate before each workload")]
StreamsParts = Annotated[
    list[str] | None, choice_option(("unbatched", "latency", "produce", "consume", "failover"), "Run only this part; repeatable")
]
HeadlinePeers = Annotated[
    list[str] | None,
    choice_option(("zookeeper", "etcd", "kafka", "hadoop", "releases", "none"), "Compare only with this system; repeatable"),
]
Percent = Annotated[int, Option(callback=_at_least_one, help="Data size, as a percentage of the standard size")]
Scenarios = Annotated[
    list[str] | None, choice_option([each.key for each in coordination.SCENARIOS], "Run only this scenario; repeatable")
]


class _Benchmark(TyperCommand):
    """A benchmark subcommand that remembers its arguments as typed, because --record writes them into the results file."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.meta["words"] = [self.name, *args]
        return super().parse_args(ctx, args)


def _progress(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def _measure(context: typer.Context, run: Callable[[], report.BenchReport], as_json: bool, record: Path | None) -> None:
    """Run a benchmark, print and record its report, and exit."""
    if record is not None and not record.absolute().parent.is_dir():
        warn(f"cannot record in {record}: its directory does not exist")
        raise typer.Exit(ExitCode.USAGE)
    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the benchmark stops what it started
    try:
        result = run()
    except LoggosError as error:
        warn(str(error))
        raise typer.Exit(ExitCode.USAGE) from None
    except KeyboardInterrupt:
        warn("interrupted; nothing was recorded")
        raise typer.Exit(ExitCode.INTERRUPTED) from None
    finally:
        signal.signal(signal.SIGTERM, previous)
    if as_json:
        print(report.to_json(result))
    else:
        report.write(result)
    if record is not None:
        report.record(result, record, report.replay_command(context.meta["words"]))
    raise typer.Exit(result.exit_code)


@bench_app.command("headline")
def _headline(
    context: typer.Context,
    only: Annotated[list[str] | None, Option(metavar="NAME", help="Measure only this group or row; repeatable")] = None,
    peer: HeadlinePeers = None,
    seconds: Seconds = as_typed("1.5s"),
    repeats: Repeats = ROUNDS,
    warmup_percent: Annotated[int, Option(min=0, help="The peers' warm-up, as a percentage of the standard length")] = 100,
    results: Annotated[Path, Option(metavar="DIR", help="Directory in which each row is saved")] = Path("loggos-headline"),
    saved: Annotated[bool, Option("--saved", help="Measure nothing, and report the saved rows")] = False,
    section: Annotated[
        str | None, Option(metavar="NAME", help="Name the report, so that --record gives it its own section")
    ] = None,
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure the headline figures against ZooKeeper, etcd, Kafka, HDFS and earlier releases, in about half an hour.

    The groups are coordination, failover, streams, files, secured and process. The report includes the rows of earlier runs.

    Example: loggos bench headline --only set50 --peer etcd
    """
    from loggos.bench.headline import catalog, run, tables

    def measure_and_report() -> report.BenchReport:
        if not saved:
            options = run.Options(results, seconds, repeats, warmup_percent / 100, data, _progress)
            run.measure(catalog.select(only or (), peer or ()), catalog.ROWS, options)
        return tables.saved_report(results, catalog.ROWS, section)

    # Runs of different rows and peers share a section.
    context.meta["words"] = ["headline", "--section", shlex.quote(section)] if section else ["headline"]
    _measure(context, measure_and_report, as_json, record)


@bench_app.command("coordination", cls=_Benchmark)
def _coordination(
    context: typer.Context,
    peer: ZooKeeperPeer = "zookeeper",
    skip_loggos: SkipLoggos = False,
    size: TreeSize = None,
    seconds: Seconds = as_typed("5s"),
    warmup: Annotated[float, SECONDS.option(help="Time discarded before each round")] = as_typed("2s"),
    repeats: Repeats = ROUNDS,
    jvm_warmup: JvmWarmup = as_typed(f"{LIMITS.jvm_s:g}s"),
    settle: Settle = as_typed(f"{LIMITS.settle_s:g}s"),
    only: Scenarios = None,
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure throughput, latency, CPU, memory and cold start against Apache ZooKeeper.

    Example: loggos bench coordination --only set50
    """
    options = coordination.CoordinationOptions(
        peer=peer,
        loggos=not skip_loggos,
        seconds=seconds,
        warmup_s=warmup,
        repeats=repeats,
        limits=WarmUpLimits(jvm_warmup, settle),
        only=tuple(only or ()),
        size=size or 0,
        data=data,
        progress=_progress,
    )
    _measure(context, lambda: coordination.run(options), as_json, record)


@bench_app.command("streams", cls=_Benchmark)
def _streams(
    context: typer.Context,
    peer: Annotated[str, choice_option(("kafka", "none"), "The system to compare with, from $KAFKA_HOME")] = "kafka",
    synced: Annotated[bool, Option("--synced", help="Make Apache Kafka sync before it acknowledges, as Loggos does")] = False,
    secure: Annotated[bool, Option("--secure", help="Use TLS and SCRAM on both systems")] = False,
    skip_loggos: SkipLoggos = False,
    seconds: Seconds = as_typed("3s"),
    repeats: Repeats = ROUNDS,
    jvm_warmup: JvmWarmup = as_typed(f"{LONG_WARMUP_S:g}s"),
    settle: Settle = as_typed(f"{LIMITS.settle_s:g}s"),
    only: StreamsParts = None,
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure records per second, latency, CPU, memory and failover against Apache Kafka.

    Example: loggos bench streams --synced
    """
    from loggos.bench.streams import run as streams  # needs a Kafka client

    options = streams.StreamsOptions(
        peer=peer == "kafka",
        loggos=not skip_loggos,
        synced=synced,
        secure=secure,
        seconds=seconds,
        repeats=repeats,
        limits=WarmUpLimits(jvm_warmup, settle),
        only=tuple(only or ()),
        data=data,
        progress=_progress,
    )
    _measure(context, lambda: streams.run(options), as_json, record)


@bench_app.command("files", cls=_Benchmark)
def _files(
    context: typer.Context,
    peer: Annotated[str, choice_option(("hadoop", "none"), "The system to compare with, from $HADOOP_HOME")] = "hadoop",
    only: Annotated[str | None, choice_option(("large", "small"), "Measure only these files")] = None,
    percent: Percent = 100,
    repeats: Repeats = ROUNDS,
    jvm_warmup: JvmWarmup = as_typed(f"{LONG_WARMUP_S:g}s"),
    settle: Settle = as_typed(f"{LIMITS.settle_s:g}s"),
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure CPU for large and small files, and memory, against Apache HDFS.

    Example: loggos bench files --percent 10
    """
    from loggos.bench.files import run as files

    options = workspace.SuiteOptions(peer != "none", only, percent / 100, repeats, data, _progress)
    _measure(context, lambda: files.run(options, WarmUpLimits(jvm_warmup, settle)), as_json, record)


@bench_app.command("tls", cls=_Benchmark)
def _tls(
    context: typer.Context,
    percent: Percent = 100,
    repeats: Repeats = 3,
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure the CPU that TLS and sign-in cost, and 1,000 clients that connect at once.

    Example: loggos bench tls --percent 10
    """
    from loggos.bench import tls

    options = workspace.SuiteOptions(False, None, percent / 100, repeats, data, _progress)
    _measure(context, lambda: tls.run(options), as_json, record)


@bench_app.command("sql", cls=_Benchmark)
def _sql(
    context: typer.Context,
    percent: Percent = 100,
    repeats: Repeats = 3,
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure the client's CPU per record for SQL and the table sink.

    Example: loggos bench sql --percent 10
    """
    from loggos.analytics.sql import require_extra

    require_extra()
    from loggos.bench import sql

    options = workspace.SuiteOptions(False, None, percent / 100, repeats, data, _progress)
    _measure(context, lambda: sql.run(options), as_json, record)


@bench_app.command("backup", cls=_Benchmark)
def _backup(
    context: typer.Context, percent: Percent = 100, data: Data = None, as_json: JsonOption = False, record: Record = None
) -> None:
    """Measure the memory that an encrypted backup of 5 GB costs each process. It needs 11 GB of disk space.

    Example: loggos bench backup --percent 10
    """
    from loggos.bench import backup

    options = workspace.SuiteOptions(False, None, percent / 100, 1, data, _progress)
    _measure(context, lambda: backup.run(options), as_json, record)


@bench_app.command("proxy", cls=_Benchmark)
def _proxy(
    context: typer.Context,
    seconds: Seconds = as_typed("3s"),
    repeats: Repeats = 5,
    baseline: Annotated[str, typer.Option(metavar="COMMIT", help="Also measure this commit's proxy.", show_default=False)] = "",
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure the CPU per request of `loggos proxy` against HAProxy. It needs haproxy and wrk.

    Example: loggos bench proxy --repeats 3
    """
    from loggos.bench import proxy

    _measure(context, lambda: proxy.run(math.ceil(seconds), repeats, _progress, baseline), as_json, record)


@bench_app.command("uploads", cls=_Benchmark)
def _uploads(
    context: typer.Context,
    uploads: Annotated[int, typer.Option(min=1, max=4000, help="The number of simultaneous uploads.")] = 1000,
    size: Annotated[int, _UPLOAD_KB.option(help="The size of each upload")] = as_typed("1000kB"),
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure the memory and disk of `loggos proxy` under many slow uploads.

    Example: loggos bench uploads --size 2000
    """
    from loggos.bench import proxy_uploads

    _measure(context, lambda: proxy_uploads.run(uploads, size, _progress), as_json, record)


@bench_app.command("fleet", cls=_Benchmark)
def _fleet(context: typer.Context, repeats: Repeats = 15, as_json: JsonOption = False, record: Record = None) -> None:
    """Measure the time of `loggos run -- true`, and the memory of an idle agent and runner.

    Example: loggos bench fleet
    """
    from loggos.bench import fleet

    _measure(context, lambda: fleet.run(repeats, _progress), as_json, record)


@bench_app.command("console", cls=_Benchmark)
def _console(
    context: typer.Context,
    seconds: Annotated[int, WHOLE_SECONDS.option(help="Length of each period with and without pages")] = as_typed("60s"),
    repeats: Repeats = 3,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure the CPU that ten open pages of the console cost the nodes.

    Example: loggos bench console --seconds 20
    """
    from loggos.bench import console

    _measure(context, lambda: console.run(seconds, repeats, _progress), as_json, record)


@bench_app.command("jobs", cls=_Benchmark)
def _jobs(
    context: typer.Context,
    peer: Annotated[str, choice_option(("all", "none"), "The systems to compare with, besides Python and coreutils")] = "all",
    only: Annotated[str | None, choice_option(("words", "sort"), "Run only this job")] = None,
    percent: Percent = 100,
    repeats: Repeats = 3,
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure CPU for word count and sort against Hadoop, Spark, Dask, mrjob and coreutils.

    Example: loggos bench jobs --peer none --only sort
    """
    from loggos.bench.jobs import run as jobs

    options = workspace.SuiteOptions(peer != "none", only, percent / 100, repeats, data, _progress)
    _measure(context, lambda: jobs.run(options), as_json, record)


@bench_app.command("failover", cls=_Benchmark)
def _failover(
    context: typer.Context,
    peer: ZooKeeperPeer = "zookeeper",
    skip_loggos: SkipLoggos = False,
    size: TreeSize = None,
    rounds: Annotated[int | None, Option(callback=_at_least_one, help="Faults [default: 5; 20 kills without a peer]")] = None,
    pause: Annotated[bool, Option("--pause", help="Pause the leader instead of killing it")] = False,
    cut: Annotated[bool, Option("--cut", help="Partition the leader from the other nodes; needs root and nft")] = False,
    hold: Annotated[float, _LENGTH.option(help="How long a pause or cut lasts")] = as_typed("10s"),
    flood: Annotated[bool, Option("--flood", help="Saturate the same nodes with a producer")] = False,
    jvm_warmup: JvmWarmup = as_typed(f"{LIMITS.jvm_s:g}s"),
    settle: Settle = as_typed(f"{LIMITS.settle_s:g}s"),
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure the longest gap between acknowledged writes when the leader fails, against Apache ZooKeeper.

    Example: loggos bench failover --pause
    """
    if pause and cut:
        raise typer.BadParameter("give only one of --pause and --cut")
    if pause:
        fault = "pause"
    elif cut:
        fault = "cut"
    else:
        fault = "kill"
    options = failover.FailoverOptions(
        peer=peer,
        loggos=not skip_loggos,
        fault=fault,
        rounds=rounds or (20 if fault == "kill" and peer == "none" else ROUNDS),
        hold_s=hold,
        size=size or 0,
        is_flooded=flood,
        limits=WarmUpLimits(jvm_warmup, settle),
        data=data,
        progress=_progress,
    )
    _measure(context, lambda: failover.run(options), as_json, record)


@bench_app.command("recovery", cls=_Benchmark)
def _recovery(
    context: typer.Context,
    peer: ZooKeeperPeer = "zookeeper",
    skip_loggos: SkipLoggos = False,
    size: TreeSize = None,
    children: Annotated[int, Option(callback=_at_least_one, help="Znodes below each parent")] = ZNODES_PER_PARENT,
    busy_disk: Annotated[bool, Option("--busy-disk", help="Run a process that writes and syncs on the same disk")] = False,
    jvm_warmup: JvmWarmup = as_typed(f"{LIMITS.jvm_s:g}s"),
    settle: Settle = as_typed(f"{LIMITS.settle_s:g}s"),
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Measure the time and memory that a restarted, wiped or lagging node needs to catch up.

    Example: loggos bench recovery --size 100000
    """
    options = recovery.RecoveryOptions(
        peer=peer,
        loggos=not skip_loggos,
        size=size or recovery.SIZE,
        children=children,
        busy_disk=busy_disk,
        limits=WarmUpLimits(jvm_warmup, settle),
        data=data,
        progress=_progress,
    )
    _measure(context, lambda: recovery.run(options), as_json, record)


@bench_app.command("import", cls=_Benchmark)
def _import(
    context: typer.Context, percent: Percent = 100, data: Data = None, as_json: JsonOption = False, record: Record = None
) -> None:
    """Measure the time and peak memory of `loggos import zookeeper` at 100,000 and 1,000,000 znodes.

    Example: loggos bench import --percent 10
    """
    from loggos.bench import zookeeper_import

    _measure(context, lambda: zookeeper_import.run(percent, data, _progress), as_json, record)


@bench_app.command("engines", cls=_Benchmark)
def _engines(
    context: typer.Context,
    rounds: Annotated[int, Option(callback=_at_least_one, help="Turns of each engine")] = 5,
    seconds: Seconds = as_typed("2s"),
    data: Data = None,
    as_json: JsonOption = False,
    record: Record = None,
) -> None:
    """Compare Raft with Multi-Paxos: throughput, latency and fail-over.

    Example: loggos bench engines --rounds 1
    """
    from loggos.bench import engines

    _measure(context, lambda: engines.run(rounds, seconds, data, _progress), as_json, record)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a benchmark command in this process, and return its exit code."""
    return run_command(bench_app, sys.argv[1:] if arguments is None else arguments, "loggos bench")


if __name__ == "__main__":
    sys.exit(main())
