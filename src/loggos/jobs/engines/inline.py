"""Runs task attempts one at a time in the calling process, for tests and debuggers. An attempt that hangs cannot be stopped."""

from __future__ import annotations

import time

from loggos.jobs.attempt import Attempt
from loggos.jobs.engines import EndedAttempts, Engine
from loggos.jobs.records import TaskAttempt
from loggos.jobs.scheduler import AttemptKey, FreeSlot, key_of


class InlineEngine(Engine):
    """Runs task attempts in the calling thread: `start` only stores the task, and the next call of `wait` runs it."""

    _task: TaskAttempt | None = None

    def free(self) -> list[FreeSlot]:
        """Return the free capacity for tasks as a list: one entry, or none while a task is already waiting to run.

        This engine runs one task at a time, in the calling thread.
        """
        return [] if self._task else [("inline", ())]

    def start(self, task: TaskAttempt, worker: str) -> str:
        """Store a task attempt for the next call of `wait` to run, and return `worker`."""
        self._task = task
        return worker

    def wait(self, seconds: float) -> EndedAttempts:
        """Run the task that `start` stored and return its result. If there is none, sleep for `seconds`."""
        task = self._task
        self._task = None
        if task is None:
            time.sleep(seconds)
        return [(key_of(task), Attempt(task).run())] if task else []

    def stop(self, key: AttemptKey) -> None:
        """Discard the task attempt that is waiting to run."""
        self._task = None

    def close(self) -> None:
        """Discard the task attempt that is waiting to run, if any. There are no other resources."""
        self._task = None
