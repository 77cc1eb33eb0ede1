"""Parses a server's own fsync latency metrics, from ZooKeeper's `mntr` output or from Loggos's OpenMetrics page."""

from __future__ import annotations

import re
from typing import Final

BUCKET: Final = re.compile(r"^(?P<name>\w*fdatasync\w*)_bucket\{(?P<labels>[^}]*)\}\s+(?P<count>[0-9.eE+]+)")
EDGE: Final = re.compile(r'le="(?P<edge>[^"]+)"')


def parse_mntr(text: str) -> dict[str, float] | None:
    """Return the mean and maximum fsync latency in ms and the count, or None if `mntr` does not report them."""
    pairs = dict(line.split("\t", 1) for line in text.splitlines() if "\t" in line)
    keys = {"mean_ms": "zk_avg_fsynctime", "max_ms": "zk_max_fsynctime", "count": "zk_cnt_fsynctime"}
    if any(key not in pairs for key in keys.values()):
        return None
    return {name: float(pairs[key]) for name, key in keys.items()}


def parse_openmetrics(text: str) -> dict[str, float] | None:
    """Return p50 and p99 (as upper bucket bounds in ms) and the count of the fdatasync histogram, or None if there is none."""
    buckets: dict[float, float] = {}
    for line in text.splitlines():
        match = BUCKET.match(line)
        edge = EDGE.search(line)
        if match and edge:
            key = float(edge["edge"])
            buckets[key] = buckets.get(key, 0.0) + float(match["count"])
    total = buckets.get(float("inf"), 0.0)
    if not total:
        return None
    edges = sorted(buckets)
    return {
        "p50_ms": next(edge for edge in edges if buckets[edge] >= total * 0.5) * 1000,
        "p99_ms": next(edge for edge in edges if buckets[edge] >= total * 0.99) * 1000,
        "count": total,
    }
