"""Counts how many of the reverse proxy's unanswered requests were sent recently. Its concurrency limits use this count.

The requests are a dictionary that maps each request to the time at which it was sent. They are inserted as they are sent, so the
dictionary is ordered by time, and a count from its end can stop at the first older request.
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
