"""Finds the service that takes the jobs of a queue, so that a remedy can name it. Redis does not record who reads a key."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from loggos.fleet.specs.workloads import Kind, WorkloadSpec

_WORKER_WORDS: Final = frozenset(
    ("worker", "workers", "rqworker", "rundramatiq", "dramatiq", "huey_consumer", "run_huey", "arq", "sidekiq")
)


def consumer_of(specs: Iterable[WorkloadSpec], redis: str, queue: str) -> str:
    """Return the one service that is a queue's worker by its `autoscale`, its name or its command, or "" if that is unclear."""
    users = [spec for spec in specs if spec.kind is Kind.SERVICE and redis in spec.uses]
    candidates = [spec for spec in users if spec.autoscale is not None and spec.autoscale.follows(queue)]
    if not candidates:
        candidates = [spec for spec in users if not spec.routes and _WORKER_WORDS & _words(spec)]
    if len(candidates) > 1:
        name = queue.rpartition("@")[0] or queue
        candidates = [spec for spec in candidates if name in _words(spec)]
    return candidates[0].name if len(candidates) == 1 else ""


def _words(spec: WorkloadSpec) -> set[str]:
    text = " ".join((spec.name.rpartition(".")[2], *spec.command))
    return {*re.findall(r"\w+", text), *re.findall(r"[\w-]+", text)}
