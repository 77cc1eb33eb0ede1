"""Times one of our commands against a stock tool, from the start of each process to its exit, and reports the ratio."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Final

from loggos.bench import report, rounds

LOGGOS: Final = (sys.executable, "-m", "loggos")
RUN_TIMEOUT_S: Final = 600
NOWHERE: Final = Path(os.devnull)


def positive(text: str) -> int:
    """Parse the value of an option that counts something."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of at least 1")
    return int(text)


def start(name: str, description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the options that all these benchmarks have, and make SIGTERM clean up as Ctrl-C does."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    formatter = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser(f"python -m bench.commands.{name}", description=description, formatter_class=formatter)
    parser.add_argument("--repeats", type=positive, default=rounds.ROUNDS, help="measured rounds")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    return parser


def timed(command: Sequence[str], output: Path, source: Path = NOWHERE, environment: Mapping[str, str] | None = None) -> float:
    """Run a command that reads `source` and writes `output`, and return its seconds. Exits if it fails."""
    with source.open("rb") as stdin, output.open("wb") as stdout:
        began = time.monotonic()
        done = subprocess.run(
            command, stdin=stdin, stdout=stdout, stderr=subprocess.PIPE, env=environment, timeout=RUN_TIMEOUT_S, check=False
        )
        seconds = time.monotonic() - began
    if done.returncode:
        sys.exit(f"{' '.join(command)} failed: {done.stderr.decode(errors='replace')}")
    return seconds


def add_table(
    result: report.BenchReport, peer: str, seconds: Mapping[str, Mapping[str, list[float]]], floor: float, goal: float
) -> None:
    """Report the rounds' `seconds`, which are by workload and then by "Loggos" or `peer`. A missed floor is a problem."""
    rows: list[tuple[str, ...]] = []
    for workload, by_tool in seconds.items():
        ours = by_tool["Loggos"]
        theirs = by_tool[peer]
        medians = f"{median(ours):.2f}", f"{median(theirs):.2f}"
        rows.append((workload, *medians, rounds.ratio(ours, theirs), f"{floor:g}×", f"{goal:g}×"))
        if median(ours) > floor * median(theirs):
            result.problems.append(f"{workload} misses its floor of {floor:g}× the time of {peer}")
    result.tables.append(report.Table("Seconds", ("workload", "Loggos", peer, "ratio", "floor", "goal"), rows))
