"""`loggos fleet ls`, `show`, `why` and `logs`. They also work without a quorum, and then say that they may be out of date."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from typer import Argument, Option

from loggos.base.errors import InputError
from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import warn
from loggos.cli.fleet import text
from loggos.cli.fleet.applications import AnyName, explain_application, failed_applications, find_application, show_application
from loggos.cli.fleet.operator_choices import chosen_lines
from loggos.cli.fleet.output import OUTAGE_S, Printer, follow
from loggos.cli.fleet.releasing import application_details
from loggos.cli.fleet.rollout import explain
from loggos.cli.fleet.standing import caveat, failing_services, print_standings, read_standings
from loggos.cli.framework import DEFAULT_CLUSTER, ClusterOption, JsonOption
from loggos.client.admin_api import AdminError
from loggos.fleet.api.settings import settings_of
from loggos.fleet.api.views import ApplicationView, Details, Listing, LogCursor, Logs, Output, Status, TaskView
from loggos.fleet.measure.headroom import Headroom
from loggos.operations.capacity.headroom_client import ask_headroom
from loggos.operations.workloads.logs import last_lines, read_logs

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

ROWS_SHOWN: Final = 5  # of ended tasks, of runs and of history, without --all
LINE_BYTES: Final = 1024  # read for each line that is asked for; longer lines give fewer
POLL_S: Final = 0.5  # between two reads of all logs of an application
_ENDED: Final = ("succeeded", "failed", "stopped")


def _listing(api: FleetClient) -> Listing:
    listing = msgspec.convert(api.call("fleet.list"), Listing)
    text.warn_if_stale(listing.is_current)
    return listing


def _details(api: FleetClient, name: str) -> Details:
    details = msgspec.convert(api.call("fleet.show", name=name), Details)
    text.warn_if_stale(details.is_current)
    return details


def _headroom(api: FleetClient, details: Details) -> Headroom | None:
    return ask_headroom(api, details.status.name) if details.spec.routes and details.status.wanted else None


def _is_past(status: Status) -> bool:
    return status.is_temporary and status.state in _ENDED


def ls(
    show_all: Annotated[bool, Option("--all", "-a", help="Include the ended one-off tasks, such as jobs")] = False,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """List services, tasks and schedules.

    Example: loggos fleet ls
    """
    with fleet_client(cluster) as api:
        listing = _listing(api)
        shown = [each for each in listing.workloads if show_all or not _is_past(each)]
        failing = [] if as_json else failing_services(read_standings(api, [each.name for each in shown if each.ready]))
    if as_json:
        text.print_json({"workloads": shown, "is_current": listing.is_current})
        return
    if shown:
        print(*text.status_table(shown, failing), sep="\n")
    else:
        print("Nothing runs. Start something with `loggos fleet apply` or `loggos run`.")
    if hidden := len(listing.workloads) - len(shown):
        print(f"\n--all adds {text.counted(hidden, 'ended one-off task')}.")
    if failing or any(each.cause for each in shown):
        print("\n" * (not hidden) + "`loggos fleet why NAME` explains a problem.")


def why(
    name: Annotated[str, Argument(metavar="NAME", help="An application, service or task [default: all with a problem]")] = "",
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Explain why something is pending, failing or restarting, and what to do.

    Problems are marked with "!", and other things worth knowing with "-".

    Example: loggos fleet why api
    """
    with fleet_client(cluster) as api:
        if application := find_application(api, name):
            explain_application(api, application.name, as_json)
            return
        view = _details(api, name) if name else _listing(api)
        statuses = [view.status] if isinstance(view, Details) else [s for s in view.workloads if s.cause and not _is_past(s)]
        names = [name] if isinstance(view, Details) else [each.name for each in view.workloads]
        missed = [each for each in read_standings(api, names) if each.state == "missed"]
        if as_json:
            tasks = {each.log_task: status.name for status in statuses for each in status.findings if each.log_task}
            output = {task: last_lines(api, workload, task) for task, workload in tasks.items()}
            text.print_json({"workloads": statuses, "output": output, "is_current": view.is_current, "objectives": missed})
            return
        failed = [] if name else failed_applications(api)
        for number, application in enumerate(failed):
            print(end="\n" * (number > 0))
            explain_application(api, application.name, as_json=False)
        explained = {status.name for application in failed for status in application.workloads}
        for number, status in enumerate((each for each in statuses if each.name not in explained), len(failed)):
            print("\n" * (number > 0) + text.headline(status))
            explain(api, status.name, status.findings)
    print_standings([each for each in missed if each.service not in explained])
    if not failed and not missed and not any(status.findings for status in statuses):
        print("Nothing is wrong.")
    if isinstance(view, Details) and view.next_due_wall_ms:
        print(f"\nIts next run is {_next_run(view)}.")


