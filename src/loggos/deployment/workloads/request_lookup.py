"""Leads from a request's id to its line in the access log and to its replica's output, for the command line and the console."""

from __future__ import annotations

import re
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.deployment.workloads.log_search import LogSearch
from loggos.fleet.api.endpoints.log_search import FLEET_REQUEST_OWNERS
from loggos.fleet.logs.entries import NEVER_US, Entry, Filter
from loggos.protocols.access_lines import REQUEST_ID, parse_access_line

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

REQUESTS_MAX: Final = 5  # that are shown for one id. A client may send its own id, and the same one many times.
# The most lines of output before and after a request's end. Each side has its own, so that a busy replica cannot fill both.
LINES_BEFORE_MAX: Final = 200
LINES_AFTER_MAX: Final = 50
# Output is shown for this long before and after a request. The proxy writes its line up to 0.2 s late, the nodes' clocks differ,
# and a server may log an error after it has responded.
MARGIN_US: Final = 2_000_000


class TracedRequest(NamedTuple):
    """A request's access line, and what was written around it. `scope` selects that output among the logs of `line.workload`."""

    line: Entry
    scope: Filter
    output: list[Entry]
    notes: list[str]


class Lookup(NamedTuple):
    """The requests with one id, oldest first, and notes about the requests that may be missing."""

    requests: list[TracedRequest]
    notes: list[str]


def look_up_request(api: FleetClient, name: str, request_id: str, since_us: int = 0, until_us: int = NEVER_US) -> Lookup:
    """Find a request of a service, of an application ("APP."), or with the name "" of any whose logs the user may read.

    Raises InputError, and what `FleetClient.send` raises.
    """
    if not re.fullmatch(REQUEST_ID, request_id):
        raise InputError(f"{request_id[:80]!r} is not a request id: copy it from the error page, or from the header X-Request-Id")

    def select(entries: list[Entry]) -> list[Entry]:
        return [entry for entry in entries if entry.raw.endswith(f" id={request_id}")]

    wanted = Filter(since_us=since_us, until_us=until_us, texts=(f" id={request_id}",))
    lines: list[Entry] = []
    notes: dict[str, None] = {}  # an ordered set
    for owner in [name] if name else api.send(FLEET_REQUEST_OWNERS())["names"]:
        search = LogSearch(api, owner, wanted, select=select, of_requests=True)
        lines += search.last(REQUESTS_MAX + 1)
        notes |= dict.fromkeys(search.notes)
    lines.sort(key=lambda entry: entry.time_us)
    if lines:  # What the nodes lack matters only if the request was not found.
        notes.clear()
    if len(lines) > REQUESTS_MAX:
        notes[f"more requests have this id than the last {REQUESTS_MAX}, which are shown"] = None
    return Lookup([_traced(api, line) for line in lines[-REQUESTS_MAX:]], list(notes))


def _traced(api: FleetClient, line: Entry) -> TracedRequest:
    """Read the output of a request's replica, or of all that its owner runs if the replica is unknown."""
    fields = parse_access_line(line.raw)
    assert fields is not None  # The agent returns only lines that it has parsed.
    began_us = line.time_us - fields.took_ms * 1000
    scope = Filter(since_us=began_us - MARGIN_US, until_us=line.time_us + MARGIN_US, task=line.task)
    before = LogSearch(api, line.workload, replace(scope, until_us=line.time_us))
    after = LogSearch(api, line.workload, replace(scope, since_us=line.time_us))
    later = list(islice(after.entries(), LINES_AFTER_MAX + 1))
    output = before.last(LINES_BEFORE_MAX) + later[:LINES_AFTER_MAX]
    notes = []
    if not line.task:
        cause = "no replica answered this request" if fields.replica == "-" else "the cluster has forgotten this replica"
        notes.append(f"{cause}, so the output is that of all of {line.workload.removesuffix('.')}")
    if before.is_cut or len(later) > LINES_AFTER_MAX:
        notes.append(f"the output is cut to {LINES_BEFORE_MAX} lines before this request's end, and {LINES_AFTER_MAX} after it")
    if not output:
        notes.append(f"no output was found from {MARGIN_US // 1_000_000} s before this request until as long after it")
    return TracedRequest(line, scope, output, list(dict.fromkeys([*notes, *before.notes, *after.notes])))
