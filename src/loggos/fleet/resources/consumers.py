"""Guesses which service takes the jobs of a queue in Redis, so that advice about a growing queue can name that service.

Redis does not record who reads a key, so the guess is made from the services' specifications.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from loggos.fleet.specs.workloads import Kind, WorkloadSpec

# Words in a service's name or command that suggest a worker of a job library.
_WORKER_WORDS: Final = frozenset(
    ("worker", "workers", "rqworker", "rundramatiq", "dramatiq", "huey_consumer", "run_huey", "arq", "sidekiq")
)


def consumer_of(specs: Iterable[WorkloadSpec], redis: str, queue: str) -> str:
    """Return the name of the service that works off a `queue` of the Redis named `redis`, or "" unless exactly one fits.

    A service that is autoscaled by this queue is preferred. Otherwise a service without routes that looks like a worker is taken.
    Among several, the one whose name or command mentions the queue wins.
    """
    users = [spec for spec in specs if spec.kind is Kind.SERVICE and redis in spec.uses]
    candidates = [spec for spec in users if spec.autoscale is not None and spec.autoscale.follows(queue)]
    if not candidates:
        candidates = [spec for spec in users if not spec.routes and _WORKER_WORDS & _words(spec)]
    if len(candidates) > 1:
        name = queue.rpartition("@")[0] or queue  # A queue outside Redis's database 0 is called NAME@DATABASE.
        candidates = [spec for spec in candidates if name in _words(spec)]
    return candidates[0].name if len(candidates) == 1 else ""


def _words(spec: WorkloadSpec) -> set[str]:
    """Return the words of a service's command, and of its name without the application. Hyphenated words also count whole."""
    text = " ".join((spec.name.rpartition(".")[2], *spec.command))
    return {*re.findall(r"\w+", text), *re.findall(r"[\w-]+", text)}
