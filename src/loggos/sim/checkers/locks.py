"""Checkers for locks and counters.

They check that fencing tokens increase, that a lock has one holder at a time, that no stale write is accepted, and that no
increment is lost or duplicated.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from loggos.sim.checkers.history import Time, Violation


@dataclass(frozen=True, slots=True)
class Grant:
    """One acquisition of a lock. `ended_at` is when the holder released it or learned of its loss, or None if it never did."""

    lock: str
    holder: str
    token: int
    acquired_at: Time  # when acquire returned
    ended_at: Time | None


@dataclass(frozen=True, slots=True)
class GuardedWrite:
    """A write in the replicated log that carried the fencing token of a lock. `code` is 0 if it was accepted."""

    index: int
    lock: str
    token: int
    code: int


def check_grants(grants: Sequence[Grant], exclusive: bool = True) -> list[Violation]:
    """Check that each lock's fencing tokens are unique and increase in order of acquisition, and return the violations.

    With `exclusive`, also check that no client acquired a lock while another held it. For an acquisition without a recorded end,
    only the token is checked.
    """
    violations: list[Violation] = []
    by_lock: dict[str, list[Grant]] = {}
    for grant in grants:
        by_lock.setdefault(grant.lock, []).append(grant)
    for lock, mine in by_lock.items():
        mine.sort(key=lambda grant: grant.acquired_at)
        tokens: dict[int, Grant] = {}
        highest_ended: Grant | None = None
        for before, grant in zip([None, *mine], mine, strict=False):
            if grant.token in tokens:
                violations.append(
                    Violation("token-unique", f"{lock}: {tokens[grant.token].holder} and {grant.holder} both had {grant.token}")
                )
            tokens[grant.token] = grant
            if before is not None and before.token > grant.token:
                violations.append(
                    Violation("token-increases", f"{lock}: {grant.holder} got {grant.token} after {before.token} was given")
                )
            if exclusive and highest_ended is not None and grant.acquired_at < (highest_ended.ended_at or 0):
                violations.append(
                    Violation(
                        "exclusion",
                        f"{lock}: {grant.holder} acquired at {grant.acquired_at}, {highest_ended.holder} still held it",
                    )
                )
            if grant.ended_at is not None and (highest_ended is None or grant.ended_at > (highest_ended.ended_at or 0)):
                highest_ended = grant
    return violations


def check_guarded_writes(writes: Sequence[GuardedWrite]) -> list[Violation]:
    """Return a violation for each write that was accepted after a write with a larger fencing token of the same lock."""
    violations: list[Violation] = []
    highest: dict[str, GuardedWrite] = {}
    for write in sorted(writes, key=lambda write: write.index):
        if write.code != 0:
            continue
        before = highest.get(write.lock)
        if before is not None and write.token < before.token:
            message = f"{write.lock}: token {write.token} wrote at {write.index}, after {before.token} had at {before.index}"
            violations.append(Violation("stale-write", message))
        else:
            highest[write.lock] = write
    return violations


def check_counter(initial: int, acknowledged: Sequence[int], unknown: Sequence[int], final: int) -> list[Violation]:
    """Check a counter's `final` value, and return a violation if an increment was lost or duplicated.

    It must equal `initial`, plus all `acknowledged` increments, plus some subset of the increments whose outcome is `unknown`.
    """
    base = initial + sum(acknowledged)
    possible = {base: None}
    for delta in unknown:
        possible.update({value + delta: None for value in list(possible)})
        assert len(possible) <= 1 << 20, "too many distinct indeterminate additions to check"
    if final in possible:
        return []
    if final < min(possible):
        problem = "lost"
    elif final > max(possible):
        problem = "doubled"
    else:
        problem = "altered"
    counts = f"{len(acknowledged)} acknowledged and {len(unknown)} unknown"
    return [Violation("counter-exact", f"an increment was {problem}: {final} after {counts}, expected {base}")]
