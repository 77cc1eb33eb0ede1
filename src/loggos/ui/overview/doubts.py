"""Finds what the web console's overview shows in its tiles and table of nodes that contradicts "All is well".

Each such *doubt* is a clause, which the overview adds to its verdict when no check has reported a problem.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from loggos.ui.fleet.node_health import Node

FULL_SHARE: Final = 0.85  # above this, the meters of memory and disks are amber
_METERS: Final = {"cpu": "CPU", "memory": "memory", "disk": "disk"}


def node_doubts(nodes: Iterable[Node]) -> Iterator[str]:
    """Yield a clause for each node whose state is not green, and for each of its meters that is nearly full."""
    for node in nodes:
        if node.state not in ("healthy", "up"):
            yield f"the state of node {node.id} is `{node.state}`"
        for metric, label in _METERS.items():
            total = node.use.get(f"{metric}_total")
            share = node.use.get(metric, 0) / total if total else 0
            if share > FULL_SHARE:
                yield f"node {node.id} uses {100 * min(share, 1):.0f} % of its {label}"


def traffic_doubts(use: Mapping[str, Mapping[str, float]]) -> Iterator[str]:
    """Yield a clause for each service with failed requests in its latest sample. They may be within its error budget."""
    for name, sample in use.items():
        if sample.get("errors"):
            yield f"some requests to {name} fail"
