"""Measures `loggos topic send` and `topic tail` against kcat on three secured nodes, and checks that every line comes back."""

from __future__ import annotations

import filecmp
import json
import random
import shutil
import sys
from collections import defaultdict
from pathlib import Path
from typing import Final

from bench.commands.comparison import LOGGOS, add_table, positive, start, timed
from loggos import __version__
from loggos.bench import report, rounds, workspace
from loggos.client import kafka_admin
from loggos.protocols.kafka.client import Kafka
from loggos.security.kafka_settings import librdkafka_settings
from loggos.security.profile import load_profile
from loggos.testing import Cluster, start_cluster

FLOOR: Final = 1.5
GOAL: Final = 1.0


def _write_lines(path: Path, count: int) -> None:
    draw = random.Random(0)
    with path.open("w", encoding="utf-8") as file:
        for number in range(count):
            order = {"id": number, "customer": f"c{draw.randrange(10_000)}", "note": "x" * draw.randrange(100)}
            file.write(json.dumps(order) + "\n")


def kcat_command(brokers: str, profile: str, home: Path) -> list[str]:
    """Return the start of a command line with which kcat signs in."""
    settings = librdkafka_settings(load_profile(profile))
    (home / "ca.pem").write_text(settings.pop("ssl.ca.pem"))
    settings["ssl.ca.location"] = str(home / "ca.pem")
    (home / "kcat.conf").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return ["kcat", "-q", "-F", str(home / "kcat.conf"), "-b", brokers]


def _measure(cluster: Cluster, home: Path, repeats: int, result: report.BenchReport) -> None:
    lines = home / "lines"
    output = home / "output"
    kcat = kcat_command(cluster.kafka, cluster.profile, home)
    where = ("--cluster", cluster.hosts, "--profile", cluster.profile)
    seconds: dict[str, dict[str, list[float]]] = {"topic send": defaultdict(list), "topic tail": defaultdict(list)}
    with Kafka(cluster.kafka, profile=load_profile(cluster.profile)) as admin:
        for turn, tool in enumerate(rounds.in_turns(("Loggos", "kcat"), repeats)):
            topic = f"lines-{turn}"
            if tool == "Loggos":
                send = [*LOGGOS, "topic", "send", topic, *where]
                tail = [*LOGGOS, "topic", "tail", topic, "--from", "earliest", "--quiet", "0", *where]
            else:
                send = [*kcat, "-P", "-t", topic, "-X", "enable.idempotence=true"]
                tail = [*kcat, "-C", "-t", topic, "-o", "beginning", "-e"]
            kafka_admin.create(admin, topic, 1, 3, {})
            seconds["topic send"][tool].append(timed(send, output, lines))
            seconds["topic tail"][tool].append(timed(tail, output))
            if not filecmp.cmp(lines, output, shallow=False):
                result.problems.append(f"{tool} did not return the lines that it sent")
            kafka_admin.drop(admin, topic)
    add_table(result, "kcat", seconds, FLOOR, GOAL)


def main() -> int:
    """Run the command, and return its exit code."""
    parser = start("topics", __doc__)
    parser.add_argument("--lines", type=positive, default=500_000, help="of about 100 bytes, in each round")
    given = parser.parse_args()
    if not shutil.which("kcat"):
        parser.error("kcat is not on the PATH: install it")
    result = report.BenchReport(f"Commands: sending and reading {given.lines:,} lines")
    with workspace.directory(None, result) as home, start_cluster(3, kafka=True, secure=True) as cluster:
        result.facts["systems"] = f"Loggos {__version__}, three secured test nodes, which do not sync; an idempotent kcat"
        result.facts["method"] = f"one partition with three replicas; medians of {given.repeats} alternating rounds"
        _write_lines(home / "lines", given.lines)
        _measure(cluster, home, given.repeats, result)
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
