"""`loggos fleet start` and `loggos fleet maintenance`."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from enum import Enum
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer
from typer import Argument

from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet import text
from loggos.cli.fleet.applications import AnyName, find_application
from loggos.cli.fleet.changes import finish, finish_release
from loggos.cli.fleet.operator_choices import chosen_lines, maintenance_lines
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.releasing import application_details
from loggos.cli.fleet.rollout import ChangeOptions
from loggos.cli.fleet.run import follow_run
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption
from loggos.client.admin_api import AdminError
from loggos.fleet.api.views import ApplicationView, Applied, Details, MaintenanceView, Submission

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient


class Mode(Enum):
    """The argument of `loggos fleet maintenance`."""

    ON = "on"
    OFF = "off"


def start(options: ChangeOptions, name: AnyName) -> None:
    """Start a stopped application or one of its workloads, or run a task now.

    An application starts from its last good release, with its present secrets. No release command and no one-off task runs,
    and what was stopped by name stays stopped. A stopped schedule continues with its next due time.

    Any other task runs at once. This shows the run's output, and exits with its code. --timeout does not apply, and
    after Ctrl-C the run continues.

    Example: loggos fleet start notes

    Example: loggos fleet start report
    """
    with fleet_client(options.cluster) as api:
        if application := find_application(api, name, awaits_leader=True):
            _start_application(api, application, options)
        elif not _resume(api, name, options):
            _run_now(api, name, options)


def _start_application(api: FleetClient, application: ApplicationView, options: ChangeOptions) -> None:
    name = application.name
    release = api.call_through_election("app.start", application=name)
    if not options.as_json:
        what = f"release {release['number']} is the {release['reason']}" if release else "not stopped, so nothing is started"
        print(text.wrapped(f"{name}: {what}", "", "  "), *chosen_lines(application.workloads), sep="\n")
    if release:
        databases = _started_databases(api, application, release["revisions"])
        finish_release(api, Submission(databases, application=name, release=release["number"]), options)
    elif options.as_json:
        text.print_json({"application": name, "release": 0, "applied": [], "removed": [], "workloads": application.workloads})


def _started_databases(api: FleetClient, before: ApplicationView, members: dict[str, int]) -> tuple[Applied, ...]:
    """Return the services that run but belong to no release, which waits only for those that it uses."""
    workloads = application_details(api, before.name, retry_s=OUTAGE_S).application.workloads
    running = (each for each in workloads if each.kind == "service" and each.wanted and each.name not in members)
    return tuple(Applied(each.name, "resumed", each.revision) for each in running)


def _resume(api: FleetClient, name: str, options: ChangeOptions) -> bool:
    """Undo the stop of an application's workload. Return whether that was all, so that no run is to be started."""
    details = None
    with suppress(AdminError):  # the call that starts a run reports it
        details = msgspec.convert(api.call_through_election("fleet.show", name=name), Details) if "." in name else None
    if details is None or not details.spec.application:
        return False
    kind = details.status.kind
    if kind != "service" and all(each.kind != "stopped" for each in details.status.findings):
        return False
    applied = msgspec.convert(api.call_through_election("fleet.resume", name=name), Applied)
    if kind == "task":
        return False
    if not options.as_json:
        note = "; it runs when it is next due, or at once if you repeat this command" * (kind == "schedule")
        print(text.wrapped(f"{name}: {'is running' if applied.action == 'unchanged' else 'started'}{note}", "", "  "))
    finish(api, [applied], replace(options, detach=True) if kind == "schedule" else options)
    return True


def _run_now(api: FleetClient, name: str, options: ChangeOptions) -> None:
    number = api.call_through_election("fleet.start", is_repeatable=False, name=name)["run"]
    if not options.detach:
        raise typer.Exit(follow_run(api, name, number, as_json=options.as_json))
    if options.as_json:
        text.print_json({"name": name, "run": number})
    else:
        print(f"{name}: started run {number}")


def maintenance(
    application: Annotated[str, Argument(metavar="APP", help="An application")],
    mode: Annotated[Mode, Argument(metavar="on|off", help="Whether visitors get the maintenance page")],
    cluster: ClusterOption = DEFAULT_CHOICE,
    as_json: JsonOption = False,
) -> None:
    """Answer all of an application's HTTP routes with its maintenance page and status 503, or end that.

    Its replicas, workers and schedules keep running, and you can apply releases. This sends a request to each node's proxy, and
    exits with 1 if one is not seen to follow.

    Example: loggos fleet maintenance notes on
    """
    name = application.removesuffix(".")
    with fleet_client(cluster) as api:
        result = api.call_through_election("app.maintenance", application=name, is_on=mode is Mode.ON)
        view = msgspec.convert(result, MaintenanceView)
        shown = application_details(api, name, retry_s=OUTAGE_S, wait_ms=1).application
    if as_json:
        text.print_json({"application": name, **msgspec.structs.asdict(view)})
    else:
        print(*maintenance_lines(name, view), sep="\n", flush=True)
    if view.is_on and (ports := [route for route in shown.routes if route.startswith("tcp:")]):
        warn(f"maintenance mode does not close {', '.join(ports)}")
    if not view.is_on and shown.state != "ready":
        warn(f"{name} is {shown.state}: see `loggos fleet why {name}`")
    if view.unconfirmed:
        raise CommandError(Situation.NEGATIVE_RESULT, f"maintenance mode is {mode.value}, but not every proxy is seen to follow")
