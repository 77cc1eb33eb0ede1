"""`loggos fleet ls`, `show`, `why` and `logs`. They also work without a quorum, and then say that they may be out of date."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from typer import Argument, Option

from loggos.app.fleet.logs import last_lines, read_logs
from loggos.cli.exit_codes import warn
from loggos.cli.fleet import text
from loggos.cli.fleet.connect import NameArgument, fleet_client
from loggos.cli.fleet.output import Printer, follow
from loggos.cli.fleet.rollout import explain
from loggos.cli.framework import DEFAULT_CLUSTER, ClusterOption, JsonOption
from loggos.fleet.api.settings import settings_of
from loggos.fleet.api.views import Details, Listing, Logs, Output, Status, TaskView

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

ROWS_SHOWN: Final = 5  # of ended tasks, of runs and of history, without --all
LINE_BYTES: Final = 1024  # read for each line that is asked for; longer lines give fewer
_ENDED: Final = ("succeeded", "failed", "stopped")


def _listing(api: FleetClient) -> Listing:
    listing = msgspec.convert(api.call("fleet.list"), Listing)
    text.warn_if_stale(listing.is_current)
    return listing


def _details(api: FleetClient, name: str) -> Details:
    details = msgspec.convert(api.call("fleet.show", name=name), Details)
    text.warn_if_stale(details.is_current)
    return details


def _is_past(status: Status) -> bool:
    return status.is_temporary and status.state in _ENDED


def _problem(status: Status) -> str:
    """Return the kind of a workload's most specific problem, in words, or ""."""
    return status.cause.kind.replace("_", " ") if status.cause is not None else ""


def ls(
    show_all: Annotated[bool, Option("--all", "-a", help="Include the ended tasks of `loggos run`")] = False,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """List services, tasks and schedules.

    Example: loggos fleet ls
    """
    with fleet_client(cluster) as api:
        listing = _listing(api)
    shown = [each for each in listing.workloads if show_all or not _is_past(each)]
    if as_json:
        text.print_json({"workloads": shown, "is_current": listing.is_current})
        return
    rows = []
    for each in shown:
        ready = f"{each.ready}/{each.wanted}" if each.state not in ("scheduled", "stopped") else ""
        rows.append((each.name, each.kind, each.state, ready, str(each.revision), str(each.restarts or ""), _problem(each)))
    if rows:
        print(*text.table(("name", "kind", "state", "ready", "revision", "restarts", "problem"), rows), sep="\n")
    else:
        print("Nothing runs. Start something with `loggos fleet apply` or `loggos run`.")
    if hidden := len(listing.workloads) - len(shown):
        print(f"\n--all adds {text.counted(hidden, 'ended task')} of `loggos run`.")
    if any(each.cause for each in shown):
        print("\n" * (not hidden) + "`loggos fleet why NAME` explains a problem.")


def why(
    name: Annotated[str, Argument(metavar="NAME", help="A service or task. The default is all that have a problem")] = "",
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Explain why something is pending, failing or restarting, and what to do.

    Problems are marked with "!", and other things worth knowing with "-".

    Example: loggos fleet why api
    """
    with fleet_client(cluster) as api:
        view = _details(api, name) if name else _listing(api)
        statuses = [view.status] if isinstance(view, Details) else [s for s in view.workloads if _problem(s) and not _is_past(s)]
        if as_json:
            tasks = {each.log_task: status.name for status in statuses for each in status.findings if each.log_task}
            output = {task: last_lines(api, workload, task) for task, workload in tasks.items()}
            text.print_json({"workloads": statuses, "output": output, "is_current": view.is_current})
            return
        for number, status in enumerate(statuses):
            print("\n" * (number > 0) + text.headline(status))
            explain(api, status.name, status.findings)
    if not any(status.findings for status in statuses):
        print("Nothing is wrong.")
    if isinstance(view, Details) and view.next_due_wall_ms:
        print(f"\nIts next run is {_next_run(view)}.")


def _next_run(details: Details) -> str:
    due_ms = details.next_due_wall_ms
    return f"at {text.moment(due_ms, with_zone=True)}, in {text.duration(due_ms - details.wall_ms)}"


def show(
    name: NameArgument,
    show_all: Annotated[bool, Option("--all", "-a", help="Show all tasks, runs and history that are kept")] = False,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Show the settings, tasks and history of a service or task.

    Example: loggos fleet show api
    """
    with fleet_client(cluster) as api:
        details = _details(api, name)
    if as_json:
        text.print_json(details)
        return
    print(text.headline(details.status), end="\n\n")
    for label, value in _settings(details):
        if value:
            print(text.wrapped(value, f"{label:<12}"))
    latest = slice(None) if show_all else slice(-ROWS_SHOWN, None)
    ended = {task.id for task in [task for task in details.tasks if task.state == "ended"][latest]}
    tasks = [_task_row(task, details.wall_ms) for task in details.tasks if task.state != "ended" or task.id in ended]
    _print_table(("task", "revision", "state", "node", "address", "age", "restarts", "last exit"), tasks)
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
    if problem := _problem(details.status):
        print(f"\nProblem: {problem}. See `loggos fleet why {name}`.")


def _print_table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    if rows:
        print("", *text.table(columns, rows), sep="\n")


def _task_row(task: TaskView, wall_ms: int) -> tuple[str, ...]:
    age = text.duration(wall_ms - task.created_wall_ms)
    node, restarts = str(task.node or ""), str(task.restarts or "")
    return str(task.id), str(task.revision), task.state, node, task.address, age, restarts, task.exit


def _settings(details: Details) -> Iterator[tuple[str, str]]:
    yield from settings_of(details.spec, _next_run(details) if details.next_due_wall_ms else "")
    yield "revisions", ", ".join(str(each.number) for each in details.revisions) if len(details.revisions) > 1 else ""


def logs(
    name: NameArgument,
    is_following: Annotated[bool, Option("--follow", "-f", help="Keep printing, also for tasks that start later")] = False,
    lines: Annotated[int | None, Option("--lines", "-n", min=0, help="Only the last lines of each stream [default: all]")] = None,
    task: Annotated[int, Option(min=0, metavar="ID", help="Only this task, which may have ended", show_default=False)] = 0,
    run: Annotated[int, Option(min=0, metavar="ID", help="This run [default: the latest]", show_default=False)] = 0,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Print the output of a service's replicas, or of a task.

    Their standard error goes to standard error. If there can be several tasks, each line begins with its task's id.

    Example: loggos fleet logs api -f -n 20
    """
    printer = Printer(as_json=as_json)
    tail_bytes = 0 if lines is None else (lines + 1) * LINE_BYTES
    with fleet_client(cluster) as api:
        kept: dict[tuple[int, str], list[Output]] = {}
        notes: dict[str, None] = {}
        for latest in _existing_output(api, name, task=task, run=run, tail_bytes=tail_bytes):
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
        for more in follow(api, name, latest.cursor, task=task, run=run) if is_following and not latest.is_finished else ():
            printer.write_all(more)
        printer.finish()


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
