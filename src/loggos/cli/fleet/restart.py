"""`loggos fleet restart`: replaces the replicas of a service or an application, and waits until that has happened."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Annotated, Final

import msgspec
from typer import Argument

from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.fleet import text
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.rollout import ChangeOptions, DiscardOption, Progress, explain
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.endpoints.workloads import (
    FLEET_RESTART,
    FLEET_SHOW,
)
from loggos.fleet.api.views import Details, Status

POLL_S: Final = 0.3
_REPLACED: Final = ("stopping", "ended")  # An old worker may take long to finish its job.
FAILED_STARTS_MAX: Final = 3  # of the successors, after which the command stops waiting


def restart(
    options: ChangeOptions,
    name: Annotated[str, Argument(metavar="NAME", help="A service, a database or an application")],
    discard_data: DiscardOption = False,
) -> None:
    """Replace the replicas of a service or an application, in a rollout.

    This makes no revision or release, and runs no release command. An application's databases keep running: restart one by its
    own name.

    Example: loggos fleet restart notes.web
    """
    with fleet_client(options.cluster) as api:
        replaced = api.send_through_election(FLEET_RESTART(target=name, may_discard=discard_data))
        for service, tasks in () if options.as_json else replaced.items():
            print(f"{service}: restarting {text.counted(len(tasks), 'replica')}", flush=True)
        progress = None if options.as_json else Progress()
        statuses = [] if options.detach else _await_restart(api, replaced, options.timeout_s, progress)
        if options.as_json:
            text.print_json({"replaced": replaced, "workloads": statuses})
        if unfinished := [status for status in statuses if status.state != "ready"]:
            for status in () if options.as_json else unfinished:
                explain(api, status.name, status.findings)
            raise CommandError(Situation.NEGATIVE_RESULT, "; ".join(map(_verdict, unfinished)))


def _await_restart(
    api: FleetClient, replaced: Mapping[str, Sequence[int]], timeout_s: float, progress: Progress | None
) -> list[Status]:
    deadline_s = time.monotonic() + (timeout_s or float("inf"))
    ended: dict[str, set[int]] = {}  # before the restart
    while True:
        statuses = []
        for name, old in replaced.items():
            details = api.send(FLEET_SHOW(name=name), retry_s=OUTAGE_S)
            earlier = ended.setdefault(name, {task.id for task in details.tasks if task.state == "ended"})
            status = msgspec.structs.replace(details.status, state=_state(details, {*old, *earlier}))
            if status.state == "rolling":  # Old replicas have the same revision, so the cluster counts them as ready.
                ready = sum(task.state == "ready" for task in details.tasks if task.id not in old)
                left = sum(task.state != "ended" for task in details.tasks if task.id in old)
                status = msgspec.structs.replace(status, ready=ready, surplus=left)
            statuses.append(status)
        if progress is not None:
            progress.show(statuses)
        if all(status.state != "rolling" for status in statuses) or time.monotonic() >= deadline_s:
            return statuses
        time.sleep(POLL_S)


def _state(details: Details, old: set[int]) -> str:
    """Return the state of the restart, which that of the last rollout does not show."""
    status = details.status
    if status.state in ("stopping", "stopped"):
        return "stopped"
    if status.ready >= status.wanted and all(task.state in _REPLACED for task in details.tasks if task.id in old):
        return "ready"
    unready = [task for task in details.tasks if task.id not in old and task.state != "ready"]
    return "failed" if sum(task.restarts + (task.state == "ended") for task in unready) >= FAILED_STARTS_MAX else "rolling"


def _verdict(status: Status) -> str:
    if status.state == "stopped":
        return f"{status.name} was stopped"
    what = "cannot start a replica" if status.state == "failed" else "is still restarting after --timeout"
    return f"{status.name} {what}: it has {text.progress(status)}, and keeps trying"
