"""Checks the commits that clients saw acknowledged. Each promotion begins a timeline, so that identifies a primary."""

from itertools import pairwise
from typing import NamedTuple


class Commit(NamedTuple):
    row: int
    timeline: int
    machine: int  # of the client
    is_direct: bool  # to that machine's instance, and not through the stable address
    sent_s: float
    acknowledged_s: float


def violations(commits, rows):
    """Return what is wrong with a history, after which the table has `rows`."""
    found = [f"lost: {each}" for each in commits if each.row not in rows]
    for timeline in sorted({each.timeline for each in commits}):
        own = [each for each in commits if each.timeline == timeline]
        since_s = min(each.acknowledged_s for each in own)
        # An acknowledgement may arrive late, but what was sent after the successor's first must get none.
        found += [f"deposed primary: {each}" for each in commits if each.timeline < timeline and each.sent_s > since_s]
        if len({each.machine for each in own if each.is_direct}) > 1:
            found.append(f"two primaries: on timeline {timeline}")
    return found


def longest_pause_s(commits, since_s):
    """Return the longest time without an acknowledgement."""
    times = sorted(each.acknowledged_s for each in commits if each.acknowledged_s > since_s)
    return max(after - before for before, after in pairwise([since_s, *times]))
