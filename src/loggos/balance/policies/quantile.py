"""Exact quantiles over a sliding window. The window is kept sorted, so adding a value moves part of an array."""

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
        """Return the quantile `share` by nearest rank. The window must not be empty."""
        assert self._sorted and 0 <= share <= 1
        return self._sorted[max(0, ceil(share * len(self._sorted)) - 1)]
