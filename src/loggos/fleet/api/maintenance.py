"""Finds out whether the proxies do what maintenance mode asks for. Each node's agent sends its own proxy a request.

A proxy outlives an upgrade, and one of an earlier release passes visitors on whatever its listing says.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.api.views import ApplicationView, MaintenanceView
from loggos.fleet.managed.names import PROXY
from loggos.fleet.objectives.probes import is_maintenance_page, proxy_of, response_head
from loggos.fleet.rules.route_owners import claims
from loggos.fleet.state.table_rows import Task
from loggos.protocols.routes import split_route
from loggos.protocols.service_watch import PROBE_FIELD

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

TRY_PROXY: Final = "maintenance.try"  # the request between agents
RESPONSE_S: Final = 2.0  # without maintenance mode, the application itself responds
CONFIRM_S: Final = 6.0  # for all proxies to take up a change
RETRY_S: Final = 0.2


class MaintenanceCheck:
    """Asks all agents whether their proxies serve the maintenance page, and answers that question for this node."""

    def __init__(self, context: Agent) -> None:
        self._context = context
        context.answer(TRY_PROXY, tuple[str, bool], self._try_own_proxies)

    async def with_evidence(self, applications: Sequence[ApplicationView]) -> tuple[ApplicationView, ...]:
        """Return the views with what the proxies do. This sends no message unless one of them is in maintenance."""

        async def checked(view: ApplicationView) -> ApplicationView:
            return replace(view, maintenance=await self._check(view.name, view.maintenance)) if view.maintenance else view

        return tuple(await asyncio.gather(*map(checked, applications)))

    async def confirm(self, application: str, view: MaintenanceView) -> MaintenanceView:
        """Wait up to CONFIRM_S until all proxies do what `view` says, and return it with the evidence."""
        clock = self._context.env.clock
        deadline_s = clock.monotonic() + CONFIRM_S
        checked = await self._check(application, view)
        while checked.unconfirmed and clock.monotonic() < deadline_s:
            await asyncio.sleep(RETRY_S)
            checked = await self._check(application, view)
        return checked

    def _proxies(self) -> list[Task]:
        return [task for task in self._context.machine.open_tasks_of(PROXY) if task.pid and task.port and not task.is_orphaned]

    async def _check(self, application: str, view: MaintenanceView) -> MaintenanceView:
        async def ask(node: int) -> str:
            try:
                return await self._context.ask(node, TRY_PROXY, (application, view.is_on), str, RESPONSE_S + 1)
            except AgentUnreachableError:
                return "cannot be tried, because its agent does not respond: see `loggos status`"

        nodes = sorted({task.node for task in self._proxies()})
        problems = dict(zip(nodes, await asyncio.gather(*map(ask, nodes)), strict=True))
        unconfirmed = tuple(f"The proxy of node {node} {problem}." for node, problem in problems.items() if problem)
        return replace(view, confirmed=tuple(node for node in nodes if not problems[node]), unconfirmed=unconfirmed)

    async def _try_own_proxies(self, request: tuple[str, bool]) -> str:
        """Return how a proxy of this node fails to do what is wanted, as the end of a sentence about it, or ""."""
        application, is_on = request
        machine = self._context.machine
        routes = (split_route(route) for spec, _ in claims(machine) if spec.application == application for route in spec.routes)
        route = next((each for each in routes if not each.port), None)
        if route is None:
            return "has no HTTP route of the application" if is_on else ""
        own_proxies = [task for task in self._proxies() if task.node == self._context.config.id]
        host = route.host.replace("*", PROBE_FIELD)  # any label will do for a wildcard
        path = route.path or "/"
        try:
            async with asyncio.timeout(RESPONSE_S):
                heads = []
                for task in own_proxies:
                    head, _ = await response_head(*proxy_of(machine, task.node, task), host, path)
                    heads.append(head)
        except (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            heads = []
        if not heads:
            return f"gave no response for {route} within {RESPONSE_S:g} s: see `loggos fleet why proxy`"
        if all(is_maintenance_page(head) == is_on for head in heads):
            return ""
        if is_on:
            return "still passes visitors on. If it has run since before an upgrade, run `loggos fleet restart proxy`"
        return "still serves the maintenance page: see `loggos fleet why proxy`"
