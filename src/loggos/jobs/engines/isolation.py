"""Runs a task attempt in a child process of another system's worker, such as Dask's.

In a thread of that worker, a task that hangs could not be stopped, and one that exits or exhausts memory would end the worker
along with its other tasks.
"""

from __future__ import annotations

import threading
from typing import Final

from loggos.jobs.engines.local import LocalEngine
from loggos.jobs.limits import POLL_INTERVAL_S, SUBPROCESS_IDLE_S
from loggos.jobs.records import AttemptFailure, AttemptResult, TaskAttempt

_IDLE: Final[dict[tuple[str, object], LocalEngine]] = {}  # by run and a unique ticket; the thread that removes one owns it


def _retire(ticket: tuple[str, object]) -> None:
    if (engine := _IDLE.pop(ticket, None)) is not None:
        engine.close()


def run_in_subprocess(task: TaskAttempt, memory_limit_bytes: int) -> AttemptResult | AttemptFailure:
    """Run an attempt in a child process with a memory limit, and return its result. This is thread-safe."""
    # A process keeps the modules that it has imported, so it serves one run of one job.
    idle = (_IDLE.pop(ticket, None) for ticket in list(_IDLE) if ticket[0] == task.run_id)
    if (engine := next(filter(None, idle), None)) is None:
        engine = LocalEngine(1, memory_limit_bytes)
    engine.start(task, "")
    while not (ended := engine.wait(POLL_INTERVAL_S)):
        pass
    _IDLE[ticket := (task.run_id, object())] = engine
    timer = threading.Timer(SUBPROCESS_IDLE_S, _retire, (ticket,))
    timer.daemon = True
    timer.start()
    return ended[0][1]
