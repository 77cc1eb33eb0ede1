"""Checks that the tour's Kafka topic and its copy hold every input line exactly once, and that partitions kept their order."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

import msgspec

from loggos.tour.lock_checks import CheckResult

RecordPosition = tuple[int, int]  # partition, offset


class BrokerFault(NamedTuple):
    """A kill or pause of a Kafka broker that the tour injected.

    `gap_s` is the longest time without an acknowledgement in any partition that the broker led.
    """

    what: str
    gap_s: float
    at_s: float  # since the first line was sent
    back_s: float


class StreamHistory(msgspec.Struct):
    """What the tour observed while it sent lines of text through a Kafka topic under faults, and copied that topic.

    - `total`: the number of lines that were produced.
    - `read` and `copied`: the line number at each position of the topic and of its copy.
    - `redelivered`: the number of records that were delivered more than once, after a consumer or a broker failed.
    - `acked_s`: the times of the acknowledgements, in ascending order.
    """

    total: int
    seconds: float = 0.0
    acked_s: list[float] = msgspec.field(default_factory=list)
    read: dict[RecordPosition, int] = msgspec.field(default_factory=dict)
    copied: dict[RecordPosition, int] = msgspec.field(default_factory=dict)
    redelivered: int = 0
    copier_kills: int = 0
    faults: list[BrokerFault] = msgspec.field(default_factory=list)


def duplicated_or_missing(numbers: Mapping[RecordPosition, int], total: int) -> Iterator[str]:
    """Yield an error message for each input line that is in the topic twice, and one for all missing lines."""
    seen: dict[int, RecordPosition] = {}
    for position, number in numbers.items():
        if number in seen:
            yield f"line {number} is at {seen[number]} and at {position}"
        seen[number] = position
    missing = [number for number in range(total) if number not in seen]
    if missing:
        yield f"{len(missing)} lines are missing, the first is {missing[0]}"


def out_of_order(numbers: Mapping[RecordPosition, int]) -> Iterator[str]:
    """Yield an error message wherever a partition's lines are not in the order in which they were produced."""
    for earlier, later in pairwise(sorted(numbers)):
        if earlier[0] == later[0] and numbers[earlier] > numbers[later]:
            yield f"line {numbers[earlier]} at {earlier} comes before line {numbers[later]}"


def run_checks(history: StreamHistory) -> list[CheckResult]:
    """Check that the topic and its copy hold every input line exactly once, and that each partition kept its order."""
    faults = ", ".join(fault.what for fault in history.faults)
    copied = f"{len(history.copied):,} lines, though the copier was killed {history.copier_kills} times during a transaction"
    claims = [
        (
            "every line is there exactly once",
            duplicated_or_missing(history.read, history.total),
            f"{len(history.read):,} lines, through: {faults}",
        ),
        (
            "each partition kept its order",
            out_of_order(history.read),
            f"{len({position[0] for position in history.read})} partitions",
        ),
        ("the copy has every line exactly once", duplicated_or_missing(history.copied, history.total), copied),
    ]
    checks = []
    for title, found, evidence in claims:
        problems = list(found)
        checks.append(CheckResult(title, not problems, "; ".join(problems[:3]) or evidence, "the nodes' logs"))
    return checks
