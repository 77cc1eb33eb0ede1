"""The engine for tests and debuggers, which runs attempts one at a time in the calling process. It cannot stop an attempt that
hangs.
"""

from __future__ import annotations

import time

from loggos.jobs.attempt import Attempt
from loggos.jobs.engines import EndedAttempts, Engine
from loggos.jobs.records import TaskAttempt
from loggos.jobs.scheduler import AttemptKey, FreeSlot, key_of


class InlineEngine(Engine):
    """Runs each attempt inside `wait`."""

    _task: TaskAttempt | None = None

    def free(self) -> list[FreeSlot]:
        return [] if self._task else [("inline", ())]

    def start(self, task: TaskAttempt, worker: str) -> str:
        self._task = task
        return worker

    def wait(self, seconds: float) -> EndedAttempts:
        task = self._task
        self._task = None
        if task is None:
            time.sleep(seconds)
        return [(key_of(task), Attempt(task).run())] if task else []

    def stop(self, key: AttemptKey) -> None:
        self._task = None

    def close(self) -> None:
        self._task = None
