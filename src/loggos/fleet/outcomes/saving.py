"""Serves `fleet.written` and `fleet.read_written`, with which `loggos fleet save` downloads a replica's data outside volumes.

It also serves `fleet.search_node`, which finds such data before a node is emptied.

The agent that gets a call passes it to the agent of the replica's node, which asks its runner. Paths are bytes, since a task
may choose names that are not valid in UTF-8.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from loggos.fleet.agent.calls import Routes, allows
from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.api.data_guard import describe_loss, searchable_replicas
from loggos.fleet.api.endpoints.written import (
    FLEET_READ_WRITTEN,
    FLEET_SEARCH_NODE,
    FLEET_WRITTEN,
    Chunk,
    ListWritten,
    NodeLoss,
    ReadWritten,
    SearchNode,
    WrittenPage,
)
from loggos.fleet.runner.interface import RunnerUnavailableError
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.outcomes.first_readiness import FirstReadiness
    from loggos.fleet.runner.client import RunnerClient
    from loggos.fleet.state.table_rows import Task

LIST: Final = "replica.list-written"
READ: Final = "replica.read-written"
ASK_S: Final = 25.0  # within the timeout of a client's call
PAGE_BYTES: Final = 128 << 10  # of paths or of content, which is half of what a message between agents may have
FILES_MAX: Final = 50_000  # whose paths fit into one reply of the runner


class SavingApi:
    """Lists and reads the files. Like a shell in the workload, that needs the right `exec`."""

    def __init__(self, agent: Agent, runner: RunnerClient, readiness: FirstReadiness) -> None:
        self._agent = agent
        self._runner = runner
        self._readiness = readiness
        self.routes: Routes = route_table(
            serve(FLEET_WRITTEN, self._list), serve(FLEET_READ_WRITTEN, self._read), serve(FLEET_SEARCH_NODE, self._search_node)
        )
        agent.answer(LIST, ListWritten, self._list_here)
        agent.answer(READ, ReadWritten, self._read_here)

    def _replica(self, name: str, task_id: int) -> Task:
        task = next((each for each in searchable_replicas(self._agent.machine, name) if each.id == task_id), None)
        if task is None:
            raise ApiError(f"task {task_id} is not a running replica of {name[:80]} on a node that responds", 409)
        return task

    async def _search_node(self, call: Call, arguments: SearchNode) -> NodeLoss:
        names = [row.name for row in self._agent.machine.workloads if allows(call.principal, FleetRight.VIEW, row.name)]
        return NodeLoss(await describe_loss(self._agent, call, names, may_discard=False, node=arguments.node))

    async def _list(self, call: Call, arguments: ListWritten) -> WrittenPage:
        task = self._replica(arguments.name, arguments.task)
        if not arguments.after:
            self._agent.access.record_administration(call.principal, "fleet save", call.client, workload=task.workload)
        return await self._agent.ask(task.node, LIST, arguments, WrittenPage, ASK_S)

    async def _read(self, call: Call, arguments: ReadWritten) -> Chunk:
        task = self._replica(arguments.name, arguments.task)
        return await self._agent.ask(task.node, READ, arguments, Chunk, ASK_S)

    async def _list_here(self, request: ListWritten) -> WrittenPage:
        task = self._agent.machine.tasks.get(request.task)
        ready_for_s = self._readiness.since_s(task) if task else None
        if task is None or ready_for_s is None:
            return WrittenPage()
        try:
            written = await self._runner.written_files(
                task.id, ready_for_s, self._agent.machine.spec_of(task).disposable, FILES_MAX
            )
        except RunnerUnavailableError as error:
            raise AgentUnreachableError(str(error)) from None
        if max(map(len, written.values())) >= FILES_MAX:
            raise AgentUnreachableError(f"it has written {FILES_MAX:,} files or more: copy them on its node")
        databases = set(map(os.fsencode, written["databases"]))
        paths: list[bytes] = []
        size_bytes = 0
        for path in sorted({*databases, *map(os.fsencode, written["files"])}):
            if path > request.after and size_bytes < PAGE_BYTES // 2:  # A database's path is sent twice.
                paths.append(path)
                size_bytes += len(path) + 5
        return WrittenPage(tuple(paths), tuple(path for path in paths if path in databases))

    async def _read_here(self, request: ReadWritten) -> Chunk:
        try:
            data = await self._runner.read_written(request.task, os.fsdecode(request.path), request.offset, PAGE_BYTES)
        except RunnerUnavailableError as error:
            raise AgentUnreachableError(str(error)) from None
        return Chunk(data or b"", exists=data is not None, is_last=len(data or b"") < PAGE_BYTES)
