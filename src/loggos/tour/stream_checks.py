"""The history and the checks of the streams chapter."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

import msgspec

from loggos.tour.lock_checks import Proof

RecordPosition = tuple[int, int]  # partition, offset


class BrokerFault(NamedTuple):
    """A broker fault. `gap_s` is the longest time without an acknowledgement in any partition that the broker led."""

    what: str
    gap_s: float
    at_s: float  # since the first line was sent
    back_s: float


class StreamHistory(msgspec.Struct):
    """What the chapter observed.

    - `total`: the number of lines that were produced.
    - `read` and `copied`: the line number at each position of the topic and of its copy.
    - `again`: the number of records that were delivered more than once, after a consumer or a broker failed.
    - `acked_s`: the times of the acknowledgements, in ascending order.
    """

    total: int
    seconds: float = 0.0
    acked_s: list[float] = msgspec.field(default_factory=list)
    read: dict[RecordPosition, int] = msgspec.field(default_factory=dict)
    copied: dict[RecordPosition, int] = msgspec.field(default_factory=dict)
    again: int = 0
    copier_kills: int = 0
    faults: list[BrokerFault] = msgspec.field(default_factory=list)


def once(numbers: Mapping[RecordPosition, int], total: int) -> Iterator[str]:
    """Yield a problem for each duplicated line, and one for all missing lines."""
    seen: dict[int, RecordPosition] = {}
    for place, number in numbers.items():
        if number in seen:
            yield f"line {number} is at {seen[number]} and at {place}"
        seen[number] = place
    missing = [number for number in range(total) if number not in seen]
    if missing:
        yield f"{len(missing)} lines are missing, the first is {missing[0]}"


def in_order(numbers: Mapping[RecordPosition, int]) -> Iterator[str]:
    """Yield a problem wherever a partition's lines are not in the order in which they were produced."""
    for earlier, later in pairwise(sorted(numbers)):
        if earlier[0] == later[0] and numbers[earlier] > numbers[later]:
            yield f"line {numbers[earlier]} at {earlier} comes before line {numbers[later]}"


def prove(story: StreamHistory) -> list[Proof]:
    """Check all claims of the chapter."""
    struck = ", ".join(fault.what for fault in story.faults)
    copied = f"{len(story.copied):,} lines, though the copier was killed {story.copier_kills} times during a transaction"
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
