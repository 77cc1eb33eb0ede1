"""Measures a table of a million records: changes, snapshot, restore and digest.

    python -m bench.micro.table [--rows 1000000]

Times are CPU time on one core. For incremental operations the longest steps are shown too, because a node can serve clients
only between steps.
"""

from __future__ import annotations

import argparse
import random
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, TableStateMachine
from loggos.base.table import Record, Table
from loggos.host.loop import freeze_gc

SAMPLE = 200_000


class Partition(Record, frozen=True):
    """A sample record with five fields, modelled on a Kafka partition's metadata."""

    number: int
    topic: str
    leader: int = 0
    epoch: int = 0
    replicas: tuple[int, ...] = ()


class SetLeader(Command, tag=1, frozen=True):
    """A sample log command for the benchmark, which sets the leader in the record of one partition."""

    number: int
    leader: int


class Partitions(TableStateMachine):
    """A sample replicated state machine that holds one table of `Partition` records."""

    ID = 99

    def __init__(self) -> None:
        self.partitions = Table(Partition, lambda partition: partition.number)
        super().__init__((self.partitions,), {SetLeader: self._set_leader})

    def _set_leader(self, command: SetLeader, index: Index, stamps: Stamps) -> int:
        row = self.partitions[command.number]
        self.partitions.put(Partition(row.number, row.topic, command.leader, row.epoch + 1, row.replicas))
        return row.epoch


def resident_mb() -> float:
    """Return this process's resident memory in MB, or NaN without /proc."""
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * 4096 / 1e6
    except OSError:
        return float("nan")


def timed(name: str, count: int, work: Callable[[], object]) -> None:
    """Call `work`, which processes `count` rows of a state machine's table, and print `name` with the CPU time per row."""
    began = time.process_time()
    work()
    print(f"{name:<30}{(time.process_time() - began) / count * 1e6:6.2f} µs per row")


def stepped(name: str, count: int, steps: Iterator[Any]) -> list[Any]:
    """Run an incremental operation on `count` rows to its end, and print its CPU time per row and its longest steps.

    Returns the values that the generator `steps` yielded, followed by its return value.
    """
    pieces = []
    durations_ms = []
    is_over = False
    while not is_over:
        began = time.process_time()
        try:
            pieces.append(next(steps))
        except StopIteration as stop:
            pieces.append(stop.value)
            is_over = True
        durations_ms.append((time.process_time() - began) * 1000)
    durations_ms.sort()
    longest = f"step p99 {durations_ms[int(len(durations_ms) * 0.99)]:.1f} ms, max {durations_ms[-1]:.0f} ms"
    print(f"{name:<30}{sum(durations_ms) / count * 1000:6.2f} µs per row; {longest}")
    return pieces


def measure(rows: int) -> None:
    """Fill a state machine's table with `rows` records, and print the cost of changes, a snapshot, a restore and a checksum."""
    freeze_gc()
    machine = Partitions()
    table = machine.partitions
    sample = [random.randrange(rows) for _ in range(SAMPLE)]
    commands = [SetLeader(number, 5).encoded() for number in sample]
    stamps = Stamps(0, 0, 4)

    def apply_all() -> None:
        for command in commands:
            machine.apply(Index(1), stamps, command, False)

    def insert_all() -> None:
        for number in range(rows):
            table.put(Partition(number, "orders", 1, 0, (1, 2, 3)))

    before_mb = resident_mb()
    timed("insert", rows, insert_all)
    print(f"{'memory':<30}{(resident_mb() - before_mb) * 1e6 / rows:6.0f} bytes per row")
    timed("lookup", SAMPLE, lambda: [table.get(number) for number in sample])
    timed("update by a command", SAMPLE, apply_all)
    chunks = stepped("snapshot", rows, machine.snapshot())[:-1]
    walk = machine.snapshot()
    next(walk)
    timed("update during a snapshot", SAMPLE, apply_all)
    other = Partitions()
    stepped("restore", rows, other.restore_steps(chunks))[-1]()
    stepped("digest", rows, machine.digest_steps())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    measure(parser.parse_args().rows)
