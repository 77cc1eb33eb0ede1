"""Remembers when each of a node's replicas first became ready, beyond restarts of the replica and of the agent.

A file counts as data only if it was written after that moment. The health checks start over at each such restart, and would
make all earlier uploads look like files of the start. The record is an empty file whose modification time is that moment.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from loggos.fleet.specs.workloads import Kind

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.state.table_rows import Task


class FirstReadiness:
    """Keeps the records in `directory`. `ready_for_s` returns the time since the health checks saw a task become ready."""

    def __init__(self, agent: Agent, directory: Path, ready_for_s: Callable[[int], float]) -> None:
        self._agent = agent
        self._directory = directory
        self._ready_for_s = ready_for_s
        self._began_s = time.time()
        self._ready_at_s: dict[int, float] = {}  # Unix times, by task
        with suppress(OSError, ValueError):
            self._ready_at_s = {int(path.name): path.stat().st_mtime for path in directory.iterdir()}
        agent.on_change.append(self._record_changes)

    def since_s(self, task: Task) -> float | None:
        """Return the time since a replica first became ready, or None if it never has."""
        self._record_changes()
        ready_at_s = self._ready_at_s.get(task.id)
        return None if ready_at_s is None else time.time() - ready_at_s

    def _record_changes(self) -> None:
        machine = self._agent.machine
        own = {task.id: task for task in machine.tasks_on(self._agent.config.id)}
        for task in own.values():
            if task.is_ready and task.id not in self._ready_at_s and machine.spec_of(task).kind is Kind.SERVICE:
                self._record(task)
        # An agent that has just started may not have the rows of its latest tasks yet, whose ids are higher.
        for ended in [each for each in self._ready_at_s if each not in own and each < max(own, default=0)]:
            self._forget(ended)

    def _record(self, task: Task) -> None:
        ready_at_s = time.time() - self._ready_for_s(task.id)
        started_s = task.started_wall_ms / 1000
        if started_s < self._began_s:  # It may have been ready long before this agent, but needed no more than its timeout.
            ready_at_s = min(ready_at_s, started_s + self._agent.machine.spec_of(task).timing.start_ms / 1000)
        self._ready_at_s[task.id] = ready_at_s
        with suppress(OSError):  # On a full disk, the next agent estimates the moment.
            self._directory.mkdir(exist_ok=True)
            path = self._directory / str(task.id)
            path.touch()
            os.utime(path, (ready_at_s, ready_at_s))

    def _forget(self, task_id: int) -> None:
        del self._ready_at_s[task_id]
        with suppress(OSError):
            (self._directory / str(task_id)).unlink()
