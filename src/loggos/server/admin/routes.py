"""The routes of a node's admin port."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

from loggos.base.system_packages import SETTING_KIND, missing_packages
from loggos.node.http_server import HttpRequest, HttpResponse, Page
from loggos.server.admin import zookeeper_commands
from loggos.server.admin.directory import describe_nodes
from loggos.server.admin.overview import render_overview
from loggos.server.runtime.running_node import RunningNode

TEXT: Final = "text/plain; charset=utf-8"
WHY: Final = "/why/"
OPENMETRICS: Final = "application/openmetrics-text"


def admin_pages(node: RunningNode) -> dict[str, Page]:
    """Return the request handlers of a node's admin port, by URL path."""

    def metrics(request: HttpRequest) -> HttpResponse:
        """Return OpenMetrics, or Prometheus's older text format if the client accepts only that."""
        from prometheus_client import ProcessCollector  # imported late, to keep the node's start fast

        process = ProcessCollector(registry=None)  # memory, CPU time and descriptors; empty without /proc
        render = node.member.metrics.render
        if "text/plain" in request.accept and OPENMETRICS not in request.accept:
            return HttpResponse("text/plain; version=0.0.4; charset=utf-8", render(process, as_text=True))
        return HttpResponse(f"{OPENMETRICS}; version=1.0.0; charset=utf-8", render(process))

    def overview(_: HttpRequest) -> HttpResponse:
        html = render_overview(node.status(), node.is_serving, node.config.ui_url)
        return HttpResponse("text/html; charset=utf-8", html.encode())

    def health(_: HttpRequest) -> HttpResponse:
        """Answer the readiness probe. The status code carries the result, because load balancers ignore the body."""
        if node.is_serving:
            return HttpResponse(TEXT, b"serving\n")
        return HttpResponse(TEXT, b"not serving\n", 503)

    def child_health(kind: str, _: HttpRequest) -> HttpResponse:
        return service_health(node.status(), node.is_serving, kind)

    def live(_: HttpRequest) -> HttpResponse:
        """Answer the liveness probe. It succeeds without a leader too, because a restart would only delay the election."""
        return HttpResponse(TEXT, b"alive\n")

    def why(request: HttpRequest) -> HttpResponse:
        """Explain the state of a consumer group or partition: /why/group/NAME or /why/topic/NAME/PARTITION."""
        words = [unquote(word) for word in request.path.removeprefix(WHY).split("/")]
        lines = [line for service in node.services for line in service.explain(words)]
        return HttpResponse("application/json", json.dumps({"why": lines}).encode(), 200 if lines else 404)

    commands = partial(zookeeper_commands.command, node)
    return {
        "/": overview,
        "/metrics": metrics,
        "/status": _json(node.status),
        "/directory": _json(partial(describe_nodes, node)),
        "/clock": _json(lambda: {"wall_ms": node.env.clock.wall_ms()}),
        "/packages": _json(partial(_describe_packages, node)),
        "/digest": _json(node.scrub),
        "/health": health,
        **{f"/health/{name}": partial(child_health, process) for name, process in node.served.items()},
        "/live": live,
        WHY: why,
        zookeeper_commands.COMMANDS_PATH: commands,
        zookeeper_commands.COMMANDS_PATH.rstrip("/"): lambda _: zookeeper_commands.listing(),
    }


def _describe_packages(node: RunningNode) -> dict[str, Any]:
    """Return the Debian packages that the cluster remembers, and those that this machine lacks, for `loggos doctor`."""
    remembered = [row.name for row in node.settings.machine.of(SETTING_KIND)]
    return {"remembered": remembered, "missing": missing_packages(remembered) if remembered else []}


def _json(read: Callable[[], Mapping[str, object]]) -> Page:
    return lambda _: HttpResponse("application/json", json.dumps(read()).encode())


def service_health(status: Mapping[str, Any], has_leader: bool, kind: str = "data") -> HttpResponse:
    """Return HTTP 200 if a node's child process of this kind serves, and otherwise 503 with the reason.

    `status` is the node's `/status` document. A process that keeps crashing is not ready, even in the moments in which it
    listens.
    """
    fleet = status.get("fleet", {}) if kind == "agent" else {}
    if kind in status.get("crash_loops", ()):
        process = status["processes"][kind]
        # The cause is the text of any exception, which may quote a path or a record, and the probe needs no user.
        cause = "see node.log" if status.get("security") == "enforced" else process["why"]
        reason = f"the {kind} process is in a crash loop ({process['starts']} starts): {cause}"
    elif not has_leader:
        reason = "the node has no leader"
    elif not status.get(f"{kind}_process_serves"):
        reason = f"the {kind} process is starting, or does not respond"
    elif fleet.get("unavailable"):
        reason = f"the node is {fleet['unavailable']}"
    elif fleet.get("waits_for"):
        reason = f"the node waits for {fleet['waits_for']}"
    else:
        return HttpResponse(TEXT, b"serving\n")
    return HttpResponse(TEXT, f"not serving: {reason}\n".encode(), 503)
