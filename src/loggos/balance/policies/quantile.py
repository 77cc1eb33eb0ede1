"""Exact quantiles over a sliding window. The values are kept in a sorted array, so adding one is O(n) and a query O(1)."""

from __future__ import annotations

from array import array
from bisect import bisect_left, insort
from collections import deque
from math import ceil


class WindowQuantile:
    """Quantiles of the last `size` values."""

    def __init__(self, size: int) -> None:
        assert size >= 1
        self._size = size
        self._recent: deque[float] = deque()
        self._sorted = array("d")  # contiguous, for the locality of binary searches

    def __len__(self) -> int:
        return len(self._sorted)

    def add(self, value: float) -> None:
        """Add a value, dropping the oldest if the window is full."""
        if len(self._recent) == self._size:
            oldest = self._recent.popleft()
            del self._sorted[bisect_left(self._sorted, oldest)]
        self._recent.append(value)
        insort(self._sorted, value)

    def quantile(self, share: float) -> float:
        """Return the quantile `share` (0.5 for the median) by nearest rank. The window must not be empty."""
        assert self._sorted and 0 <= share <= 1
        return self._sorted[max(0, ceil(share * len(self._sorted)) - 1)]
