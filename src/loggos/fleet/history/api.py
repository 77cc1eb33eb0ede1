"""The routes for the cluster's present and past use. Each asks all agents, and names the nodes whose share is missing."""

from __future__ import annotations

import asyncio
from math import ceil
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.fleet.agent.calls import Routes, allows
from loggos.fleet.history.endpoints import HISTORY_CURRENT, HISTORY_QUERY, CurrentUse, History, Query
from loggos.fleet.history.merge import MergedHistory, merge_backlogs, merge_samples, stored_metric
from loggos.fleet.history.recorder import READ, ask_all, latest_samples
from loggos.fleet.history.series import NAMED_ONLY, UNITS, Page, Scope, Selection, resolutions
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.error_codes import ErrorCode
from loggos.protocols.api.rights import FleetRight
from loggos.security.grants import Operation, Principal, ResourceType

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

POINTS_MAX: Final = 100_000  # of one node in one query: about 20 MiB while it is merged
READ_TIMEOUT_S: Final = 10.0  # for one page


class HistoryApi:
    """Serves `routes`. A user sees only the services, topics and groups that the user may describe."""

    def __init__(self, context: Agent) -> None:
        self._context = context
        self._querying = asyncio.Lock()  # one at a time, which bounds the agent's memory
        self.routes: Routes = route_table(
            serve(HISTORY_CURRENT, self._current),
            serve(HISTORY_QUERY, self.query),
        )

    def _now_s(self) -> int:
        return self._context.env.clock.wall_ms() // 1000

    async def _current(self, call: Call, _: Arguments) -> CurrentUse:
        samples, missing = await latest_samples(self._context)
        values: dict[Scope, dict[str, dict[str, float]]] = {scope: {} for scope in UNITS}
        for key, value in sorted(merge_samples(samples.values()).items()):
            if is_visible(call.principal, key.scope, key.name):
                values[key.scope].setdefault(key.name, {})[key.metric] = value
        near = [each for sample in samples.values() for each in sample.near_limits]
        near = [each for each in near if is_visible(call.principal, "service", each.workload)]
        backlogs = merge_backlogs(samples.values())
        backlogs = {redis: queues for redis, queues in backlogs.items() if is_visible(call.principal, "service", redis)}
        return CurrentUse(self._now_s(), self._context.section.sample_s, list(samples), missing, values, near, backlogs)

    async def query(self, call: Call, query: Query) -> History:
        """Return the series that the caller may see, summed over all nodes. Raises ApiError."""
        sample_s = self._context.section.sample_s
        selection = select(query, self._now_s(), sample_s)
        async with self._querying:
            pages, missing = await ask_all(self._context, lambda node: self._pages(node, selection))
            merged = MergedHistory(selection.step_s)
            for page in (page for of_node in pages.values() for page in of_node):
                merged.add(page)
                await asyncio.sleep(0)  # the agent's heartbeats and leases must not wait for a long query
            metrics = _metrics_of(query)
            series = await self._context.env.loop.run_in_executor(None, merged.series, metrics)
        visible = [one for one in series if is_visible(call.principal, one.scope, one.name)]
        return History(selection.start_s, selection.end_s, selection.step_s, sample_s, list(pages), missing, visible)

    async def _pages(self, node: int, selection: Selection) -> list[Page]:
        pages: list[Page] = []
        points = 0
        while not pages or pages[-1].next_s:
            rest = replace(selection, start_s=pages[-1].next_s) if pages else selection
            pages.append(await self._context.ask(node, READ, rest, Page, READ_TIMEOUT_S))
            points += sum(len(step.rows) for step in pages[-1].steps)
            if points > POINTS_MAX:
                raise ApiError(f"the history has more than {POINTS_MAX:,} such points: name fewer series, or use a longer step")
        return pages


def _metrics_of(query: Query) -> list[str]:
    usual = [metric for metric in UNITS[query.scope] if metric not in NAMED_ONLY]
    return list(dict.fromkeys(query.metrics)) or usual


def select(query: Query, now_s: int, sample_s: int) -> Selection:
    """Return what to ask each node for a query. Raises ApiError."""
    known = UNITS[query.scope]
    for metric in query.metrics:
        if metric not in known:
            message = f"a {query.scope} has no metric {metric[:80]!r}: use one of {', '.join(known)}"
            raise ApiError(message, code=ErrorCode.UNKNOWN_METRIC)
    settled_s = now_s - 1 - (now_s - 1) % sample_s  # all nodes have stored their samples up to here
    end_s = min(query.end_s or now_s, settled_s)
    start_s = query.start_s or max((query.end_s or settled_s) - query.since_s, 0)
    if query.end_s and start_s >= query.end_s:
        raise ApiError("the range ends before it starts")
    kept = resolutions(sample_s)
    covering = [one for one in kept if settled_s - start_s <= one.step_s * one.steps] or [kept[-1]]
    step_s = max(ceil(query.step_s / covering[0].step_s), 1) * covering[0].step_s
    resolution = max(position for position, one in enumerate(kept) if step_s % one.step_s == 0)
    metrics = tuple(dict.fromkeys(map(stored_metric, _metrics_of(query))))
    return Selection(query.scope, query.names, metrics, resolution, start_s - start_s % step_s, end_s, step_s)


def is_visible(principal: Principal, scope: Scope, name: str) -> bool:
    """Return whether a user who may view the fleet may see the series of this name."""
    if scope == "node" and name.count("/") >= 2:  # a part, as NODE/KIND/NAME
        _, kind, rest = name.split("/", 2)
        is_own_volume = kind.endswith("volume") and allows(principal, FleetRight.VIEW, rest.partition("/")[0])
        return principal.is_unrestricted or is_own_volume
    if scope == "service":
        return allows(principal, FleetRight.VIEW, name.partition("/")[0])  # a job queue belongs to its Redis
    if scope in ("topic", "group"):
        return principal.allows(Operation.DESCRIBE, ResourceType.TOPIC if scope == "topic" else ResourceType.GROUP, name)
    return True
