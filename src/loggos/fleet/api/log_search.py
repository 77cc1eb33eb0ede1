"""Serves the API calls that search and erase logs. A search asks the nodes directly, so it needs neither a quorum nor Kafka.

Each node keeps the output of its own tasks. A call names *reads*, each of which says where to continue on one node, and gets one
*page* of entries for each. The client merges the pages. An application's output may also be in the *archive*, a topic that has
what the nodes have lost. The modes "search" and "begin" read a range of time, and "follow" continues from a position.

This runs in the agent. `machine` is its copy of the replicated tables, and `call.is_current` is false if that copy may be stale,
as without a quorum. An application is named by its prefix, "APP.".
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import asdict, replace

from loggos.base.errors import LoggosError
from loggos.fleet.agent.calls import Routes, allows, require
from loggos.fleet.api.endpoints.log_search import FLEET_ERASE_LOGS, FLEET_SEARCH_LOGS, ErasedLogs, EraseLogs, SearchLogs
from loggos.fleet.api.workload_rows import find_rows, name_hint
from loggos.fleet.logs.entries import LogArchive, Mode, Page, Position, Query
from loggos.fleet.logs.messages import Pages, Read
from loggos.fleet.logs.node_logs import SILENT, NodeLogs, ReadPage
from loggos.fleet.logs.policy import known_tasks, query_of, retention_of
from loggos.fleet.runner.log_text import STREAM_NAMES
from loggos.fleet.state.applications import prefix_of, scope_of
from loggos.fleet.state.table_rows import TaskState
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.state.tables import FleetTables

# How often a node is asked that does not respond although the cluster counts it as live. It may only be busy.
ATTEMPTS: Final = 3
# Older releases stored output without times ("unstamped"), which the client reads by another call. A client that follows learns
# of such a task until this long after the task's end.
RECENT_MS: Final = 60_000
# The timeout for the archive's list of nodes. It is a backstop, since the archive has a shorter timeout of its own.
ARCHIVE_NODES_S: Final = 3.0
_BY_TIME: Final = ("search", "begin")  # the modes that read a range of time; the others continue from a position


def names_under(tables: FleetTables, call: Call, application: str) -> list[str]:
    """Return the names on which the caller needs a right, besides the prefix, to have it on a whole application.

    A grant on the application's prefix does not override one that denies a name under it.
    """
    denied = [each.name for each in call.principal.grants if each.is_deny and scope_of(each.name) == application]
    return [*tables.workloads_by_scope.of(application), *denied]


class LogSearchApi:
    """Serves `fleet.search_logs` and `fleet.erase_logs`. `archive` has what the nodes lack, if the cluster serves streams."""

    def __init__(self, agent: Agent, logs: NodeLogs) -> None:
        self._agent = agent
        self._logs = logs
        self.archive: LogArchive | None = None
        self.routes: Routes = route_table(
            serve(FLEET_SEARCH_LOGS, self._search),
            serve(FLEET_ERASE_LOGS, self._erase),
        )

    async def _erase(self, call: Call, arguments: EraseLogs) -> ErasedLogs:
        """Delete an application's output on all nodes. The application need not exist, since a removed one may have left some."""
        application = scope_of(arguments.name)
        if not application or arguments.name != prefix_of(application):
            raise ApiError(f"{arguments.name[:80]!r} is not the prefix of an application: write it as in 'shop.'")
        self._require_on_all(call, FleetRight.SUBMIT, application)
        self._agent.access.record_administration(call.principal, "fleet erase logs", call.client, application=application)
        return {"failed": await self._logs.erase(application)}

    def _require_on_all(self, call: Call, right: FleetRight, application: str) -> None:
        """Raise ApiError if the caller lacks the right on any of an application's workloads, even a removed one."""
        for name in names_under(self._agent.machine, call, application):
            require(self._agent.access, call, right, name)

    def checked_query(self, call: Call, arguments: SearchLogs) -> Query:
        """Return the query that all nodes get. Raises ApiError for an unknown name, or if the caller lacks a right."""
        machine = self._agent.machine
        name = arguments.name
        keys = [read.after for read in arguments.reads if read.after]
        if any(stream not in STREAM_NAMES for _, _, stream, _ in keys):
            raise ApiError(f"invalid arguments for {FLEET_SEARCH_LOGS.name}: a key names no stream")
        if scope_of(name) in machine.applications:
            query = query_of(machine, scope_of(name))
        elif name.endswith("."):
            visible = [each.name for each in machine.applications if allows(call.principal, FleetRight.VIEW, f"{each.name}.")]
            unknown = name.removesuffix(".")
            raise ApiError(f"there is no application {unknown[:80]!r}: {name_hint(unknown, visible)}", 404)
        else:
            find_rows(machine, call, name)  # raises if there is no such workload
            query = Query()
        workload = "" if name == f"{query.application}." else name
        if not workload:
            self._require_on_all(call, FleetRight.LOGS, query.application)
        query = replace(query, **asdict(arguments.filter))
        is_backward = arguments.is_backward and arguments.mode in _BY_TIME
        return replace(query, is_backward=is_backward, entries_max=arguments.entries_max, workload=workload)

    async def _search(self, call: Call, arguments: SearchLogs) -> Pages:
        return await self.read_pages(call, self.checked_query(call, arguments), arguments)

    async def read_pages(self, call: Call, query: Query, arguments: SearchLogs) -> Pages:
        """Return a page for each read, and with `adds_nodes` the first page of each further node that may have output.

        This checks no rights: `query` decides what is read, and the name and the filter in `arguments` are ignored.
        """
        machine = self._agent.machine
        result = self.result_without_pages(call, query)
        reads = list(arguments.reads)
        is_first_call = arguments.adds_nodes and arguments.mode in _BY_TIME
        archived = await self._archived_nodes(query) if is_first_call else set()
        if arguments.adds_nodes:
            # A node that was removed is added only once, so that the client learns that its output is missing.
            nodes = {task.node for task in known_tasks(machine, query) if is_first_call or task.node in machine.nodes}
            nodes |= archived
            # An application's output outlasts the rows of its tasks, so any node may have some.
            if query.application:
                nodes.update(machine.nodes.keys())
            # A task never moves, so the state of the other nodes is no gap in its output.
            task = machine.tasks.get(query.task)
            if task is not None and task.node:
                nodes &= {task.node}
            reads += [Read(node) for node in sorted(nodes - {read.node for read in reads})]
        pages = await asyncio.gather(*[self._page(call, query, arguments.mode, read) for read in reads])
        return replace(result, pages=tuple(zip(reads, pages, strict=True)), archived=tuple(sorted(archived)))

    def result_without_pages(self, call: Call, query: Query) -> Pages:
        """Return the reply's fields that come from the tables, such as `is_finished`, which tells a follower to stop.

        The tables are read before the pages. So if they show that all tasks have ended, the pages miss no output.
        """
        machine = self._agent.machine
        tasks = known_tasks(machine, replace(query, since_us=0))
        # A task `holds_room` from its placement on a node until it has ended.
        is_finished = not self._may_start_task(call, query) and not any(task.holds_room for task in tasks)
        result = Pages((), now_us=self._agent.env.clock.wall_ms() * 1000, is_current=call.is_current, is_finished=is_finished)
        application = machine.applications.get(query.application)
        if application is None:
            return replace(result, created_us=min((task.created_wall_ms for task in tasks), default=0) * 1000)
        releases = machine.releases_of(application.name)
        created_ms = application.created_wall_ms or min((release.wall_ms for release in releases), default=0)
        is_known = (
            not query.workload
            or query.workload in machine.workloads
            or any(query.workload in dict(release.members) for release in releases)
        )
        keep_ms = retention_of(machine, application.name).keep_ms
        restored_us = application.restored_wall_ms * 1000
        return replace(result, is_known=is_known, keep_ms=keep_ms, created_us=created_ms * 1000, restored_us=restored_us)

    def _may_start_task(self, call: Call, query: Query) -> bool:
        """Return whether a task that the query selects may still start."""
        machine = self._agent.machine
        if query.task:
            task = machine.tasks.get(query.task)
            return task is not None and task.state is TaskState.PENDING
        workload = machine.workloads.get(query.workload)
        if workload is not None:
            rows = find_rows(machine, call, workload.name)
            # A service or a schedule keeps starting tasks, and a batch task without a run has yet to start its first.
            is_lasting = rows.is_service or rows.spec.cron or not rows.runs
            return not workload.is_stopped and bool(is_lasting or machine.active_runs_of(workload.name))
        application = machine.applications.get(query.application)
        return not query.workload and application is not None and not application.is_stopped

    async def _archived_nodes(self, query: Query) -> set[int]:
        """Return the nodes of which the archive has entries, or none if the archive fails."""
        if self.archive is not None and query.application:
            with suppress(LoggosError, OSError):  # The client then reports what the nodes lack as a gap.
                return set(await asyncio.wait_for(self.archive.nodes(query), ARCHIVE_NODES_S))
        return set()

    async def _page(self, call: Call, query: Query, mode: Mode, read: Read) -> Page:
        """Return the next page of one read. A page that cannot be read has a `failure`."""
        since_us = max(query.since_us, read.since_us)
        until_us = min(query.until_us, read.until_us)
        query = replace(query, since_us=since_us, until_us=until_us, after=read.after)
        if read.is_archived:
            return await self._page_of_archive(query, read.node)
        return await self._page_of_node(call, query, mode, read)

    async def _page_of_archive(self, query: Query, node: int) -> Page:
        if not self.archive or not query.application:
            return Page(failure="no topic")
        try:
            return await self.archive.read(query, node)
        except (LoggosError, OSError) as error:
            return Page(failure=str(error) or type(error).__name__)

    async def _page_of_node(self, call: Call, query: Query, mode: Mode, read: Read) -> Page:
        """Ask one node for its next page. If the node is gone or does not respond, return a page with a `failure`."""
        machine = self._agent.machine
        if read.node not in machine.nodes:
            return Page(failure="was removed")
        if call.is_current and not self._is_live(read.node):
            return Page(failure=SILENT)
        # The client follows, but has no position on this node yet. It gets the start position, and asks again at once.
        if mode not in _BY_TIME and read.position is None:
            return Page(position=Position(), has_more=True)
        for _ in range(ATTEMPTS if call.is_current else 1):
            page = await self._logs.ask(read.node, ReadPage(query, mode, read.position))
            if page.failure != SILENT or not self._is_live(read.node):
                break
        # Only recent tasks are listed as unstamped. The output of earlier ones has been read, or is outside the range.
        if mode == "follow":
            recent = known_tasks(machine, replace(query, since_us=(self._agent.env.clock.wall_ms() - RECENT_MS) * 1000))
            page = replace(page, unstamped={task.id: task.workload for task in recent if task.id in page.unstamped})
        tasks_without_output = (machine.tasks.get(number) for number in page.absent)
        if not query.application and any(task and task.started_wall_ms for task in tasks_without_output):
            return replace(page, note=f"node {read.node} had no room for the output of some tasks, so it is missing")
        return page

    def _is_live(self, node: int) -> bool:
        row = self._agent.machine.nodes.get(node)
        return row is not None and row.is_live
