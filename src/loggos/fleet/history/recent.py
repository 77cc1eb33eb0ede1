"""Keeps the last minutes of the resources' metrics in memory, so that they can be read while the disk is full or hangs."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from itertools import zip_longest
from math import ceil
from typing import Final

import msgspec
from msgspec.structs import replace

from loggos.fleet.history.series import Key
from loggos.fleet.resources.assessment import assess
from loggos.fleet.resources.kinds import METRICS
from loggos.fleet.resources.records import Resources, User

WINDOW_S: Final = 180  # longer than any kind's `lasting_s`
STEP_S_MIN: Final = 5  # bounds the size of a reply if samples are more frequent


class Recent(msgspec.Struct, frozen=True):
    """One node's recent samples, and the largest user of each kind of its resources.

    Each series has one value for each step of `step_s`, the latest first. A value is this node's share of the cluster's total.
    """

    step_s: int
    series: dict[Key, list[float | None]]
    users: dict[str, User] = {}


class RecentSamples:
    """The window of a node that takes a sample every `sample_s`."""

    def __init__(self, sample_s: int) -> None:
        self._step_s = sample_s * ceil(STEP_S_MIN / sample_s)
        self._steps: deque[dict[Key, float]] = deque(maxlen=ceil(WINDOW_S / self._step_s))
        self._latest_step = -1
        self._users: dict[str, User] = {}

    def add(self, time_s: int, values: Mapping[Key, float], users: dict[str, User]) -> None:
        """Record the sample at the Unix time `time_s`. The last sample of a step stands for it."""
        step = time_s // self._step_s
        if step == self._latest_step:
            self._steps.popleft()
        self._latest_step = step
        self._steps.appendleft({key: value for key, value in values.items() if (key.scope, key.metric) in METRICS})
        self._users = users

    def recent(self) -> Recent:
        """Return the window, without the series that were 0 throughout."""
        keys = {key: None for step in self._steps for key, value in step.items() if value}
        return Recent(self._step_s, {key: [step.get(key) for step in self._steps] for key in keys}, self._users)


def resources_of(replies: Mapping[int, Recent], missing: dict[int, str]) -> Resources:
    """Return the cluster's resources. Steps are matched by their age, so the nodes' clocks need not agree."""
    window: dict[tuple[str, str, str], list[float | None]] = {}
    for reply in replies.values():
        for key, values in reply.series.items():
            window[key] = [_merged(key, shares) for shares in zip_longest(window.get(key, ()), values)]
    step_s = min((reply.step_s for reply in replies.values()), default=STEP_S_MIN)
    resources = []
    for resource in assess(window, step_s):
        user = replies[int(resource.owner)].users.get(resource.kind) if resource.is_of_node else None
        resources.append(replace(resource, user=user))
    return Resources(tuple(resources), missing)


def _merged(key: Key, shares: Iterable[float | None]) -> float | None:
    """Combine the nodes' shares of one step: the largest for a series of a single replica, and otherwise their sum."""
    known = [share for share in shares if share is not None]
    if not known:
        return None
    return max(known) if key.is_of_one_replica else sum(known)
