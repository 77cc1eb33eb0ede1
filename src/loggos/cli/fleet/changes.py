"""`loggos fleet apply`, `scale`, `revert` and `stop`: change what runs, and wait until it has happened."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from typer import Argument, Option

from loggos.base.errors import InputError
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet import text
from loggos.cli.fleet.connect import NameArgument, fleet_client
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.rollout import Progress, await_rollout, explain, require_success, watch
from loggos.cli.framework import DEFAULT_CLUSTER, ClusterOption, JsonOption
from loggos.client.admin_api import AdminError
from loggos.client.errors import OutcomeUnknown
from loggos.fleet.api.views import Applied, Details, Status, Submission
from loggos.fleet.fleet_file.values import parse_duration
from loggos.fleet.workloads import PROXY, Image, WorkloadSpec

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient
    from loggos.fleet.fleet_file.reader import FleetFile

DEFAULT_TIMEOUT: Final = "10m"  # a build, and several start timeouts; a pending task could wait for ever
_NOT_FOUND: Final = 404
# The keys of a fleet file that set those fields of a specification that are named otherwise.
_KEYS: Final = {
    "count": "replicas",
    "environment": "env",
    "routes": "route",
    "is_exclusive": "singleton",
    "is_on_every_node": "every_node",
    "is_gang": "gang",
    "is_temporary": "temporary",
    "needs_port": "port",
}

DetachOption = Annotated[bool, Option("--detach", "-d", help="Do not wait")]
TimeoutOption = Annotated[str, Option("--timeout", metavar="DURATION", help="How long to wait; 0 is for ever")]


def apply(
    file: Annotated[Path, Argument(metavar="FILE", help="A fleet file, or a folder with fleet.toml")] = Path("."),
    dry_run: Annotated[bool, Option("--dry-run", help="Check the file and show what would change")] = False,
    vendor: Annotated[bool, Option("--vendor", help="Upload the requirements' wheels, for nodes without an index")] = False,
    detach: DetachOption = False,
    timeout: TimeoutOption = DEFAULT_TIMEOUT,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Deploy the services, tasks and queues of a fleet file.

    This uploads the file's folder and shows the rollout. It exits with 0 once the services are ready and the tasks without a
    schedule have succeeded. A service that does not get ready is reverted. Workloads that the file does not name stay as they
    are. After Ctrl-C or --timeout, the rollout continues.

    Example: loggos fleet apply fleet.toml
    """
    from loggos.app.fleet.uploads import upload_sources
    from loggos.balance.policies import POLICIES
    from loggos.fleet.fleet_file.reader import read_fleet_file

    timeout_s = _seconds(timeout)
    read = read_fleet_file(file, POLICIES)
    with fleet_client(cluster) as api:
        _submit(api, read, _without_uploads(read), is_dry_run=True)  # A refusal should come before the upload.
        report = (lambda line: None) if as_json else (lambda line: print(text.one_line(line), flush=True))
        specs = upload_sources(read, api, vendor=vendor, report=report, is_dry_run=dry_run)
        applied = _submit(api, read, specs, is_dry_run=dry_run)
        if not as_json:
            _show_applied(applied, [queue.name for queue in read.queues], is_dry_run=dry_run)
        _finish(api, applied, timeout_s, is_detached=detach or dry_run, as_json=as_json)
        routes = [route for spec in specs for route in spec.routes]
        if routes and not (detach or dry_run or as_json):
            _show_routes(api, routes)


def _show_routes(api: FleetClient, routes: Sequence[str]) -> None:
    with suppress(AdminError):  # The user may not be allowed to see the proxy.
        proxy = msgspec.convert(api.call("fleet.show", name=PROXY), Details)
        if addresses := sorted(task.address for task in proxy.tasks if task.state == "ready"):
            print("", text.wrapped(f"The proxy serves {', '.join(routes)} at {', '.join(addresses)}."), sep="\n")


def _without_uploads(file: FleetFile) -> list[WorkloadSpec]:
    """Return a file's specifications for a check. An image, which may stand in for a command, gets a placeholder."""
    placeholder = Image("", "0" * 64)
    return [msgspec.structs.replace(spec, image=placeholder) if file.sources[spec.name].image else spec for spec in file.specs]


def _submit(api: FleetClient, file: FleetFile, specs: Sequence[WorkloadSpec], *, is_dry_run: bool) -> tuple[Applied, ...]:
    try:
        result = api.call_through_election(
            "fleet.apply", is_repeatable=False, specs=specs, queues=file.queues, is_dry_run=is_dry_run
        )
    except OutcomeUnknown:
        result = api.call("fleet.apply", retry_s=OUTAGE_S, specs=specs, queues=file.queues, is_dry_run=is_dry_run)
    submission = msgspec.convert(result, Submission)
    if submission.refusals:
        *others, last = [file.error(each.name, each.key, each.reason) for each in submission.refusals]
        for error in others:
            warn(str(error))
        raise last
    return submission.workloads


