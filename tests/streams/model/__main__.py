"""Search for a given time, going on past mismatches, or replay one sequence. Exits with 1 after any mismatch."""

from __future__ import annotations

import argparse
import logging
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path

import msgspec

from tests.streams.model import steps
from tests.streams.model.apache import ApacheCluster, apache_kafka
from tests.streams.model.client import Mismatch
from tests.streams.model.cluster import ClusterUnderTest
from tests.streams.model.machine import search
from tests.streams.model.sequence import Sequence

SEQUENCES_PER_SEED = 8


def write(line: object) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def replay(path: Path, kafka: ClusterUnderTest | None) -> int:
    wanted = msgspec.json.Decoder(steps.AnyStep).decode_lines(path.read_bytes())
    mismatches = 0
    with closing(Sequence(wanted[0], kafka)) as sequence:
        for step in wanted:
            write(step)
            try:
                sequence.run(step)
            except Mismatch as mismatch:
                write(f"MISMATCH {mismatch}")
                mismatches += 1
                if sequence.is_lost:
                    break
    return mismatches


def search_for(seconds: float, first_seed: int, kafka: ClusterUnderTest | None) -> int:
    mismatches = 0

    def report(mismatch: Mismatch) -> None:
        nonlocal mismatches
        mismatches += 1
        write(f"MISMATCH {mismatch}")

    began_s = time.monotonic()
    for seed in count(first_seed):
        done = search(seed, SEQUENCES_PER_SEED, kafka, report)
        elapsed_s = time.monotonic() - began_s
        write(f"seed {seed}: {len(done)} sequences, {sum(done)} steps; {mismatches} mismatches after {elapsed_s:.0f} s")
        if elapsed_s >= seconds:
            break
    return mismatches


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.streams.model", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60, help="how long to search [default: 60]")
    parser.add_argument("--seed", type=int, default=0, help="the first seed [default: 0]")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="run the steps that a failure saved")
    parser.add_argument("--kafka", nargs="?", const="", metavar="HOST:PORT", help="start Apache Kafka, or use this broker")
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    with ExitStack() as stack:
        kafka = ApacheCluster(options.kafka) if options.kafka else None
        if options.kafka == "":
            kafka = stack.enter_context(apache_kafka(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        mismatches = replay(options.replay, kafka) if options.replay else search_for(options.seconds, options.seed, kafka)
    return int(mismatches > 0)


if __name__ == "__main__":
    sys.exit(main())
