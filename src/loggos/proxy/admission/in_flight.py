"""The unanswered requests, as the limits keep them: the time at which each was sent, in that order."""

from __future__ import annotations

from collections.abc import Hashable


def count_sent_after(requests: dict[Hashable, float], time_s: float) -> int:
    """Return the number of requests that were sent after a time."""
    count = 0
    for sent_s in reversed(requests.values()):
        if sent_s <= time_s:
            break
        count += 1
    return count
