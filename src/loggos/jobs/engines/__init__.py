"""The engines that run task attempts. An engine makes no scheduling decisions, and keeps no state that a job needs to resume."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod

from loggos.jobs.records import AttemptFailure, AttemptResult, TaskAttempt
from loggos.jobs.scheduler import AttemptKey, FreeSlot

EndedAttempts = list[tuple[AttemptKey, AttemptResult | AttemptFailure]]


class Engine(ABC):
    """Runs task attempts. If `shuffles` is true, the engine has its own shuffle and accepts a whole step as one task."""

    shuffles = False

    @abstractmethod
    def free(self) -> list[FreeSlot]:
        """Return one slot for each further attempt that the engine can run."""

    @abstractmethod
    def start(self, task: TaskAttempt, worker: str) -> str:
        """Start an attempt, and return a description of its worker for display."""

    @abstractmethod
    def wait(self, seconds: float) -> EndedAttempts:
        """Wait up to about `seconds`, and return the attempts that have ended."""

    @abstractmethod
    def stop(self, key: AttemptKey) -> None:
        """Cancel an attempt."""

    @abstractmethod
    def close(self) -> None:
        """Stop all attempts and release the engine's resources. Calling it twice is harmless."""

    def now_s(self) -> float:
        """Return the monotonic time in seconds, which the scheduler uses."""
        return time.monotonic()
