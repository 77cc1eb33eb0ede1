"""Counts among the unanswered requests, which the proxy's limits keep as a dictionary of the times at which they were sent.

Requests are inserted as they are sent, so the dictionary is ordered by time, and a count can stop at the first older one.
"""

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