def _show_applied(applied: Sequence[Applied], queues: Sequence[str], *, is_dry_run: bool) -> None:
    for each in applied:
        keys = ", ".join(dict.fromkeys(_KEYS.get(field, field) for field in each.changed))
        verb = f"would be {each.action}" if is_dry_run and each.action != "unchanged" else each.action
        print(text.wrapped(f"{each.name}: {verb}, revision {each.revision}{f' (changed: {keys})' if keys else ''}", "", "  "))
    if queues:
        print(text.wrapped(f"queues{' that would be' * is_dry_run} set: {', '.join(queues)}", "", "  "))


def _finish(api: FleetClient, applied: Sequence[Applied], timeout_s: float, *, is_detached: bool, as_json: bool) -> None:
    """Wait for the rollout of what was applied. Raises CommandError if it fails."""
    revisions = {} if is_detached else {each.name: each.revision for each in applied}
    statuses = await_rollout(api, revisions, timeout_s, as_json)
    if as_json:
        text.print_json({"applied": applied, "workloads": statuses})
    require_success(statuses, revisions)


def _seconds(timeout: str) -> float:
    try:
        return parse_duration(timeout) / 1000
    except InputError as error:
        raise InputError(f"--timeout: {error}") from None


def scale(
    name: NameArgument,
    replicas: Annotated[int, Argument(metavar="REPLICAS", min=0, help="How many should run")],
    detach: DetachOption = False,
    timeout: TimeoutOption = DEFAULT_TIMEOUT,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Set a service's number of replicas.

    It holds until the fleet file is applied again, or the autoscaler changes it.

    Example: loggos fleet scale api 5
    """
    timeout_s = _seconds(timeout)
    with fleet_client(cluster) as api:
        result = api.call_through_election("fleet.scale", name=name, replicas=replicas)
        if result["autoscales"]:
            warn(f"{name} scales by itself, so this may not last: change min or max in its autoscale")
        if not as_json:
            print(f"{name}: scaled from {result['before']} to {text.counted(replicas, 'replica')}")
        statuses = watch(api, [] if detach else [name], _is_scaled, timeout_s, None if as_json else Progress())
        if as_json:
            text.print_json({"name": name, "before": result["before"], "replicas": replicas, "workloads": statuses})
        for status in statuses:
            if status.ready < status.wanted or not _is_scaled(status):
                _fail_with_causes(api, status, f"{name} has {text.progress(status)}, and keeps trying", as_json)


def _is_scaled(status: Status) -> bool:
    return (status.ready >= status.wanted and not status.surplus) or status.state in ("failed", "stopped")


def _fail_with_causes(api: FleetClient, status: Status, message: str, as_json: bool) -> None:
    if not as_json:
        explain(api, status.name, status.findings)
    raise CommandError(Situation.NEGATIVE_RESULT, message)


def revert(
    name: NameArgument,
    revision: Annotated[int, Argument(metavar="REVISION", min=0, help="The default is the last one that worked")] = 0,
    detach: DetachOption = False,
    timeout: TimeoutOption = DEFAULT_TIMEOUT,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Roll back to an earlier revision.

    `loggos fleet show` lists the revisions. A task is not run again by this.

    Example: loggos fleet revert api
    """
    timeout_s = _seconds(timeout)
    with fleet_client(cluster) as api:
        result = api.call_through_election("fleet.revert", is_repeatable=bool(revision), name=name, revision=revision)
        applied = msgspec.convert(result, Applied)
        if not as_json:
            print(f"{name}: reverted to revision {applied.revision}")
        is_service = msgspec.convert(api.call("fleet.show", retry_s=OUTAGE_S, name=name), Details).status.kind == "service"
        _finish(api, [applied], timeout_s, is_detached=detach or not is_service, as_json=as_json)


def stop(
    names: Annotated[list[str], Argument(metavar="NAME", help="Services or tasks")],
    remove: Annotated[bool, Option("--remove", help="Also forget their revisions, history and logs")] = False,
    detach: DetachOption = False,
    timeout: TimeoutOption = DEFAULT_TIMEOUT,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Stop services, tasks and schedules.

    Replicas finish their requests first. `loggos fleet apply` starts them again.

    Example: loggos fleet stop api worker
    """
    timeout_s = _seconds(timeout)
    names = list(dict.fromkeys(names))
    with fleet_client(cluster) as api:
        _request_stop(api, names, is_removed=remove)
        is_done: Callable[[Status], bool] = lambda status: not remove and status.state != "stopping"
        progress = None if as_json else Progress(only_state="stopping")
        remaining = [each for each in watch(api, [] if detach else names, is_done, timeout_s, progress) if not is_done(each)]
        unfinished = names if detach else [each.name for each in remaining]
        states = {name: "stopping" if name in unfinished else "removed" if remove else "stopped" for name in names}
        if as_json:
            text.print_json(states)
        else:
            print(*[f"{name}: {state}" for name, state in states.items()], sep="\n")
        for status in remaining:
            _fail_with_causes(api, status, f"{status.name} is still stopping after --timeout", as_json)


def _request_stop(api: FleetClient, names: Sequence[str], *, is_removed: bool) -> None:
    for name in names:
        api.call_through_election("fleet.show", name=name)  # A mistyped name should stop nothing.
    for name in names:
        try:
            api.call_through_election("fleet.stop", name=name, is_removed=is_removed)
        except AdminError as error:
            if error.status != _NOT_FOUND:  # An attempt whose response was lost may have removed it.
                raise
