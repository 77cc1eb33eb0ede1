"""Execution engines, which run the attempts at a job's tasks: in local processes, on Dask, or in the calling process.

An engine makes no scheduling decisions, and keeps no state that a job needs to resume.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod

from loggos.jobs.records import AttemptFailure, AttemptResult, TaskAttempt
from loggos.jobs.scheduler import AttemptKey, FreeSlot

EndedAttempts = list[tuple[AttemptKey, AttemptResult | AttemptFailure]]


class Engine(ABC):
    """The interface of an execution backend that runs attempts at map and reduce tasks.

    If `shuffles` is true, the backend has its own shuffle, and accepts all map and reduce tasks of a step as a single task.
    """

    shuffles = False

    @abstractmethod
    def free(self) -> list[FreeSlot]:
        """Return the free task slots: one (worker, names of its host) pair for each further attempt that can run."""

    @abstractmethod
    def start(self, task: TaskAttempt, worker: str) -> str:
        """Start a task attempt, preferably on `worker`, and return a description of the worker that runs it, for display."""

    @abstractmethod
    def wait(self, seconds: float) -> EndedAttempts:
        """Wait up to about `seconds` for task attempts to end.

        Return ((task name, attempt number), result or failure) for each.
        """

    @abstractmethod
    def stop(self, key: AttemptKey) -> None:
        """Cancel the running attempt whose `key` is (task name, attempt number)."""

    @abstractmethod
    def close(self) -> None:
        """Stop all attempts and release the engine's resources. Calling it twice is harmless."""

    def now_s(self) -> float:
        """Return the monotonic time in seconds, which the scheduler uses."""
        return time.monotonic()
