"""Feature levels: the rules by which a batch of the log is applied (rule 15).

Every batch carries its level, stamped by the leader that proposed it. A release knows the levels of a range. One in which the
same command leaves something else than before, or in which there is a new command, takes the next level, and keeps the rules of
the older ones for as long as it knows them: machines are told the level with the other stamps. A leader goes on to the newest
level that every node of the cell knows, while all are there to say so. So a cell passes to the new rules at one slot, once the
last node runs the new release, and every node that applies the log again does as all did the first time.

Levels begin at 3: before the first release these bytes had another meaning. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from loggos.base.errors import ConfigError, NotReadyError
from loggos.base.ids import NodeId

NEWEST_LEVEL: Final = 5
OLDEST_LEVEL: Final = 3
NO_LEVEL: Final = 0  # before the first batch
KNOWN_LEVELS: Final = range(OLDEST_LEVEL, NEWEST_LEVEL + 1)
NO_LEVELS: Final = range(0)


def format_levels(levels: range) -> str:
    return f"{levels[0]} to {levels[-1]}" if len(levels) > 1 else f"{levels[0]}"


def check_level_known(level: int, known: range, what: str) -> None:
    """ConfigError if this release does not know the rules that `what` was made under."""
    if level in known:
        return
    if level > known[-1]:
        hint = "run the newer release that made it"
    else:
        hint = "run the release that made it, and come to this one by those in between"
    raise ConfigError(f"{what} is of feature level {level}, this release knows {format_levels(known)}: {hint}")


def level_not_active_error(what: str, needed: int, in_force: int) -> NotReadyError:
    """Why something may not be proposed yet."""
    reason = f"feature level {needed}, and level {in_force} is in force"
    return NotReadyError(f"{what} came with {reason}: it can be used once all nodes run this release")


class ClusterLevels:
    """What the nodes of a cell know, by the word of those that run now."""

    def __init__(self, known: range, others: Iterable[NodeId]) -> None:
        self._known = known
        self._others = dict.fromkeys(others, NO_LEVELS)  # who is not there knows none
        self._recompute(NO_LEVEL)

    def update(self, node: NodeId, known: range) -> None:
        self._others[node] = known
        self._recompute(self._cached_for)

    def lost(self, node: NodeId) -> None:
        """It may come back as another release."""
        self.update(node, NO_LEVELS)

    def next(self, in_force: int) -> int:
        """The level to stamp next: the newest that all know; the one in force while any node is away, or does not know that one
        and so may have to go back to the release that does."""
        if in_force != self._cached_for:
            self._recompute(in_force)
        return self._cached_level

    def _recompute(self, in_force: int) -> None:
        oldest = in_force or self._known[0]
        all_ranges = (self._known, *self._others.values())
        self._cached_for = in_force
        self._cached_level = min(known[-1] for known in all_ranges) if all(oldest in known for known in all_ranges) else oldest
