"""Checks that transactional clients copied a topic exactly once.

Each copied record has the value "PARTITION OFFSET TRANSACTION", which names its source and the transaction that wrote it. Every
record is written to every partition of the target topic.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from loggos.sim.checkers.history import Violation
from tests.streams.simulation.client import Read


@dataclass(slots=True)
class Transaction:
    """A transaction that copies records from the source partition `place`.

    `token` is the fencing token of the client's lock, or 0 without a lock. `asked_s` is the time at which the client requested
    the commit.
    """

    place: int
    token: int
    asked_s: float = 0.0
    is_aborted: bool = False


class Taken(NamedTuple):
    """A client acquired the lock of partition `place` at the time `at_s`, with this fencing token."""

    place: int
    token: int
    at_s: float


class Committed(NamedTuple):
    """One read of the group's committed offset for partition `place`, with the times of its request and its response."""

    place: int
    asked_s: float
    reported_s: float
    offset: int


@dataclass
class Copies:
    """The history of the copying clients. A transaction's number is its index in `transactions`."""

    transactions: list[Transaction] = field(default_factory=list)
    locks: list[Taken] = field(default_factory=list)
    committed: list[Committed] = field(default_factory=list)

    def find_violations(self, sources: Mapping[int, int], final: Mapping[int, list[Read]]) -> list[Violation]:
        """Return the violations of exactly-once copying, atomicity, fencing and monotonic committed offsets.

        `sources` has the record count of each source partition. `final` has each target partition's records under read_committed.
        """
        found, seen = falling(self.committed), list[dict[int, None]]()
        for copy, records in final.items():
            written = [tuple(map(int, record.value.split())) for record in records]
            seen.append(dict.fromkeys([transaction for _, _, transaction in written]))
            for place, count in sources.items():
                offsets = [offset for source, offset, _ in written if source == place]
                if offsets != [*range(count)]:
                    what = f"{count} records of partition {place} have these copies in {copy}: {_differences(offsets, count)}"
                    found.append(Violation("copied", what))
        for number in dict.fromkeys([number for numbers in seen for number in numbers]):
            if not all(number in numbers for numbers in seen):
                found.append(Violation("half", f"a part of transaction {number} was committed: {self.transactions[number]}"))
            found += self._of(number)
        return found

    def _of(self, number: int) -> list[Violation]:
        """Return a violation if this transaction, whose records are visible, was aborted or committed under a stale lock."""
        transaction = self.transactions[number]
        if transaction.is_aborted:
            return [Violation("aborted", f"transaction {number} was aborted, and is read: {transaction}")]
        later = [lock for lock in self.locks if lock.place == transaction.place and lock.token > transaction.token > 0]
        stale = [lock for lock in later if lock.at_s < transaction.asked_s]
        return [Violation("stale", f"{stale[0]}, and then transaction {number} of {transaction} was committed")] if stale else []


def falling(reported: list[Committed]) -> list[Violation]:
    """Return a violation for each read of a committed offset that is lower than a read that completed before it began."""
    found = list[Violation]()
    by_end = sorted(reported, key=lambda each: each.reported_s)
    for each in reported:
        before = [other for other in by_end if other.place == each.place and other.reported_s < each.asked_s]
        highest = max(before, key=lambda other: other.offset, default=each)
        if highest.offset > each.offset:
            found.append(Violation("committed", f"{each} comes after {highest}"))
    return found


def _differences(offsets: list[int], count: int) -> str:
    missing = sorted({*range(count)} - {*offsets})
    twice = sorted([offset for offset in {*offsets} if offsets.count(offset) > 1])
    return f"missing {missing[:9]}, twice {twice[:9]}, {len(offsets)} in all"
