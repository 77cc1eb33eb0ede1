"""The space that applications' output may take, and the clock by which it expires."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

DISK_SHARE: Final = 0.1  # of the file system, for the output of all applications
STEP_S_MIN: Final = 1.0  # a smaller change of the wall clock is followed at once
STEPS_MAX: Final = 256  # that are remembered; each start of the runner is one
SAVE_S: Final = 60.0  # between two writes of the clock's file, unless the wall clock has stepped

ReadClocks = Callable[[], tuple[float, float]]  # returns the seconds of the wall clock and of a monotonic one


def equal_share(amounts: Collection[int], total: int) -> int:
    """Return the highest limit on each amount with which their sum is within `total`."""
    for served, amount in enumerate(sorted(amounts)):
        if amount > (share := total // (len(amounts) - served)):
            return share
        total -= amount
    return max(amounts, default=0)


class ExpiryClock:
    """The wall clock without its recent steps ahead, so that no step makes a file look older than it is.

    A step counts once it has lasted as long as output is kept: by then, all that was written before it has really expired.
    The time in which no runner ran looks like a step, and counts as one.
    """

    def __init__(self, path: Path, read_clocks: ReadClocks) -> None:
        self._path = path
        self._read_clocks = read_clocks
        # How far the wall clock was ahead of the runners' running time, and until which running time. Both ascend.
        self._leads: list[tuple[float, float]] = []
        with suppress(OSError, ValueError, TypeError):
            self._leads = [(float(lead_s), float(until_s)) for lead_s, until_s in json.loads(path.read_bytes())]
        wall_s, monotonic_s = read_clocks()
        self._leads = self._leads or [(wall_s, 0.0)]
        self._started_s = monotonic_s - self._leads[-1][1]
        self._save_at_s = 0.0

    def cutoff_s(self, keep_ms: int) -> float:
        """Return the wall time up to which files have expired."""
        wall_s, monotonic_s = self._read_clocks()
        running_s = monotonic_s - self._started_s
        present_s = wall_s - running_s
        leads = [*self._leads[:-1], (self._leads[-1][0], running_s)]
        lower = [each for each in leads if each[0] < present_s - STEP_S_MIN]
        has_stepped = abs(present_s - leads[-1][0]) > STEP_S_MIN
        self._leads = [*lower, (present_s, running_s)][-STEPS_MAX:]
        if has_stepped or running_s >= self._save_at_s:
            self._save_at_s = running_s + SAVE_S
            self._save()
        since_s = running_s - keep_ms / 1000
        return since_s + next(lead_s for lead_s, until_s in self._leads if until_s >= since_s)

    def _save(self) -> None:
        with suppress(OSError):
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            draft = self._path.with_suffix(".tmp")
            draft.write_text(json.dumps(self._leads))
            draft.replace(self._path)
