"""Checks the history of simulated Kafka clients against the final contents of the partitions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from loggos.sim.checkers.history import Violation
from tests.streams.simulation.client import Read


class Acked(NamedTuple):
    """A record that was acknowledged with acks=all."""

    partition: int
    offset: int
    value: bytes


class Seen(NamedTuple):
    """A high watermark that a partition's leader reported, with its leader epoch and the time."""

    partition: int
    epoch: int
    at_s: float
    watermark: int


class History:
    """The observations of all clients. `reads` maps (partition, offset) to every value that was ever read there."""

    def __init__(self) -> None:
        self.acked: list[Acked] = []
        self.watermarks: list[Seen] = []
        self.reads: dict[tuple[int, int], dict[bytes, None]] = {}
        self.wrong: list[Violation] = []

    def read(self, partition: int, records: Iterable[Read]) -> None:
        for record in records:
            self.reads.setdefault((partition, record.offset), {})[record.value] = None


def find_violations(history: History, final: Mapping[int, list[Read]]) -> list[Violation]:
    """Return all violations in the history. `final` holds all records of each partition, read after the faults ended."""
    found = list(history.wrong)
    for partition, records in final.items():
        held = {record.offset: record.value for record in records}
        for acked in history.acked:
            if acked.partition == partition and held.get(acked.offset) != acked.value:
                found.append(Violation("lost", f"{acked} was acknowledged, and {held.get(acked.offset)!r} is there"))
        found += _order(partition, records)
    return found + changed(history, final) + _falling(history.watermarks)


def changed(history: History, final: Mapping[int, list[Read]]) -> list[Violation]:
    """Return a violation for each offset at which a consumer read a value that differs from the final one."""
    held = {(partition, record.offset): record.value for partition, records in final.items() for record in records}
    return [
        Violation("changed", f"{place} was read as {[*values]}, and holds {held.get(place)!r}")
        for place, values in history.reads.items()
        if place[0] in final and [*values] != [held.get(place)]
    ]


def _order(partition: int, records: list[Read]) -> list[Violation]:
    """Return violations for offset gaps, and for duplicated or reordered records. Each value is "PRODUCER NUMBER"."""
    found, last, offset = [], dict[bytes, int](), 0
    for record in records:
        if record.offset != offset:
            found.append(Violation("gap", f"{partition}:{offset} is followed by {record}"))
        offset = record.offset + 1
        producer, number = record.value.split()
        if int(number) <= last.get(producer, -1):
            found.append(Violation("order", f"{partition}: {record} comes after number {last[producer]}"))
        last[producer] = int(number)
    return found


def _falling(watermarks: list[Seen]) -> list[Violation]:
    """Return a violation wherever a high watermark decreased, within a leader epoch or across epochs."""
    found, highest = [], dict[int, Seen]()
    for seen in sorted(watermarks, key=lambda each: (each.partition, each.epoch, each.at_s)):
        before = highest.get(seen.partition)
        if before is not None and seen.watermark < before.watermark:
            found.append(Violation("watermark", f"{seen} comes after {before}"))
        else:
            highest[seen.partition] = seen
    return found
