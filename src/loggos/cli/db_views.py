"""Reads the status of databases for the commands of `loggos db`."""

from __future__ import annotations

import msgspec

from loggos.cli.cluster_choice import managed_target
from loggos.cli.connection import admin_addresses
from loggos.cli.exit_codes import Situation
from loggos.cli.fleet import text
from loggos.client.admin_api import AdminClient
from loggos.fleet.managed.views import PAGE, DatabaseList, DatabaseView


def status_client(cluster: str) -> AdminClient:
    """Return the client for the status pages of a cluster."""
    target = managed_target(cluster)
    return AdminClient(admin_addresses(target.hosts, target.profile), target.profile)


def list_databases(admin: AdminClient) -> DatabaseList:
    """Return the databases that the user may view, and warn if the list is not current."""
    listed = msgspec.convert(admin.read_page(PAGE), DatabaseList)
    text.warn_if_stale(listed.is_current)
    return listed


def find_database(admin: AdminClient, name: str) -> DatabaseView:
    """Return a database's status. Raises CommandError."""
    for view in list_databases(admin).databases:
        if view.name == name:
            return view
    raise Situation.NOT_FOUND.error(kind="database", name=text.one_line(name), command="loggos db ls")
