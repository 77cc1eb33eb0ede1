"""Builds the `ReportTask` of a task from what the runner and the health check say, and limits how often one is proposed."""

from __future__ import annotations

from typing import Final

from msgspec.structs import asdict

from loggos.fleet.agent.health import HealthCheck
from loggos.fleet.runner.interface import TaskStatus
from loggos.fleet.specs.workloads import Ports
from loggos.fleet.state.commands import PortsReport, ReportTask
from loggos.fleet.state.table_rows import STARVED, Cause, Exit, Task

DETAIL_CHARACTERS_MAX: Final = 400  # of a text that a task's row stores
REPORT_BURST: Final = 8  # reports of one task that may follow each other at once; a normal start needs two
REPORT_INTERVAL_S: Final = 5.0  # between further ones, so that a task that flaps does not flood the log
_STARVED_SUFFIX: Final = f", and {STARVED}"


def report_of(task: Task, status: TaskStatus, health: HealthCheck | None, is_starved: bool) -> ReportTask:
    """Return the report of the epoch that has adopted `task`. `health` is None unless its command is running."""
    last = status.exit
    problem = health.problem if health is not None else ""
    report = ReportTask(
        task.node,
        task.epoch,
        task.id,
        pid=status.pid or task.pid,
        port=status.port or task.port,
        is_ready=health is not None and health.is_ready,
        health=_marked(problem) if is_starved else problem[:DETAIL_CHARACTERS_MAX],
        restarts=status.restarts,
        oom_kills=status.oom_kills,
        exit=Exit(Cause[last.ending.upper()], last.code, last.detail[:DETAIL_CHARACTERS_MAX], last.wall_ms) if last else None,
        has_ended=status.phase == "ended",
    )
    return _extended(report, status.ports or task.ports, health is not None and health.is_primary)


def _marked(problem: str) -> str:
    return problem[: DETAIL_CHARACTERS_MAX - len(_STARVED_SUFFIX)] + _STARVED_SUFFIX if problem else STARVED


def recorded_problem(task: Task) -> str:
    """Return why the row of `task` says that it is not ready, without the mark of starvation."""
    return task.health.removesuffix(_STARVED_SUFFIX).removesuffix(STARVED)


def recorded_report(task: Task) -> ReportTask:
    """Return the report that would leave the row of `task` as it is."""
    state = (task.pid, task.port, task.is_ready, task.health, task.restarts, task.oom_kills, task.exit)
    return _extended(ReportTask(task.node, task.epoch, task.id, *state), task.ports, task.is_primary)


def _extended(report: ReportTask, ports: Ports, is_primary: bool) -> ReportTask:
    return PortsReport(**asdict(report), ports=ports, is_primary=is_primary) if ports or is_primary else report


class ReportBudget:
    """A token bucket for the reports of one task."""

    def __init__(self) -> None:
        self._full_s = float("-inf")  # when the bucket will be full again

    def wait_s(self, now_s: float) -> float:
        """Return how long the next report has to wait, or 0."""
        return max(self._full_s - now_s - (REPORT_BURST - 1) * REPORT_INTERVAL_S, 0.0)

    def spend(self, now_s: float) -> None:
        """Count a report."""
        self._full_s = max(self._full_s, now_s) + REPORT_INTERVAL_S
