"""Decides which resources are scarce, by applying the table of kinds (kinds.py) to the last minutes of the history.

A resource is *scarce* in a step if work waits for it, or if none of it is left. Its *wait* is the metric that shows this. A
*buffer* is a resource in which work is meant to wait, such as a queue of jobs. It is scarce only while it grows, or has stalled.

A *resource* is something that work can run out of, such as a node's CPU or a database's connections. Its `Kind` names its metrics
and thresholds, and `must_grow` marks a buffer. Its *owner* is the node or service that has it. A *step* is one interval of
samples.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import fmean
from typing import Final

from loggos.fleet.resources.kinds import KINDS, Kind
from loggos.fleet.resources.records import Resource

CALM_STEPS: Final = 2  # A scarcity ends after this many steps in a row without it. A single such step may be chance.
GROWTH_S: Final = 30  # A buffer's length is compared over this time, so that one batch of a worker is not taken for a trend.
# A short buffer counts as stalled only after this time, since its few jobs may be waiting behind one long job.
FEW_STALLED_S: Final = 600

# By scope, name and metric: the values of each step, the latest first. None stands for a step without a value.
Window = Mapping[tuple[str, str, str], Sequence[float | None]]


def assess(window: Window, step_s: int) -> Iterator[Resource]:
    """Yield each resource that has a wait or a limit in the window, in the order of KINDS."""
    for name, kind in KINDS.items():
        owners = {owner for scope, owner, metric in window if scope == kind.scope and metric in (kind.wait, kind.limit)}
        for owner in sorted(owners):
            yield _Evidence(window, kind, owner, step_s).resource(name)


class _Evidence:
    """The series of one resource. Steps are counted backwards from the latest, which is 0."""

    def __init__(self, window: Window, kind: Kind, name: str, step_s: int) -> None:
        self._window = window
        self._kind = kind
        self._name = name
        self._step_s = step_s

    def resource(self, kind_name: str) -> Resource:
        """Return the state in the latest step."""
        # An owner with several, like a Redis with its queues, has the names OWNER/PART.
        owner, _, part = self._name.partition("/")
        steps = self._scarce_steps()
        stalled_s = self._stalled_s()
        averaged_steps = 1  # The wait of a scarce resource is averaged over its latest steps, unless it is a buffer's length.
        if steps and not self._kind.must_grow:
            averaged_steps = min(steps, CALM_STEPS)
        return Resource(
            kind=kind_name,
            owner=owner,
            part=part,
            used=self._used(0),
            limit=self._value(self._kind.limit, 0),
            wait=fmean(self._wait(step) for step in range(averaged_steps)),
            scarce_s=stalled_s or steps * self._step_s,
            is_stalled=stalled_s > 0,
        )

    def _stalled_s(self) -> int:
        """Return for how long nothing has left a buffer, if that is too long, and otherwise 0."""
        stalled_s = round(self._value(self._kind.stall, 0) or 0)
        allowed_s = self._kind.lasting_s if self._wait(0) >= self._kind.wait_min else FEW_STALLED_S
        return stalled_s if stalled_s >= allowed_s else 0

    def _series(self, metric: str) -> Sequence[float | None]:
        return self._window.get((self._kind.scope, self._name, metric), ())

    def _value(self, metric: str, step: int) -> float | None:
        series = self._series(metric)
        return series[step] if step < len(series) else None

    def _wait(self, step: int) -> float:
        return self._value(self._kind.wait, step) or 0.0

    def _used(self, step: int) -> float | None:
        """Return the sum of the kind's metrics of use in a step, or None if none has a value."""
        known = [value for metric in self._kind.use if (value := self._value(metric, step)) is not None]
        return sum(known) if known else None

    def _scarce_steps(self) -> int:
        """Return how many steps ago the present scarcity began, or 0 if there is none.

        The search goes back in time until it meets CALM_STEPS calm steps in a row. A buffer must also be longer than at that
        beginning.
        """
        kind = self._kind
        known_steps = max(len(self._series(kind.wait)), len(self._series(kind.limit)))
        length = 0
        for step in range(known_steps):
            if self._is_scarce(step):
                length = step + 1
                continue
            calm_steps = step + 1 - length
            if calm_steps >= CALM_STEPS or self._has_caught_up(step):
                break
        has_not_grown = kind.must_grow and length > 0 and self._wait(0) <= self._wait(length - 1)
        return 0 if has_not_grown else length

    def _has_caught_up(self, step: int) -> bool:
        """Return whether a buffer was nearly empty in a step. One such sample ends a scarcity, without CALM_STEPS."""
        length = self._value(self._kind.wait, step)
        return self._kind.must_grow and length is not None and length < self._kind.wait_min

    def _is_scarce(self, step: int) -> bool:
        """Return whether the resource was scarce in one step.

        It was if its use reached `share_max` of the limit, or if the use reached `share_min` and the wait reached `wait_min`. A
        buffer must also be no shorter than GROWTH_S earlier.
        """
        kind = self._kind
        limit = self._value(kind.limit, step)
        share = (self._used(step) or 0) / limit if limit else 0.0
        if share >= kind.share_max:
            return True
        if share < kind.share_min or self._wait(step) < kind.wait_min:
            return False
        if not kind.must_grow:
            return True
        earlier_step = step + max(GROWTH_S // self._step_s, 1)
        return self._wait(step) >= self._wait(earlier_step)
