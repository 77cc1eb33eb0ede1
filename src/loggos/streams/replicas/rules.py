"""What the replicas of a partition decide, as functions and small states. Pure: the search in tests/streams/replicas goes through
all orders of events with them, and the running broker calls the same ones.

Safety rules 23 and 24:
- The watermark is the smallest flushed end over the *maximal* ISR: the members that the log names, and those that the leader has
  proposed and not yet seen refused or taken.
- In a new leader epoch it is not known before all of them have answered in that epoch and have all that the leader had at its
  beginning. Until then nothing is acknowledged.
- Who is not in sync is proposed only when its flushed end has reached the watermark and what the leader had at its beginning.
- A removal counts only once the log has it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from loggos.streams.topics.records import Replica


class LeaderEpoch(NamedTuple):
    """A leader's time: its number, and the first offset that was written in it."""

    number: int
    start: int


def epoch_at(epochs: Sequence[LeaderEpoch], offset: int) -> int:
    """Return the number of the last epoch that starts at or before this offset, or else of the first one."""
    return next((epoch.number for epoch in reversed(epochs) if epoch.start <= offset), epochs[0].number)


def truncation_offset(own: Sequence[LeaderEpoch], own_end: int, leaders: Sequence[LeaderEpoch], leaders_end: int) -> int:
    """How far a log has what its leader's has: up to there, in the newest epoch that both know, one begins with the other.
    The follower cuts the rest."""
    known = {epoch.number: position for position, epoch in enumerate(leaders)}
    for position in reversed(range(len(own))):
        if own[position].number in known:
            theirs = known[own[position].number]
            own_until = own[position + 1].start if position + 1 < len(own) else own_end
            their_until = leaders[theirs + 1].start if theirs + 1 < len(leaders) else leaders_end
            return min(own_until, their_until)
    return min(own[0].start if own else own_end, leaders[0].start if leaders else leaders_end)


def watermark(known: int, ends: Mapping[Replica, int], maximal: Sequence[Replica], epoch_start: int) -> int:
    """How far all that is there is safe: what every member of the maximal ISR has on its disk. `known`: what it was. `ends`: of
    those that have answered in this leader epoch. It never falls, and stays until all have what the leader began with."""
    reached = min([ends.get(replica, -1) for replica in maximal])
    return max(known, reached) if reached >= epoch_start else known


def may_join(end: int, watermark: int, epoch_start: int) -> bool:
    """May a follower with so much on its disk be proposed for the ISR?"""
    return end >= watermark and end >= epoch_start
