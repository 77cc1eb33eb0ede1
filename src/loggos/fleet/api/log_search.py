"""The routes that search and erase logs. A search asks the nodes directly, so it needs neither a quorum nor streams."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import asdict, replace

from loggos.base.errors import LoggosError
from loggos.base.timeouts import with_timeout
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

ATTEMPTS: Final = 3  # to reach a node that the cluster counts as live, and that may only be busy
RECENT_MS: Final = 60_000  # after its end, until which a client that follows may learn of a task without stamps
ARCHIVE_NODES_S: Final = 3.0  # in case the archive does not keep to its own, shorter limit


class LogSearchApi:
    """The routes. `archive` has what the nodes lack, if the cluster serves streams."""

    def __init__(self, agent: Agent, logs: NodeLogs) -> None:
        self._agent = agent
        self._logs = logs
        self.archive: LogArchive | None = None
        self.routes: Routes = route_table(
            serve(FLEET_SEARCH_LOGS, self._search),
            serve(FLEET_ERASE_LOGS, self._erase),
        )

    async def _erase(self, call: Call, arguments: EraseLogs) -> ErasedLogs:
        """Return the nodes that still have the output. An application that was removed may have left some."""
        application = scope_of(arguments.name)
        if not application or arguments.name != prefix_of(application):
            raise ApiError(f"{arguments.name[:80]!r} is not the prefix of an application: write it as in 'shop.'")
        self._require_on_all(call, FleetRight.SUBMIT, application)
        self._agent.access.record_administration(call.principal, "fleet erase logs", call.client, application=application)
        return {"failed": await self._logs.erase(application)}

    def _require_on_all(self, call: Call, right: FleetRight, application: str) -> None:
        """A grant on the prefix does not override one that denies a name under it, even that of a removed workload."""
        denied = [each.name for each in call.principal.grants if each.is_deny and scope_of(each.name) == application]
        for name in (*self._agent.machine.workloads_by_scope.of(application), *denied):
            require(self._agent.access, call, right, name)

    def _query(self, call: Call, arguments: SearchLogs) -> Query:
        machine = self._agent.machine
        name = arguments.name
        if any(read.after and read.after[2] not in STREAM_NAMES for read in arguments.reads):
            raise ApiError("invalid arguments for fleet.search_logs: a key names no stream")
        if scope_of(name) in machine.applications:
            query = query_of(machine, scope_of(name))
        elif name.endswith("."):
            visible = [each.name for each in machine.applications if allows(call.principal, FleetRight.VIEW, f"{each.name}.")]
            raise ApiError(f"there is no application {name[:-1][:80]!r}: {name_hint(name[:-1], visible)}", 404)
        else:
            find_rows(machine, call, name)
            query = Query()
        workload = "" if name == f"{query.application}." else name
        if not workload:
            self._require_on_all(call, FleetRight.LOGS, query.application)
        paging = {
            "is_backward": arguments.is_backward and arguments.mode in ("search", "begin"),
            "entries_max": arguments.entries_max,
        }
        return replace(query, **asdict(arguments.filter), **paging, workload=workload)

    async def _search(self, call: Call, arguments: SearchLogs) -> Pages:
        machine = self._agent.machine
        query = self._query(call, arguments)
        result = self._facts(call, query)
        reads = list(arguments.reads)
        is_first = arguments.adds_nodes and arguments.mode in ("search", "begin")
        archived = await self._archived_nodes(query) if is_first else set()
        if arguments.adds_nodes:
            nodes = {task.node for task in known_tasks(machine, query) if is_first or task.node in machine.nodes}
            nodes |= {*archived, *(machine.nodes.keys() if query.application else ())}
            reads += [Read(node) for node in sorted(nodes - {read.node for read in reads})]
        pages = await asyncio.gather(*[self._page(call, query, arguments.mode, read) for read in reads])
        return replace(result, pages=tuple(zip(reads, pages, strict=True)), archived=tuple(sorted(archived)))

    def _facts(self, call: Call, query: Query) -> Pages:
        """Return what the tables say. They are read before the pages, so a task that has ended in them writes no more."""
        machine = self._agent.machine
        application = machine.applications.get(query.application)
        workload = machine.workloads.get(query.workload)
        tasks = known_tasks(machine, replace(query, since_us=0))
        if query.task:
            may_start = (task := machine.tasks.get(query.task)) is not None and task.state is TaskState.PENDING
        elif workload is not None:
            rows = find_rows(machine, call, workload.name)
            is_lasting = rows.is_service or rows.spec.cron or not rows.runs
            may_start = not workload.is_stopped and bool(is_lasting or machine.active_runs_of(workload.name))
        else:
            may_start = not query.workload and application is not None and not application.is_stopped
        is_finished = not may_start and not any(task.holds_room for task in tasks)
        result = Pages((), self._agent.env.clock.wall_ms() * 1000, call.is_current, is_finished)
        if application is None:
            return replace(result, created_us=min((task.created_wall_ms for task in tasks), default=0) * 1000)
        releases = machine.releases_of(application.name)
        created_ms = application.created_wall_ms or min((each.wall_ms for each in releases), default=0)
        is_known = not query.workload or bool(workload) or any(query.workload in dict(each.members) for each in releases)
        keep_ms = retention_of(machine, application.name).keep_ms
        restored_us = application.restored_wall_ms * 1000
        return replace(result, is_known=is_known, keep_ms=keep_ms, created_us=created_ms * 1000, restored_us=restored_us)

    async def _archived_nodes(self, query: Query) -> set[int]:
        if self.archive is not None and query.application:
            with suppress(LoggosError, OSError):  # A gap then says that the topic has not filled it.
                return set(await with_timeout(self.archive.nodes(query), ARCHIVE_NODES_S))
        return set()

    async def _page(self, call: Call, query: Query, mode: Mode, read: Read) -> Page:
        since_us, until_us = max(query.since_us, read.since_us), min(query.until_us, read.until_us)
        query = replace(query, since_us=since_us, until_us=until_us, after=read.after)
        if read.is_archived:
            try:
                return (
                    await self.archive.read(query, read.node) if self.archive and query.application else Page(failure="no topic")
                )
            except (LoggosError, OSError) as error:
                return Page(failure=str(error) or type(error).__name__)
        machine = self._agent.machine
        if read.node not in machine.nodes:
            return Page(failure="was removed")
        if call.is_current and not self._is_live(read.node):
            return Page(failure=SILENT)
        if mode in ("follow", "ship") and read.position is None:  # The node is new to the client, which asks again.
            return Page(position=Position(), has_more=True)
        for _ in range(ATTEMPTS if call.is_current else 1):
            page = await self._logs.ask(read.node, ReadPage(query, mode, read.position))
            if page.failure != SILENT or not self._is_live(read.node):
                break
        if mode == "follow":  # The output of earlier tasks was either read, or outside the range.
            recent = known_tasks(machine, replace(query, since_us=(self._agent.env.clock.wall_ms() - RECENT_MS) * 1000))
            page = replace(page, unstamped={task.id: task.workload for task in recent if task.id in page.unstamped})
        lost = [number for number in page.absent if (task := machine.tasks.get(number)) and task.started_wall_ms]
        if lost and not query.application:
            return replace(page, note=f"node {read.node} had no room for the output of some tasks, so it is missing")
        return page

    def _is_live(self, node: int) -> bool:
        return (row := self._agent.machine.nodes.get(node)) is not None and row.is_live
