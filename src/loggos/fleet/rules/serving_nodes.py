"""Decides which nodes visitors should be sent to. DNS records and a floating address both follow this."""

from __future__ import annotations

from loggos.fleet.managed.names import PROXY
from loggos.fleet.state.tables import FleetTables


def serving_nodes(tables: FleetTables) -> set[int]:
    """Return the nodes whose proxy is ready according to a live agent, and is not about to stop."""
    ready = {task.node for task in tables.open_tasks_of(PROXY) if task.is_published and tables.is_visible(task)}
    return ready - leaving_nodes(tables)


def leaving_nodes(tables: FleetTables) -> set[int]:
    """Return the nodes whose proxy stops by plan: for a shutdown, maintenance, a drain or an update."""
    closing = {node.node for node in tables.nodes if node.is_vacating or node.is_draining}
    stopping = {task.node for task in tables.open_tasks_of(PROXY) if not task.is_active and not task.is_hung}
    return closing | stopping
