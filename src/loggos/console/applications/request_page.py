"""The page that leads from a request's id to its line in the access log, and to its replica's output."""

from __future__ import annotations

import shlex
from datetime import UTC, datetime

from loggos.console.area import View
from loggos.console.request import Request, link
from loggos.deployment.workloads.request_lookup import TracedRequest, look_up_request


def show_request(request: Request) -> View:
    """Show the requests with the parameter `id`. The parameter `owner` limits the search to a service, or to "APP."."""
    request_id = request.text("id", "").strip()
    owner = request.text("owner", "")
    lookup = None
    if request_id:
        with request.clients.fleet() as fleet:
            lookup = look_up_request(fleet, owner, request_id)
    traces = [(each, _logs_url(each)) for each in lookup.requests] if lookup else []
    command = shlex.join(["loggos", "fleet", "logs", f"--request-id={request_id}"])
    return View("applications/request.html", "Request", {"lookup": lookup, "traces": traces, "command": command}, refresh_s=0)


def _logs_url(traced: TracedRequest) -> str:
    """Return the URL of the search that has found a request's output, where the user can widen it."""
    name = traced.line.workload
    scope = traced.scope
    since, until = (datetime.fromtimestamp(time_us // 1_000_000, UTC) for time_us in (scope.since_us, scope.until_us + 999_999))
    path = "/applications/logs" if name.endswith(".") else "/services/logs"
    times = {"since": since.isoformat(" "), "until": until.isoformat(" ")}
    return link(path, name=name.removesuffix("."), task=scope.task or None, **times)