def _next_run(details: Details) -> str:
    due_ms = details.next_due_wall_ms
    return f"at {text.moment(due_ms, with_zone=True)}, in {text.duration(due_ms - details.wall_ms)}"


def show(
    name: AnyName,
    show_all: Annotated[bool, Option("--all", "-a", help="Show all tasks, runs and history that are kept")] = False,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Show the settings, tasks and history of a workload, or an application's workloads and releases.

    Example: loggos fleet show api
    """
    latest = slice(None) if show_all else slice(-ROWS_SHOWN, None)
    with fleet_client(cluster) as api:
        if application := find_application(api, name):
            show_application(api, application.name, latest, as_json)
            return
        details = _details(api, name)
        headroom = _headroom(api, details)
        standings = read_standings(api, [name] if details.spec.routes else [])
    if as_json:
        text.print_json(msgspec.to_builtins(details) | {"objectives": standings, "headroom": headroom})
        return
    print(text.headline(details.status) + caveat(standings), end="\n\n")
    for label, value in (*_settings(details), ("headroom", f"{headroom.summary()}. {headroom.evidence}" if headroom else "")):
        if value:
            print(text.wrapped(value, f"{label:<12}"))
    ended = {task.id for task in [task for task in details.tasks if task.state == "ended"][latest]}
    tasks = [_task_row(task, details) for task in details.tasks if task.state != "ended" or task.id in ended]
    _print_table(("task", "replica", "revision", "state", "node", "address", "age", "restarts", "last exit"), tasks)
    runs = [
        (str(run.id), run.state, text.moment(run.began_wall_ms), took, "" if run.exit_code is None else str(run.exit_code))
        for run in details.runs[latest]
        for took in [text.duration((run.ended_wall_ms or details.wall_ms) - run.began_wall_ms)]
    ]
    _print_table(("run", "state", "began", "took", "exit code"), runs)
    print(f"\n{text.styled('history', bold=True)}")
    for change in details.changes[latest]:
        inputs = ", ".join(f"{key} {value}" for key, value in change.inputs.items() if not key.endswith("_ms"))
        what = change.what + (f" by {change.user}" if change.user else "") + (f" ({inputs})" if inputs else "")
        print(text.wrapped(what, f"{text.moment(change.wall_ms)}  "))
    for line in chosen_lines([details.status]):
        print("", line, sep="\n")
    print_standings(standings)
    if problem := text.problem(details.status):
        print(f"\nProblem: {problem}. See `loggos fleet why {name}`.")


def _print_table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    if rows:
        print("", *text.table(columns, rows), sep="\n")


def _task_row(task: TaskView, details: Details) -> tuple[str, ...]:
    age = text.duration(details.wall_ms - task.created_wall_ms)
    replica = str(task.number) if details.spec.volumes else ""
    notes = [*["primary"] * task.is_primary, *(f"{name} {port}" for name, port in task.ports)]
    address = f"{task.address} ({', '.join(notes)})" if notes else task.address
    node, restarts = str(task.node or ""), str(task.restarts or "")
    return str(task.id), replica, str(task.revision), task.state, node, address, age, restarts, task.exit


def _settings(details: Details) -> Iterator[tuple[str, str]]:
    yield from settings_of(details.spec, _next_run(details) if details.next_due_wall_ms else "")
    yield "revisions", ", ".join(str(each.number) for each in details.revisions) if len(details.revisions) > 1 else ""


def logs(
    name: AnyName,
    is_following: Annotated[bool, Option("--follow", "-f", help="Keep printing, also for tasks that start later")] = False,
    lines: Annotated[int | None, Option("--lines", "-n", min=0, help="Only the last lines of each stream [default: all]")] = None,
    task: Annotated[int, Option(min=0, metavar="ID", help="Only this task, which may have ended", show_default=False)] = 0,
    run: Annotated[int, Option(min=0, metavar="ID", help="This run [default: the latest]", show_default=False)] = 0,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Print the output of a service's replicas, of a task, or of a whole application.

    Their standard error goes to standard error. If there can be several tasks, each line begins with its task's id.

    Example: loggos fleet logs api -f -n 20
    """
    printer = Printer(as_json=as_json)
    with fleet_client(cluster) as api:
        if application := find_application(api, name):
            if task or run:
                raise InputError(f"--task and --run need a workload: name one of those that `loggos fleet show {name}` lists")
            _application_logs(api, application, lines, is_following=is_following, as_json=as_json)
            return
        latest = _print_existing(api, name, printer, lines, task=task, run=run)
        for more in follow(api, name, latest.cursor, task=task, run=run) if is_following and not latest.is_finished else ():
            printer.write_all(more)
        printer.finish()


def _application_logs(
    api: FleetClient, application: ApplicationView, lines: int | None, *, is_following: bool, as_json: bool
) -> None:
    printers = {each.name: Printer(as_json=as_json, workload=each.name) for each in application.workloads}
    cursors = {name: _print_existing(api, name, printer, lines).cursor for name, printer in printers.items()}
    while is_following and application.state != "stopped":
        application = application_details(api, application.name, retry_s=OUTAGE_S).application
        has_more = False
        for name in (each.name for each in application.workloads):
            cursor = cursors.get(name, LogCursor())
            try:
                more = read_logs(api, name, cursor, retry_s=OUTAGE_S)
            except AdminError as error:
                if error.status != HTTPStatus.NOT_FOUND:  # A release may just have removed it.
                    raise
                continue
            for note in sorted(set(more.cursor.notes) - set(cursor.notes)):
                warn(f"{name}: {note}")
            cursors[name] = more.cursor
            printers.setdefault(name, Printer(as_json=as_json, workload=name)).write_all(more)
            has_more |= any(each.remaining for each in more.output)
        time.sleep(0 if has_more else POLL_S)
    for printer in printers.values():
        printer.finish()


def _print_existing(api: FleetClient, name: str, printer: Printer, lines: int | None, **which: int) -> Logs:
    """Print what a workload has written so far, or its last `lines`, and return the last response."""
    tail_bytes = 0 if lines is None else (lines + 1) * LINE_BYTES
    kept: dict[tuple[int, str], list[Output]] = {}
    notes: dict[str, None] = {}
    for latest in _existing_output(api, name, tail_bytes=tail_bytes, **which):
        notes |= dict.fromkeys(latest.cursor.notes)
        for output in latest.output:
            if lines is None:
                printer.write(output, latest.has_several_tasks)
            else:
                kept.setdefault((output.task, output.stream), []).append(output)
    for pieces in kept.values():
        printer.write(_last_lines(pieces, lines or 0), latest.has_several_tasks)
    text.warn_if_stale(latest.is_current)
    for note in notes:
        warn(note)
    return latest


def _existing_output(api: FleetClient, name: str, **arguments: int) -> Iterator[Logs]:
    """Yield what tasks had written at the first call, so that this ends even while they write faster than it reads."""
    latest = read_logs(api, name, None, **arguments)
    owed = {(each.task, each.stream): each.remaining for each in latest.output}
    yield latest
    while any(owed.get((each.task, each.stream), 0) > 0 for each in latest.output):
        latest = read_logs(api, name, latest.cursor, **arguments)
        for each in latest.output:
            owed[each.task, each.stream] = owed.get((each.task, each.stream), 0) - each.skipped - len(each.data)
        yield latest


def _last_lines(pieces: Sequence[Output], count: int) -> Output:
    lines = b"".join(piece.data for piece in pieces).splitlines(keepends=True)
    return msgspec.structs.replace(pieces[0], data=b"".join(lines[-count:]) if count else b"")
