"""An agent's access to the stamped output on its node, and to that on the others through their agents.

Output is *stamped* if the time of each line was recorded, so that it can be searched and merged. The node's runner stores it. The
agent says which application it belongs to and for how long to keep it.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.fleet.agent.messages import AgentRefusedError, AgentUnreachableError
from loggos.fleet.logs.entries import Mode, Page, Position, Query
from loggos.fleet.logs.policy import known_tasks, query_of, retention_of, source_of
from loggos.fleet.runner.interface import Launch, RunnerUnavailableError
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.applications import Application
from loggos.fleet.state.table_rows import Task
from loggos.protocols.api.released_errors import is_unknown_call

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.runner.client import RunnerClient

SILENT: Final = "does not respond"  # the `failure` of a page whose node cannot be reached
READS_MAX: Final = 4  # at a time, each of which is a process
READ_TIMEOUT_S: Final = 5.0  # a runner cuts a scan short after a second
ERASE_TIMEOUT_S: Final = 15.0
ERASE_PAUSE_S: Final = 0.05
WRITTEN_WAIT_S: Final = 3_600.0
RETRY_S: Final = 2.0  # while the runner is absent, or has yet to remove some output
OLDER_RUNNER_RETRY_S: Final = 600.0


class ReadPage(msgspec.Struct, frozen=True):
    """A request to another agent."""

    query: Query
    mode: Mode
    position: Position | None = None


class NodeLogs:
    """Labels the output of the node's tasks, tells the runner what to keep, and reads and erases it."""

    def __init__(self, agent: Agent, runner: RunnerClient) -> None:
        self._agent = agent
        self._runner = runner
        self._reading = asyncio.Semaphore(READS_MAX)
        agent.answer("log_page", ReadPage, self._read_own)
        agent.answer("erase_logs", str, self.erase_own)
        agent.env.spawner.spawn(self._keep_runner_informed(), "log retention")

    async def label(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Add the source of its output to a launch."""
        return replace(launch, logs=source_of(self._agent.machine, task, spec))

    async def written(self, after: int) -> tuple[int, list[str]]:
        """Wait until an application has written output since the version `after`.

        Returns the new version, and the applications that have written. Raises RunnerUnavailableError.
        """
        try:
            async with asyncio.timeout(WRITTEN_WAIT_S):
                version, applications = await self._runner.log_call("written", WRITTEN_WAIT_S, after=after)
        except TimeoutError:
            return after, []
        return version, applications

    async def read(self, application: str, position: Position) -> Page:
        """Return an application's final entries on this node from a position on. Raises RunnerUnavailableError."""
        if application not in self._agent.machine.applications:
            return Page(position=position)
        return await self._read_page(ReadPage(query_of(self._agent.machine, application), "ship", position), [])

    async def ask(self, node: int, request: ReadPage) -> Page:
        """Return a page of any node, or its failure. An older agent or runner has only unstamped output."""
        try:
            return await self._agent.ask(node, "log_page", request, Page, READ_TIMEOUT_S)
        except AgentRefusedError as error:
            if is_unknown_call(error):
                return Page(unstamped={task.id: task.workload for task in self._known(request.query, node)})
            return Page(failure=f"cannot read its logs ({error.reason})")
        except AgentUnreachableError:
            return Page(failure=SILENT)

    def _known(self, query: Query, node: int) -> list[Task]:
        return [task for task in known_tasks(self._agent.machine, query) if task.node == node and not task.is_orphaned]

    async def _read_own(self, request: ReadPage) -> Page:
        return await self._read_page(request, self._known(request.query, self._agent.config.id))

    async def _read_page(self, request: ReadPage, known: list[Task]) -> Page:
        workloads = {task.id: task.workload for task in known}
        async with self._reading:
            arguments = msgspec.to_builtins(request)
            result = await self._runner.log_call("read_page", node=self._agent.config.id, known=workloads, **arguments)
        return msgspec.convert(result, Page, str_keys=True)

    async def erase(self, application: str) -> list[int]:
        """Delete all that an application has written, on every node. Return the nodes on which that has failed."""

        async def has_failed(node: int) -> bool:
            try:
                return not await self._agent.ask(node, "erase_logs", application, bool, ERASE_TIMEOUT_S + READ_TIMEOUT_S)
            except AgentUnreachableError:
                return True

        nodes = [row.node for row in self._agent.machine.nodes]
        return [node for node, failed in zip(nodes, await asyncio.gather(*map(has_failed, nodes)), strict=True) if failed]

    async def erase_own(self, application: str) -> bool:
        """Delete what an application has written on this node, and return whether it is gone. Raises RunnerUnavailableError."""
        tasks = [task.id for task in self._known(Query(application=application), self._agent.config.id)]
        for attempt in range(int(ERASE_TIMEOUT_S / ERASE_PAUSE_S)):
            if await self._runner.log_call("erase_logs", application=application, tasks=tasks, is_repeated=attempt > 0):
                return True
            await asyncio.sleep(ERASE_PAUSE_S)
        return False

    async def _keep_runner_informed(self) -> None:
        """Send the runner each application's retention whenever one changes.

        The first message covers the applications that were removed while the node was down.
        """
        machine = self._agent.machine
        applications: list[Application] = []
        has_changed = asyncio.Event()

        def on_change() -> None:
            if applications != list(machine.applications):
                has_changed.set()

        self._agent.on_change.append(on_change)
        while not await self._agent.catch_up():
            await self._agent.changed(RETRY_S)
        applied = None  # the retentions that the runner has fully applied, or None if the call must be repeated
        while True:
            has_changed.clear()
            applications = list(machine.applications)
            wanted = {}
            for application in applications:
                retention = retention_of(machine, application.name)
                wanted[application.name] = (application.first_task, retention.keep_ms, retention.size_mib << 20)
            pause_s = RETRY_S
            try:
                if wanted != applied:
                    is_done = await self._runner.log_call("retain_logs", applications=wanted)
                    applied = wanted if is_done else None
            except RunnerUnavailableError as error:  # which the node's monitor reports
                applied = None
                pause_s = OLDER_RUNNER_RETRY_S if is_unknown_call(error) else RETRY_S
            if applied is None:
                await asyncio.sleep(pause_s)
            else:
                await has_changed.wait()
