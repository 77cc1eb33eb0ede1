"""Finds consumer groups whose lag is stuck or growing.

The lag of a healthy group jumps with each commit, so its size and its trend prove nothing alone. A partition counts only if
records that were there at the start of the window are still not consumed, and its lag has not fallen since.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import urlencode

from loggos.analytics.tables.progress import GROUP_PREFIX
from loggos.base.plurals import counted
from loggos.client import kafka_admin
from loggos.operations.checks.target import Target
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem

WINDOW_S: Final = 300  # longer than a rebalance or a deployment takes
HARMLESS_LAG: Final = 1  # which a transaction's marker leaves


class Position(NamedTuple):
    """A group's next offset in a partition, and the partition's end."""

    offset: int
    end: int

    @property
    def lag(self) -> int:
        """The number of offsets left to consume."""
        return max(self.end - self.offset, 0)


class Sample(NamedTuple):
    """A group at one moment. `positions` is by topic and partition, and is not complete if a partition has no leader."""

    has_members: bool
    positions: Mapping[tuple[str, int], Position]
    is_complete: bool = True


class GroupLagCheck:
    """Compares each group with its sample of `window_s` ago."""

    def __init__(self, window_s: float) -> None:
        self._window_s = window_s
        self._history: deque[tuple[float, Mapping[str, Sample]]] = deque()

    def __call__(self, target: Target, former: Sequence[Problem]) -> list[Problem]:
        return self.add(time.monotonic(), _read_samples(target), former)

    def add(self, now_s: float, samples: Mapping[str, Sample], former: Sequence[Problem]) -> list[Problem]:
        """Record a sample of all groups, and return their problems."""
        history = self._history
        history.append((now_s, samples))
        while len(history) > 1 and now_s - history[1][0] >= self._window_s:
            history.popleft()
        earlier = history[0][1] if now_s - history[0][0] >= self._window_s else {}
        known = {each.subject: each for each in former}
        found = (_lag_problem(name, earlier.get(name), sample, known.get(name)) for name, sample in samples.items())
        return list(filter(None, found))


def _read_samples(target: Target) -> dict[str, Sample]:
    """Return the groups by name, without those of the tables' sinks, which the check of tables covers."""
    with target.kafka() as kafka:
        states = {each["group"]: each["state"] for each in kafka_admin.groups(kafka)}
        commits = {name: kafka_admin.positions(kafka, name) for name in states if not name.startswith(GROUP_PREFIX)}
        keys = {key for offsets in commits.values() for key in offsets}
        starts = kafka_admin.offsets(kafka, keys, kafka_admin.EARLIEST)
        ends = kafka_admin.offsets(kafka, starts, kafka_admin.LATEST)
    samples = {}
    for name, offsets in commits.items():
        positions = {key: Position(max(offset, starts[key]), ends[key]) for key, offset in offsets.items() if key in ends}
        samples[name] = Sample(states[name] != "Empty", positions, len(positions) == len(offsets))
    return samples


def _lag_problem(name: str, earlier: Sample | None, now: Sample, known: Problem | None) -> Problem | None:
    """Return a group's problem. One that is `known` lasts until the group has caught up, so that it does not flap."""
    if earlier is None or not (earlier.is_complete and now.is_complete):
        has_caught_up = now.is_complete and all(each.lag <= HARMLESS_LAG for each in now.positions.values())
        return None if has_caught_up else known
    growths = {}
    for key, position in now.positions.items():
        before = earlier.positions.get(key)
        if before and before.end - position.offset > HARMLESS_LAG:
            growths[key] = position.lag - before.lag
    if not growths:
        return None
    worst = max(growths, key=lambda key: (growths[key], now.positions[key].lag))
    is_retired = not now.has_members and growths[worst] == 0  # neither produced to nor consumed
    if growths[worst] < 0 or is_retired:
        return known
    cause = "records arrive, but the group has no members"
    remedy = "start its consumers, or delete the group with `loggos group rm` if it is not needed"
    if now.has_members:
        where = f"`{worst[0]}/{worst[1]}`, at offset {now.positions[worst].offset},"
        cause = f"its lag in {where} has not fallen for {WINDOW_S // 60} minutes"
        remedy = "check its consumers' logs for a record that fails. If they are only slow, add consumers"
    total = counted(sum(each.lag for each in now.positions.values()), "record")
    what = f"The lag of group {name} is {'growing' if growths[worst] else 'stuck'}: {total}"
    link = f"/groups/show?{urlencode({'name': name})}"
    return problem("group_lag", name, what, cause, remedy, link)
