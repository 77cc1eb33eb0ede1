"""Lets a costly periodic check of a database be skipped while nothing has been written to that database.

The check is skipped once it has passed PASSES_MIN times in the same state of the database, but for at most SKIP_S.
"""

from __future__ import annotations

from typing import Final

# One pass is not enough. The state changes when a commit is written, which is before the commit becomes visible, and a client
# may have been signing in during the first check.
PASSES_MIN: Final = 2
SKIP_S: Final = 60.0  # the longest time without a check


class Repeats:
    """Remembers the state in which a check has passed.

    A state is any value that changes with each write. The caller reads it before the check, and passes None if it is unknown.
    """

    def __init__(self) -> None:
        self._state: object = None
        self._passes = 0
        self._passed_s = 0.0

    def is_needed(self, state: object, now_s: float) -> bool:
        """Return whether the check must run.

        The caller calls `passed` after a successful check, and nothing after a failed one.
        """
        if state is None or state != self._state:
            self._state = state
            self._passes = 0
        return self._passes < PASSES_MIN or now_s - self._passed_s >= SKIP_S

    def passed(self, now_s: float) -> None:
        """Record that the check has passed."""
        self._passes += 1
        self._passed_s = now_s
