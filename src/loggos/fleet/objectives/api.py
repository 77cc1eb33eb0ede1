"""The route that judges each routed service against its objective, from all nodes' histories and probes."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.fleet.agent.calls import Routes, allows
from loggos.fleet.choices.rules import is_in_maintenance
from loggos.fleet.history.recorder import READ, ask_all
from loggos.fleet.history.series import HOURLY, MISS_METRICS, STATUS_METRICS, Page, Selection, resolutions
from loggos.fleet.objectives.burn import HISTORY_S, HOUR_S, Step
from loggos.fleet.objectives.endpoints import OBJECTIVES_STANDING, OfServices
from loggos.fleet.objectives.evidence import Evidence, Probed, standing_of
from loggos.fleet.objectives.probes import PROBES, Prober, served_specs
from loggos.fleet.objectives.standing import Counts, Standings
from loggos.fleet.objectives.unanswered import USUAL_S
from loggos.fleet.specs.goal import goal_of
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.node.api import Call, route_table, serve
from loggos.protocols.api.rights import FleetRight
from loggos.protocols.routes import split_route

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.machine.state_machine import FleetStateMachine

FINE_STEP_S: Final = 10
_METRICS: Final = ("requests", "errors", "refused", "delayed", *MISS_METRICS)
_USUAL_METRICS: Final = ("requests", "errors", "abandoned", "left", "hanging")


class ObjectivesApi:
    """Serves `routes`, and probes the services."""

    def __init__(self, context: Agent) -> None:
        self._context = context
        self._prober = Prober(context)
        self.routes: Routes = route_table(serve(OBJECTIVES_STANDING, self._standing))

    async def _standing(self, call: Call, arguments: OfServices) -> Standings:
        names = arguments.names or self._context.machine.workloads.keys()
        return await read_standings(self._context, [name for name in names if allows(call.principal, FleetRight.VIEW, name)])


def selections(names: Sequence[str], now_s: int, sample_s: int) -> tuple[Selection, Selection, Selection]:
    """Return what to ask each node: an earlier week by the hour, HISTORY_S in coarse steps, and 5 to 10 minutes in fine ones."""
    coarse_s = resolutions(sample_s)[1].step_s
    settled_s = now_s - 1 - (now_s - 1) % sample_s  # all nodes have stored their samples up to here
    border_s = settled_s - settled_s % coarse_s - coarse_s
    earlier_s = (border_s - HISTORY_S) // HOUR_S * HOUR_S
    return (
        Selection("service", tuple(names), _USUAL_METRICS, HOURLY, earlier_s - USUAL_S, earlier_s, HOUR_S),
        Selection("service", tuple(names), _METRICS, 1, border_s - HISTORY_S, border_s, coarse_s),
        Selection("service", tuple(names), _METRICS, 0, border_s, settled_s, max(sample_s, FINE_STEP_S)),
    )


class RecordedRequests:
    """The sum of the nodes' pages. Counts need no weights, so a node that was away leaves only its own requests out."""

    def __init__(self) -> None:
        self._sums: dict[str, dict[tuple[int, int], Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
        self._sampled_s = Counter[int]()
        self._is_timed: dict[str, dict[int, bool]] = defaultdict(dict)  # in each node's last step
        self._with_queue: set[str] = set()

    def add(self, node: int, step_s: int, page: Page) -> None:
        """Add a page, which follows the node's earlier ones."""
        for step in page.steps:
            self._sampled_s[node] += round(step.seconds) if step_s < HOUR_S else 0
            timed = {page.keys[row.series].name for row in step.rows if page.keys[row.series].metric == "slow"}
            for row in step.rows:
                _, name, metric = page.keys[row.series]
                if step_s < HOUR_S:
                    self._is_timed[name][node] = name in timed
                if metric == "refused":
                    self._with_queue.add(name)
                if count := round(row.total):
                    self._sums[name][step.time_s, step.time_s + step_s][metric] += count

    def evidence(
        self, name: str, probes: dict[int, Probed], release_times: Sequence[tuple[int, str]] = (), created_s: int = 0
    ) -> Evidence:
        """Return all that is known about a service. Steps that end by `created_s` are those of a removed one of its name."""
        steps: list[Step] = []
        earlier: list[Step] = []
        for (start_s, end_s), sums in sorted(self._sums[name].items()):
            if end_s <= created_s:
                continue
            statuses = {status: sums[metric] for metric, status in STATUS_METRICS.items() if metric in sums}
            requests, unanswered = sums["requests"] + sums["hanging"], sums["abandoned"] + sums["hanging"]
            counts = Counts(requests, sums["errors"], sums["slow"], unanswered, statuses, sums["refused"], sums["delayed"])
            (steps if end_s - start_s < HOUR_S else earlier).append(Step(start_s, end_s, counts, sums["left"]))
        untimed = tuple(node for node, is_timed in self._is_timed[name].items() if not is_timed)
        covered_s = max(self._sampled_s.values(), default=0)
        return Evidence(steps, covered_s, probes, untimed, release_times, earlier=earlier, has_queue=name in self._with_queue)


def _release_times(machine: FleetStateMachine, spec: WorkloadSpec) -> list[tuple[int, str]]:
    if spec.application:
        releases = machine.releases_of(spec.application)
        return [(each.wall_ms // 1000, f"release {each.number} of {spec.application}") for each in releases]
    return [(each.wall_ms // 1000, f"revision {each.number}") for each in machine.revisions if each.workload == spec.name]


async def read_standings(context: Agent, names: Sequence[str]) -> Standings:
    """Return the standing of each of the named services that has an objective."""
    now_s = context.env.clock.wall_ms() // 1000
    specs = [spec for spec in served_specs(context.machine) if spec.name in names]
    probed = [spec.name for spec in specs if spec.objective and spec.objective.probe]

    async def read(node: int) -> tuple[list[tuple[int, Page]], dict[str, Probed]]:
        pages = []
        for selection in selections([spec.name for spec in specs], now_s, context.section.sample_s):
            while selection.start_s:
                pages.append((selection.step_s, await context.ask(node, READ, selection, Page)))
                selection = msgspec.structs.replace(selection, start_s=pages[-1][1].next_s)
        return pages, await context.ask(node, PROBES, probed, dict[str, Probed]) if probed else {}

    replies, missing = await ask_all(context, read) if specs else ({}, {})
    recorded = RecordedRequests()
    for node, (pages, _) in replies.items():
        for step_s, page in pages:
            recorded.add(node, step_s, page)
            await asyncio.sleep(0)  # the agent's heartbeats and leases must not wait for many services
    standings = []
    for spec in specs:
        probes = {node: verdicts[spec.name] for node, (_, verdicts) in replies.items() if spec.name in verdicts}
        application = context.machine.applications.get(spec.application)
        created_s = application.created_wall_ms // 1000 if application else 0
        evidence = recorded.evidence(spec.name, probes, _release_times(context.machine, spec), created_s)
        lacks_probe = spec.name not in probed and not all(split_route(route).port for route in spec.routes)
        evidence = evidence._replace(missing=tuple(missing), lacks_probe=lacks_probe)
        evidence = evidence._replace(is_in_maintenance=is_in_maintenance(context.machine, spec))
        standings.append(standing_of(spec.name, goal_of(spec), evidence, now_s))
        await asyncio.sleep(0)
    return Standings(now_s, standings, missing)
