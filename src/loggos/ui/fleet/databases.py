"""The page of databases and volumes."""

from __future__ import annotations

import msgspec

from loggos.fleet.managed.views import PAGE, DatabaseList
from loggos.fleet.volumes.views import VolumeListing
from loggos.ui.area import View
from loggos.ui.clients import Clients, from_fleet
from loggos.ui.request import Request


def _read_databases(clients: Clients) -> DatabaseList:
    return msgspec.convert(clients.node_page(PAGE), DatabaseList)


def databases(request: Request) -> View:
    """Show each database with its instances, those in trouble first, and then all volumes."""
    listed = sorted(request.read("Databases", _read_databases).databases, key=lambda each: each.state in ("ready", "stopped"))
    volumes = request.read_optional("Volumes", from_fleet("volume.list", VolumeListing))
    variables = {"databases": request.paged(listed), "volumes": volumes and request.paged(volumes.volumes, "volumes")}
    return View("fleet/databases.html", "Databases and volumes", variables)
