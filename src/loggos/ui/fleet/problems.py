"""What is wrong with services and tasks."""

from __future__ import annotations

from typing import Final

from loggos.fleet.api.views import Finding, Status
from loggos.ui.area import Problem
from loggos.ui.fleet.reads import page_of, workloads_of
from loggos.ui.formatting import counted
from loggos.ui.request import Request

NAMED_MAX: Final = 4  # of workloads; more would push the other areas' problems off the screen


def problems(request: Request) -> list[Problem]:
    """Return a problem for each cause, worst first. A task that was submitted once reports its failure to its submitter."""
    by_cause: dict[str, list[tuple[Status, Finding]]] = {}
    for status in sorted(workloads_of(request), key=lambda each: not _is_down(each)):
        if cause := _cause_of(status):
            by_cause.setdefault(cause.what, []).append((status, cause))
    groups = list(by_cause.values())
    found = [_problem(*first, [status for status, _ in others]) for first, *others in groups[:NAMED_MAX]]
    if rest := [status for group in groups[NAMED_MAX:] for status, _ in group]:
        what = f"Problems in {counted(len(rest), 'more workload')}"
        remedy = "`loggos fleet why` explains all of them"
        found.append(Problem(what, f"They affect {_names(rest)}", remedy, page_of(rest[0]), _is_down(rest[0])))
    return found


def _cause_of(status: Status) -> Finding | None:
    """Return why a workload needs attention. A service that lacks replicas does, even if none of them has failed."""
    has_failed = status.state == "failed"  # a task keeps this state when it is stopped
    is_stopped = any(each.kind == "stopped" for each in status.findings)
    if status.state == "stopped" or (has_failed and (is_stopped or status.is_temporary)):
        return None
    if status.cause is None and status.state == "degraded":
        return status.findings[0] if status.findings else Finding("starting", "Its replicas are not ready yet.")
    return status.cause


def _is_down(status: Status) -> bool:
    """Return whether no replica serves. During a rollout, those of another revision may."""
    is_known = status.kind == "service" and status.state != "unknown"
    return is_known and status.wanted > 0 and not status.ready and not status.surplus


def _problem(status: Status, cause: Finding, others: list[Status]) -> Problem:
    if status.kind != "service":
        what = f"Task {status.name} {'has failed' if status.state == 'failed' else 'is held up'}"
    elif status.failed_revision:
        what = f"Revision {status.failed_revision} of service {status.name} has failed"
    elif status.ready < status.wanted:
        what = f"Service {status.name} has {status.ready} of {counted(status.wanted, 'replica')} ready"
    else:
        what = f"Service {status.name} needs attention"
    shared = f" The same holds for {_names(others)}." if others else ""
    remedy = cause.advice or f"See `loggos fleet why {status.name}`"
    return Problem(what, cause.what + shared, remedy, page_of(status), _is_down(status))


def _names(statuses: list[Status]) -> str:
    more = f" and {len(statuses) - NAMED_MAX:,} more" if len(statuses) > NAMED_MAX else ""
    return ", ".join(each.name for each in statuses[:NAMED_MAX]) + more
