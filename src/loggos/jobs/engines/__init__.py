"""Where attempts run. An engine decides nothing, and keeps nothing that a job needs to go on."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod

from loggos.jobs.records import AttemptFailure, AttemptResult, TaskAttempt
from loggos.jobs.scheduler import AttemptKey, FreeSlot

EndedAttempts = list[tuple[AttemptKey, AttemptResult | AttemptFailure]]


class Engine(ABC):
    """`shuffles`: it is given whole steps."""

    shuffles = False

    @abstractmethod
    def free(self) -> list[FreeSlot]:
        """One for each attempt that it has room for."""

    @abstractmethod
    def start(self, task: TaskAttempt, worker: str) -> str:
        """Gives who runs it, for people."""

    @abstractmethod
    def wait(self, seconds: float) -> EndedAttempts: ...

    @abstractmethod
    def stop(self, key: AttemptKey) -> None: ...

    @abstractmethod
    def close(self) -> None:
        """It may be called twice."""

    def now_s(self) -> float:
        return time.monotonic()
