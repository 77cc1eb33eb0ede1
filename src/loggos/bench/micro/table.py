"""What a table of a million records costs, and how long it stops a loop: changes, snapshot, restore and digest.

    python -m loggos.bench.micro.table [--rows 1000000]

CPU time, on one core. What comes in steps is told with its longest ones: between two steps a node serves clients.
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
    number: int
    topic: str
    leader: int = 0
    epoch: int = 0
    replicas: tuple[int, ...] = ()


class Lead(Command, tag=1, frozen=True):
    number: int
    leader: int


class Partitions(TableStateMachine):
    ID = 99

    def __init__(self) -> None:
        self.partitions = Table(Partition, lambda partition: partition.number)
        super().__init__((self.partitions,), {Lead: self._lead})

    def _lead(self, command: Lead, index: Index, stamps: Stamps) -> int:
        row = self.partitions[command.number]
        self.partitions.put(Partition(row.number, row.topic, command.leader, row.epoch + 1, row.replicas))
        return row.epoch


def resident_mb() -> float:
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * 4096 / 1e6
    except OSError:
        return float("nan")


def timed(name: str, count: int, work: Callable[[], object]) -> None:
    began = time.process_time()
    work()
    print(f"{name:<30}{(time.process_time() - began) / count * 1e6:6.2f} µs a row")


def stepped(name: str, count: int, steps: Iterator[Any]) -> list[Any]:
    """Take all steps, and tell the longest ones."""
    pieces, lengths, is_over = [], [], False
    while not is_over:
        began = time.process_time()
        try:
            pieces.append(next(steps))
        except StopIteration as stop:
            pieces.append(stop.value)
            is_over = True
        lengths.append((time.process_time() - began) * 1000)
    lengths.sort()
    most = f"99 of 100 steps within {lengths[int(len(lengths) * 0.99)]:.1f} ms, the longest {lengths[-1]:.0f} ms"
    print(f"{name:<30}{sum(lengths) / count * 1000:6.2f} µs a row; {most}")
    return pieces


def measure(rows: int) -> None:
    freeze_gc()
    before_mb, machine = resident_mb(), Partitions()
    table, some = machine.partitions, [random.randrange(rows) for _ in range(SAMPLE)]
    commands = [Lead(number, 5).encoded() for number in some]
    stamps = Stamps(0, 0, 4)

    def apply_all() -> None:
        for command in commands:
            machine.apply(Index(1), stamps, command, False)

    def insert_all() -> None:
        for number in range(rows):
            table.put(Partition(number, "orders", 1, 0, (1, 2, 3)))

    timed("insert", rows, insert_all)
    print(f"{'memory':<30}{(resident_mb() - before_mb) * 1e6 / rows:6.0f} bytes a row")
    timed("found", SAMPLE, lambda: [table.get(number) for number in some])
    timed("changed by a command", SAMPLE, apply_all)
    chunks = stepped("snapshot", rows, machine.snapshot())[:-1]
    walk = machine.snapshot()
    next(walk)
    timed("changed beside a snapshot", SAMPLE, apply_all)
    other = Partitions()
    stepped("restore", rows, other.restore_steps(chunks))[-1]()
    stepped("digest", rows, machine.digest_steps())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=1_000_000)
    measure(parser.parse_args().rows)
