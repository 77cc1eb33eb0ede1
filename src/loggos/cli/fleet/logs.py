"""`loggos fleet logs`, which prints the output of the programs that the cluster runs. It also works without a quorum.

An application's workloads are named "APP.NAME".

The command prints output in one of two ways. A *search* returns lines with times, merged from all nodes, and log_lines.py prints
them. *Raw* output is the bytes of each task's two streams, and this module prints it. An application and its services get a
search, unless the user's rights do not allow it.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from typer import Argument, Option

from loggos.base.errors import InputError
from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import warn
from loggos.cli.fleet import text
from loggos.cli.fleet.applications import find_application
from loggos.cli.fleet.output import OUTAGE_S, Printer, follow
from loggos.cli.fleet.releasing import application_details
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption
from loggos.client.admin_api import AdminError
from loggos.deployment.workloads.logs import read_logs
from loggos.fleet.api.endpoints.workloads import (
    FLEET_LIST,
)
from loggos.fleet.api.views import ApplicationView, LogCursor, Logs, Output
from loggos.protocols.api.error_codes import ErrorCode

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

LINE_BYTES: Final = 1024  # For --lines, this many bytes of raw output are read per line, so longer lines give fewer.
POLL_S: Final = 0.5  # between two reads of all raw output of an application
_NAME: Final = "An application, service or batch job. It is optional with --request-id"
_REQUESTS: Final = "Print the proxy's line for each request to the application or service, in place of its output"
_REQUEST_ID: Final = "Print the line of the request with this id, and what its replica wrote at that time"
_SINCE: Final = "Only lines from this time on, such as 1h, 14:03 or 2026-01-31"
_GREP: Final = "Only the lines and whole tracebacks that contain this text. Repeat it to find any of several"
_LINES: Final = "Only the last lines; of raw output, those of each stream [default: all, or 1000 on a terminal without --since]"


def logs(
    name: Annotated[str, Argument(metavar="NAME", help=_NAME, show_default=False)] = "",
    since: Annotated[str, Option(metavar="TIME", help=_SINCE, show_default=False)] = "",
    until: Annotated[str, Option(metavar="TIME", help="Only lines before this time", show_default=False)] = "",
    grep: Annotated[list[str] | None, Option(metavar="TEXT", help=_GREP, show_default=False)] = None,
    ignores_case: Annotated[bool, Option("--ignore-case", "-i", help="Let --grep ignore case")] = False,
    is_regex: Annotated[bool, Option("--regex", "-E", help="Take --grep as a regular expression of Python")] = False,
    has_times: Annotated[bool, Option("--timestamps", help="Print times also for what is otherwise raw output")] = False,
    is_following: Annotated[bool, Option("--follow", "-f", help="Keep printing, also for tasks that start later")] = False,
    lines: Annotated[int | None, Option("--lines", "-n", min=0, help=_LINES)] = None,
    task: Annotated[int, Option(min=0, metavar="ID", help="Only this task, which may have ended", show_default=False)] = 0,
    run: Annotated[int, Option(min=0, metavar="ID", help="This run [default: the latest]", show_default=False)] = 0,
    of_requests: Annotated[bool, Option("--requests", help=_REQUESTS)] = False,
    request_id: Annotated[str, Option(metavar="ID", help=_REQUEST_ID, show_default=False)] = "",
    cluster: ClusterOption = DEFAULT_CHOICE,
    as_json: JsonOption = False,
) -> None:
    """Print or search the output of an application, of a service's replicas, or of a batch job.

    The lines of an application and of its services have times, and are merged from all replicas and past releases. Anything else
    is printed raw. With --since, --until, --grep or --timestamps, all lines have times and go to standard output. Otherwise,
    standard error goes to standard error.

    Example: loggos fleet logs shop --since 14:00 --until 14:05 --grep Error
    """
    from loggos.cli.fleet.log_lines import LinePrinter, print_request, print_search, read_filter  # for a faster start

    wanted, select = read_filter(since, until, grep or [], task, ignores_case=ignores_case, is_regex=is_regex)
    is_search = bool(since or until or grep or has_times or of_requests)
    if not name and not request_id:
        raise InputError("the argument NAME is missing: name an application, a service or a batch job, or give --request-id")
    if request_id and (grep or is_following or lines is not None or task or run):
        raise InputError("--request-id selects the lines itself: combine it only with a name, --since, --until and --json")
    if until and is_following:
        raise InputError("--follow prints what comes next, and --until ends before that: leave out one of them")
    if run and is_search:
        raise InputError("--run prints raw output, which has no times: select its lines with --task or --since")
    with fleet_client(cluster) as api:
        application = find_application(api, name)
        owner = f"{application.name}." if application else name
        if request_id:
            print_request(api, owner, request_id, wanted, as_json=as_json)
            return
        if application and run:
            raise InputError(f"--run needs a workload: name one of those that `loggos fleet show {name}` lists")
        if is_search or application or (not run and _has_times(api, name, task)):
            printer = LinePrinter(as_json=as_json, is_merged=is_search, sums_losses=bool(grep))
            try:
                print_search(api, owner, wanted, select, printer, lines, is_following, of_requests=of_requests)
                return
            except AdminError as error:
                # Fall back to raw output if the user has rights on each workload but not on the whole application.
                # That is impossible if the options need a search, or if lines have already been printed.
                may_read_raw = error.code is ErrorCode.FORBIDDEN
                needs_search = is_search or bool(application and task)
                if needs_search or printer.count or not may_read_raw:
                    raise
        if application:
            _application_logs(api, application, lines, is_following=is_following, as_json=as_json)
        else:
            _workload_logs(api, name, Printer(as_json=as_json), lines, is_following=is_following, task=task, run=run)


def _has_times(api: FleetClient, name: str, task: int) -> bool:
    """Return whether to search for a workload's output, although no option asks for that.

    That is so for a service of an application. It is also so for a workload or task that the fleet has forgotten, since only a
    search finds what the nodes still have of it.
    """
    if "." not in name.strip("."):  # It belongs to no application.
        return False
    try:
        listed = api.send(FLEET_LIST(names=(name,))).workloads
        if listed and task:
            read_logs(api, name, task=task, tail_bytes=1)  # raises if the fleet has forgotten the task
    except AdminError as error:
        return error.code is ErrorCode.NOT_FOUND
    if not listed:
        return True
    application, _, _ = name.partition(".")
    return not task and listed[0].kind == "service" and find_application(api, f"{application}.") is not None


def _workload_logs(
    api: FleetClient, name: str, printer: Printer, lines: int | None, *, is_following: bool, task: int, run: int
) -> None:
    """Print the raw output of one workload, or of its `task` or `run` if that is not 0."""
    latest = _print_existing(api, name, printer, lines, task=task, run=run)
    if is_following and not latest.is_finished:
        for more in follow(api, name, latest.cursor, task=task, run=run):
            printer.write_all(more)
    printer.finish()


def _application_logs(
    api: FleetClient, application: ApplicationView, lines: int | None, *, is_following: bool, as_json: bool
) -> None:
    """Print the raw output of all of an application's workloads. Following polls them in turn, until the application stops."""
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
                if error.code is not ErrorCode.NOT_FOUND:  # A deployment may just have removed the workload.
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


