"""What the streams chapter has seen, and what it proves. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

import msgspec

from loggos.tour.lock_checks import Proof

RecordPosition = tuple[int, int]  # partition, offset


class BrokerFault(NamedTuple):
    """A fault, and the longest time without an acknowledgement in a partition that the broker led."""

    what: str
    gap_s: float
    at_s: float  # since the first line was sent
    back_s: float


class StreamHistory(msgspec.Struct):
    """`total`: lines that were sent. `read`: by the group, line by place; `copied`: the same of the copy. `again`: records that
    the group got more than once, after a member or a broker was lost. `acked_s`: when each line was acknowledged, in order."""

    total: int
    seconds: float = 0.0
    acked_s: list[float] = msgspec.field(default_factory=list)
    read: dict[RecordPosition, int] = msgspec.field(default_factory=dict)
    copied: dict[RecordPosition, int] = msgspec.field(default_factory=dict)
    again: int = 0
    copier_kills: int = 0
    faults: list[BrokerFault] = msgspec.field(default_factory=list)


def once(numbers: Mapping[RecordPosition, int], total: int) -> Iterator[str]:
    """What is missing, and what is there twice."""
    seen: dict[int, RecordPosition] = {}
    for place, number in numbers.items():
        if number in seen:
            yield f"line {number} is at {seen[number]} and at {place}"
        seen[number] = place
    missing = [number for number in range(total) if number not in seen]
    if missing:
        yield f"{len(missing)} lines are missing, the first is {missing[0]}"


def in_order(numbers: Mapping[RecordPosition, int]) -> Iterator[str]:
    """Lines come in the order in which they were sent, within each partition."""
    for earlier, later in pairwise(sorted(numbers)):
        if earlier[0] == later[0] and numbers[earlier] > numbers[later]:
            yield f"line {numbers[earlier]} at {earlier} comes before line {numbers[later]}"


def prove(story: StreamHistory) -> list[Proof]:
    struck = ", ".join(fault.what for fault in story.faults)
    copied = f"{len(story.copied):,} lines, though the copier was killed {story.copier_kills} times amid a transaction"
    claims = [
        ("every line is there exactly once", once(story.read, story.total), f"{len(story.read):,} lines, through: {struck}"),
        ("each partition kept its order", in_order(story.read), f"{len({place[0] for place in story.read})} partitions"),
        ("the copy has every line exactly once", once(story.copied, story.total), copied),
    ]
    proofs = []
    for title, found, evidence in claims:
        problems = list(found)
        proofs.append(Proof(title, not problems, "; ".join(problems[:3]) or evidence, "the nodes' logs"))
    return proofs
