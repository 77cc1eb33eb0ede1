"""One attempt after another in the caller's own process, for tests and debuggers. Nothing stops one that hangs."""

from __future__ import annotations

import time

from loggos.jobs.attempt import Attempt
from loggos.jobs.engines import Ended, Engine
from loggos.jobs.records import Task
from loggos.jobs.scheduler import Free, Key, key_of


class Inline(Engine):
    _task: Task | None = None

    def free(self) -> list[Free]:
        return [] if self._task else [("inline", ())]

    def start(self, task: Task, worker: str) -> str:
        self._task = task
        return worker

    def wait(self, seconds: float) -> Ended:
        task, self._task = self._task, None
        if task is None:
            time.sleep(seconds)
        return [(key_of(task), Attempt(task).run())] if task else []

    def stop(self, key: Key) -> None:
        self._task = None

    def close(self) -> None:
        self._task = None
