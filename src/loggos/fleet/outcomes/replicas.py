"""What an agent sees of a ready replica on its node. Any agent asks for that with the request INSPECT."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from operator import attrgetter
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec import structs

from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.agent.probes import Probe, checks_of
from loggos.fleet.managed.names import PROXY
from loggos.fleet.proxy.origins import origin_at
from loggos.fleet.runner.interface import RunnerUnavailableError

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.runner.client import RunnerClient
    from loggos.fleet.state.table_rows import Task

INSPECT: Final = "replica.inspect"
INSPECT_S: Final = 10.0  # more than a front page may take
PATH_CHARS_MAX: Final = 200  # of a path's end, in a message


class Inspect(msgspec.Struct, frozen=True):
    """The request INSPECT, which names a replica. With `visits`, its front page is requested too, as for one of each service."""

    task: int
    visits: bool


class Inspection(msgspec.Struct, frozen=True):
    """How a replica's front page fails, and the data that it has written outside its volumes (runner/written_files.py)."""

    page_problem: str = ""
    page_host: str = ""  # that was sent
    databases: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    unknown: str = ""  # why its files could not be searched


class ReplicaInspector:
    """Answers INSPECT. `ready_for_s` returns the time since one of the node's tasks first became ready."""

    def __init__(self, agent: Agent, runner: RunnerClient, probe: Probe, ready_for_s: Callable[[int], float]) -> None:
        self._agent = agent
        self._runner = runner
        self._probe = probe
        self._ready_for_s = ready_for_s
        agent.answer(INSPECT, Inspect, self._inspect)

    async def _inspect(self, request: Inspect) -> Inspection:
        task = self._agent.machine.tasks.get(request.task)
        if task is None or task.node != self._agent.config.id or not task.is_published:
            raise AgentUnreachableError(f"task {request.task} is not ready there")
        deadline_s = asyncio.get_running_loop().time() + INSPECT_S
        seen = await self._visit(task) if request.visits else Inspection()  # first, since a first visit may create a database
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline_s):
                try:
                    written = await self._runner.written_files(task.id, self._ready_for_s(task.id))
                except RunnerUnavailableError as error:
                    return structs.replace(seen, unknown=str(error))
                return structs.replace(seen, databases=_as_text(written["databases"]), files=_as_text(written["files"]))
        return structs.replace(seen, unknown=f"the search took more than {INSPECT_S:g} s")

    async def _visit(self, task: Task) -> Inspection:
        """Request the front page as a browser would at the URL that `apply` prints, which may have the proxy's port."""
        machine = self._agent.machine
        check = checks_of(machine, task).front_page
        if check is None:
            return Inspection()
        proxies = [proxy for proxy in machine.open_tasks_of(PROXY) if proxy.is_published]
        host = check.host
        if proxies and host:
            proxy = min(proxies, key=attrgetter("node"))
            host = origin_at(machine.spec_of(proxy), proxy.port, host).authority
        return Inspection(await self._probe.problem(task.port, replace(check, host=host, rejects_bad_request=True)), host)


def _as_text(paths: list[str]) -> tuple[str, ...]:
    """Return paths that fit into a message. A task chooses them, so they may be long, or not valid in UTF-8."""
    return tuple(path[-PATH_CHARS_MAX:].encode(errors="replace").decode() for path in paths)
