"""Asks the agents of databases' primaries for the status that they have last read. It is some seconds old."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.managed.registry import is_database
from loggos.fleet.managed.views import DatabaseView

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

DATABASE_VIEWS: Final = "databases.views"  # the name of the request between agents
ASK_TIMEOUT_S: Final = 1.0  # the answer comes from memory, and a user may be waiting


async def database_views(context: Agent, names: Collection[str]) -> dict[str, DatabaseView]:
    """Return the status of those named workloads that are databases with a primary. Without one, this sends no message."""
    machine = context.machine
    rows = (row for name in names if (row := machine.workloads.get(name)))
    tasks = (task for row in rows if is_database(machine.spec_of(row)) for task in machine.open_tasks_of(row.name))
    by_node: dict[int, list[str]] = {}
    for task in tasks:
        if task.is_primary and machine.is_visible(task):
            by_node.setdefault(task.node, []).append(task.workload)
    replies = await asyncio.gather(*(_ask(context, node, databases) for node, databases in by_node.items()))
    return {view.name: view for views in replies for view in views}


async def _ask(context: Agent, node: int, names: list[str]) -> list[DatabaseView]:
    try:
        return await context.ask(node, DATABASE_VIEWS, names, list[DatabaseView], ASK_TIMEOUT_S)
    except AgentUnreachableError:  # which is reported as the node's problem, unless it runs an earlier release
        return []
