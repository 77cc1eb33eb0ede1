"""`python -m loggos.bench.main coordination|failover|recovery …`: the benchmarks without the rest of the command line.

Exit code 0: measured. 1: a load failed or an answer was wrong. 2: it could not start (one line says why).
130: interrupted.
"""

from __future__ import annotations

import argparse
import math
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

from loggos.base.errors import LoggosError
from loggos.bench import coordination, failover, recovery, report, workspace
from loggos.bench.population_worker import ZNODES_PER_PARENT


def say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def number(text: str) -> int:
    """Of rounds or repeats: at least one."""
    if (value := int(text)) < 1:
        raise argparse.ArgumentTypeError(f"{value} is below 1: nothing would be measured")
    return value


def seconds(text: str) -> float:
    """Of measuring or waiting: more than none, and an end."""
    if not 0 < (value := float(text)) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is no time: write more than 0 seconds")
    return value


def parser() -> argparse.ArgumentParser:
    """Every option of every benchmark."""
    top = argparse.ArgumentParser(prog="loggos bench", description="Measure Loggos and a peer side by side on this machine.")
    commands = top.add_subparsers(dest="benchmark", required=True)
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("--peer", choices=("zookeeper", "none"), default="zookeeper", help="what to compare with")
    common.add_argument("--skip-loggos", action="store_true", help="measure the peer alone")
    common.add_argument("--data", type=Path, help="where the clusters keep their data (a real disk)")
    common.add_argument("--json", action="store_true", help="print one JSON object instead of tables")
    common.add_argument("--record", type=Path, metavar="RESULTS.md", help="write the section of this command in this file anew")
    common.add_argument("--size", type=number, help="znodes there are meanwhile, with sessions in proportion")
    speed = commands.add_parser("coordination", parents=[common], help="throughput, latency, CPU, memory, cold start")
    speed.add_argument("--seconds", type=seconds, default=5.0, help="measured per repeat")
    speed.add_argument("--warmup", type=float, default=2.0, help="discarded before each")
    speed.add_argument("--repeats", type=number, default=3)
    speed.add_argument("--only", action="append", choices=[scenario.key for scenario in coordination.SCENARIOS], default=[])
    death = commands.add_parser("failover", parents=[common], help="the longest gap between acknowledged writes")
    death.add_argument("--rounds", type=number, help="how often the leader is hit (default: 20 kills, 5 pauses or cuts)")
    fault = death.add_mutually_exclusive_group()
    fault.add_argument("--pause", action="store_true", help="pause the leader instead of killing it")
    fault.add_argument("--cut", action="store_true", help="cut the leader off from the other nodes instead (root, nft)")
    death.add_argument("--hold", type=seconds, default=10.0, help="seconds it stays paused or cut off")
    death.add_argument("--flood", action="store_true", help="beside a producer that saturates the same nodes")
    back = commands.add_parser("recovery", parents=[common], help="seconds and memory that a node needs to come back")
    back.add_argument("--children", type=number, default=ZNODES_PER_PARENT, help="znodes below each parent")
    back.add_argument("--busy-disk", action="store_true", help="beside a process that writes and syncs on the same disk")
    records = commands.add_parser("streams", help="records per second, latency, CPU, memory, fail-over, beside Apache Kafka")
    records.add_argument("--peer", choices=("kafka", "none"), default="kafka", help="what to compare with ($KAFKA_HOME)")
    records.add_argument("--synced", action="store_true", help="Apache Kafka syncs before it acknowledges, as Loggos does")
    records.add_argument("--skip-loggos", action="store_true", help="measure the peer alone")
    records.add_argument("--data", type=Path, help="where the brokers keep their data (a real disk)")
    records.add_argument("--json", action="store_true", help="print one JSON object instead of tables")
    records.add_argument("--record", type=Path, metavar="RESULTS.md", help="write the section of this command in this file anew")
    records.add_argument("--seconds", type=seconds, default=3.0, help="of one round")
    records.add_argument("--repeats", type=number, default=3, help="rounds that count, after a warm-up")
    stored = commands.add_parser("files", help="CPU for large and small files, and memory, beside Apache HDFS")
    stored.add_argument("--peer", choices=("hadoop", "none"), default="hadoop", help="what to compare with ($HADOOP_HOME)")
    stored.add_argument("--only", choices=("large", "small"))
    batch = commands.add_parser("jobs", help="CPU for word count and sort, beside Hadoop, Spark, Dask, mrjob and coreutils")
    batch.add_argument("--peer", choices=("all", "none"), default="all", help="none: only plain Python and coreutils")
    batch.add_argument("--only", choices=("words", "sort"))
    for each in (stored, batch):
        each.add_argument("--percent", type=number, default=100, help="of the usual sizes")
        each.add_argument("--repeats", type=number, default=3, help="rounds that count")
        each.add_argument("--data", type=Path, help="where the data is kept (a real disk)")
        each.add_argument("--json", action="store_true", help="print one JSON object instead of tables")
        each.add_argument("--record", type=Path, metavar="RESULTS.md", help="write this command's section in this file anew")
    return top


