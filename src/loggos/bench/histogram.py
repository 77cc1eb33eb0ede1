"""A latency histogram with log-linear buckets, like HdrHistogram. Recording a value takes well under a microsecond.

Values are whole microseconds. Each value below 128 has its own bucket. Above that, each power of two is split into 64 buckets, so
a percentile is off by less than 1/64. The load generator's hot loop has an inlined copy of `bucket_of`.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

SUB_BITS: Final = 6
BUCKETS: Final = (64 - SUB_BITS) << SUB_BITS  # enough for 2**63 microseconds


def bucket_of(value_us: int) -> int:
    """Return the index of the histogram bucket that counts a latency of `value_us` microseconds, which must not be negative."""
    shift = value_us.bit_length() - SUB_BITS - 1
    return value_us if shift <= 0 else (shift << SUB_BITS) + (value_us >> shift)


def bucket_upper_bound(bucket: int) -> int:
    """Return the highest latency in µs that the histogram bucket with this index counts."""
    if bucket < 2 << SUB_BITS:
        return bucket
    shift = (bucket >> SUB_BITS) - 1
    return ((bucket - (shift << SUB_BITS) + 1) << shift) - 1


def percentile(counts: Sequence[int], quantile: float) -> int:
    """Return the upper bound in µs of the bucket that contains `quantile` (above 0, up to 1), or 0 for an empty histogram."""
    assert 0.0 < quantile <= 1.0, quantile
    total = sum(counts)
    wanted = max(1, math.ceil(total * quantile))
    seen = 0
    for bucket, count in enumerate(counts):
        seen += count
        if count and seen >= wanted:
            return bucket_upper_bound(bucket)
    return 0


def summary(counts: Sequence[int]) -> dict[str, float]:
    """Return the p50, p99, p99.9 and maximum latency in milliseconds, from a histogram's count per bucket."""
    names = (("p50_ms", 0.5), ("p99_ms", 0.99), ("p999_ms", 0.999), ("max_ms", 1.0))
    return {name: percentile(counts, quantile) / 1000 for name, quantile in names}
