"""The page of databases and volumes, and that of one database."""

from __future__ import annotations

from typing import Final

import msgspec

from loggos.console.area import View
from loggos.console.clients import Clients, from_fleet
from loggos.console.failures import NotFoundError
from loggos.console.history import Plot, read_charts
from loggos.console.request import Request
from loggos.databases.api.endpoints import DB_STATEMENTS
from loggos.fleet.managed.views import PAGE, DatabaseList
from loggos.fleet.volumes.endpoints import VOLUME_LIST
from loggos.operations.problems.kinds import KINDS
from loggos.operations.problems.model import Severity

STATEMENTS_AGE_S: Final = 30.0  # each read is a connection to the primary
_CRITICAL: Final = frozenset(name for name, kind in KINDS.items() if kind.severity is Severity.CRITICAL)
_PLOTS: Final = (
    Plot("Backlog, in jobs", {"backlog": "{}"}, is_optional=True),
    Plot("Size", {"data_size": "data"}, is_optional=True),
    Plot("Connections", {"connections": "in use", "connections_max": "limit"}, ("connections_max",), is_optional=True),
    Plot("Pooled connections", {"pool_connections": "in use", "pool_size": "limit"}, ("pool_size",), is_optional=True),
    Plot("Waiting for the pool", {"pool_waiting": "transactions"}, is_optional=True, is_peak=True),
    Plot("Refusals at the limit", {"refused_connections": "refused"}, is_optional=True, is_peak=True),
    Plot("Waits for locks", {"lock_waiters": "sessions"}, is_optional=True, is_peak=True),
    Plot("Commits", {"commits": "commits"}, is_optional=True),
    Plot("Slowest statement", {"slowest_statement": "mean time"}, is_optional=True, is_peak=True),
    Plot("CPU", {"cpu": "all instances"}),
    Plot("Memory", {"memory": "all instances"}),
)


def read_databases(clients: Clients) -> DatabaseList:
    """Return the databases that the user may view."""
    return msgspec.convert(clients.node_page(PAGE), DatabaseList)


def databases(request: Request) -> View:
    """Show each database with its instances, those in trouble first, and then all volumes."""
    listed = sorted(request.read("Databases", read_databases).databases, key=lambda each: each.state in ("ready", "stopped"))
    volumes = request.read_optional("Volumes", from_fleet(VOLUME_LIST()))
    variables = {"databases": request.paged(listed), "volumes": volumes and request.paged(volumes.volumes, "volumes")}
    return View("fleet/databases.html", "Databases and volumes", {**variables, "critical": _CRITICAL})


def database(request: Request) -> View:
    """Show a database's health, its instances, its job queues, its slowest statements and its history."""
    name = request.text("name")
    view = next((each for each in request.read("Databases", read_databases).databases if each.name == name), None)
    if view is None:
        raise NotFoundError(f"there is no database {name[:80]!r}")
    queues = [f"{name}/{each.name}" for each in view.queues or ()]
    charts = read_charts(request, "service", [name, *queues], _PLOTS)
    read = from_fleet(DB_STATEMENTS(name=name))
    slowest = request.read_optional("Statements", read, age_s=STATEMENTS_AGE_S) if view.activity else None
    return View("fleet/database.html", name, {"database": view, "critical": _CRITICAL, "slowest": slowest, "charts": charts})