def measure_streams(options: argparse.Namespace) -> report.Report:
    from loggos.bench.streams import run as streams  # needs a Kafka client

    return streams.run(
        streams.StreamsOptions(
            peer=options.peer == "kafka",
            loggos=not options.skip_loggos,
            synced=options.synced,
            seconds=options.seconds,
            repeats=options.repeats,
            data=options.data,
            progress=say,
        )
    )


def measure(options: argparse.Namespace) -> report.Report:
    """Run the benchmark that was asked for."""
    if options.benchmark == "streams":
        return measure_streams(options)
    if options.benchmark in ("files", "jobs"):
        from loggos.bench.files import run as files
        from loggos.bench.jobs import run as jobs

        asked = workspace.SuiteOptions(
            options.peer != "none", options.only, options.percent / 100, options.repeats, options.data, say
        )
        return files.run(asked) if options.benchmark == "files" else jobs.run(asked)
    if options.benchmark == "coordination":
        return coordination.run(
            coordination.CoordinationOptions(
                peer=options.peer,
                loggos=not options.skip_loggos,
                seconds=options.seconds,
                warmup_s=options.warmup,
                repeats=options.repeats,
                only=tuple(options.only),
                size=options.size or 0,
                data=options.data,
                progress=say,
            )
        )
    if options.benchmark == "recovery":
        return recovery.run(
            recovery.RecoveryOptions(
                peer=options.peer,
                loggos=not options.skip_loggos,
                size=options.size or recovery.SIZE,
                children=options.children,
                busy_disk=options.busy_disk,
                data=options.data,
                progress=say,
            )
        )
    fault = "pause" if options.pause else "cut" if options.cut else "kill"
    return failover.run(
        failover.FailoverOptions(
            peer=options.peer,
            loggos=not options.skip_loggos,
            fault=fault,
            rounds=options.rounds or (20 if fault == "kill" else 5),
            hold_s=options.hold,
            size=options.size or 0,
            is_flooded=options.flood,
            data=options.data,
            progress=say,
        )
    )


def main(arguments: Sequence[str] | None = None) -> int:
    words = list(sys.argv[1:] if arguments is None else arguments)
    options = parser().parse_args(words)
    if options.record is not None and not options.record.absolute().parent.is_dir():
        say(f"loggos bench: nothing can be recorded in {options.record}: there is no such directory")
        return 2
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that what was started is ended
    try:
        result = measure(options)
    except LoggosError as error:
        say(f"loggos bench: {error}")
        return 2
    except KeyboardInterrupt:
        say("loggos bench: interrupted; nothing was recorded")
        return 130
    finally:
        signal.signal(signal.SIGTERM, before)
    if options.json:
        print(report.to_json(result))
    else:
        report.write(result)
    if options.record is not None:
        report.record(result, options.record, report.replay_command(words))
    return result.exit_code


if __name__ == "__main__":
    sys.exit(main())