def _print_existing(api: FleetClient, name: str, printer: Printer, lines: int | None, *, task: int = 0, run: int = 0) -> Logs:
    """Print what a workload has written so far, or its last `lines`, and return the last response."""
    # 0 reads all output. One more line is read than was asked for, because the first may be cut.
    tail_bytes = 0 if lines is None else (lines + 1) * LINE_BYTES
    kept: dict[tuple[int, str], list[Output]] = {}  # by task and stream
    notes: dict[str, None] = {}  # an ordered set of the agent's warnings about missing output
    for latest in _existing_output(api, name, tail_bytes=tail_bytes, task=task, run=run):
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


def _existing_output(api: FleetClient, name: str, *, tail_bytes: int, task: int, run: int) -> Iterator[Logs]:
    """Yield responses until the output that existed at the first request has been read.

    This bound lets the command end even while the tasks write faster than it reads.
    """
    latest = read_logs(api, name, None, tail_bytes=tail_bytes, task=task, run=run)
    unread_bytes = {(output.task, output.stream): output.remaining for output in latest.output}
    yield latest
    while any(unread_bytes.get((output.task, output.stream), 0) > 0 for output in latest.output):
        latest = read_logs(api, name, latest.cursor, tail_bytes=tail_bytes, task=task, run=run)
        for output in latest.output:
            stream = (output.task, output.stream)
            unread_bytes[stream] = unread_bytes.get(stream, 0) - output.skipped - len(output.data)
        yield latest


def _last_lines(pieces: Sequence[Output], count: int) -> Output:
    """Join the consecutive `pieces` of one stream, and return their last `count` lines as one piece."""
    lines = b"".join(piece.data for piece in pieces).splitlines(keepends=True)
    return msgspec.structs.replace(pieces[0], data=b"".join(lines[-count:]) if count else b"")
