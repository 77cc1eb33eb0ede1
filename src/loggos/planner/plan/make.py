"""Builds a plan from an intent, or a refusal that explains why there is none and which changes would allow one.

Every node type is tried at the node count that each scenario needs. An option's regret in a scenario is its cost above that of
the best option in hindsight, where missing nodes are bought late at `shortfall_factor` times their price. Options are ranked by
their maximum regret, and then by cost.

Sources: Savage, The theory of statistical decision (1951), for minimax regret; Site Reliability Engineering, ch. 18, for intents.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import NamedTuple

import msgspec

from loggos.base.errors import InputError
from loggos.base.limits import PLAN_REPLICAS_PLACED_MAX, PLAN_STRICTER_TRIES
from loggos.planner.plan import capacity, quorum
from loggos.planner.plan.fault_tolerance import loss_cases, spread_over_zones, survivors
from loggos.planner.plan.formatting import format_number
from loggos.planner.plan.intent import Intent, Interval, LoadTestPoints, NodeType, Scaling, parse
from loggos.planner.plan.node_count import InfeasibleType, NodeCount, availability, count_nodes, member_noun, round_up
from loggos.planner.plan.placement import place_replicas, reassign
from loggos.planner.plan.quorum import QuorumGroup, choose_groups
from loggos.planner.plan.scenarios import ExpectedLoad, LoadScenario, project_load
from loggos.planner.plan.toml_reader import locate as place_of
from loggos.planner.types import Estimate


class PlanOption(NamedTuple):
    """A number of nodes of one type, with its cost and performance.

    `latency_ms`, `after_loss_ms` and `utilisation` belong to the middle scenario, with an interval from the low to the high one.
    `slack` is the spare capacity after failures, as a fraction of the middle load. `fails` names the scenarios that the option
    cannot serve.
    """

    kind: NodeType
    nodes: int
    alive: int
    cost: float
    regret: float
    latency_ms: Estimate
    after_loss_ms: Estimate
    utilisation: Estimate
    slack: float
    availability: float
    fails: tuple[str, ...]
    needs: tuple[NodeCount, ...]

    @property
    def binding(self) -> NodeCount:
        """The calculation for the most demanding scenario that needs exactly this many nodes."""
        return next((need for need in reversed(self.needs) if need.nodes == self.nodes), self.needs[-1])


class PartitionPlan(NamedTuple):
    """The distribution of partition replicas over the chosen nodes.

    `per_node` and `leaders` are (minimum, maximum) per node. `moved` counts the replicas that move when today's cluster grows to
    the planned size.
    """

    total: int
    replication: int
    per_node: tuple[int, int]
    leaders: tuple[int, int]
    moved: int
    nodes_today: int
    why: str


@dataclass(frozen=True, slots=True)
class Plan:
    """A capacity plan. `options` is sorted best first, and `groups` holds the voter and replica counts."""

    intent: Intent
    expected: ExpectedLoad
    options: tuple[PlanOption, ...]
    impossible: tuple[InfeasibleType, ...]
    groups: dict[str, QuorumGroup]
    per_zone: tuple[tuple[int, ...], ...]
    today: NodeCount | None
    partitions: PartitionPlan | None
    unreached: dict[str, str]  # the scenarios that no node type can serve, with the reason
    points: LoadTestPoints | None  # the load test, if the demand was fitted to one
    notes: tuple[str, ...]

    @property
    def chosen(self) -> PlanOption:
        """The recommended option."""
        return self.options[0]


@dataclass(frozen=True, slots=True)
class Refusal:
    """The result when no plan satisfies the intent.

    `why` gives the reasons, and `nearly` lists changes that would allow a plan.
    """

    intent: Intent
    why: tuple[str, ...]
    nearly: tuple[str, ...]


def plan_text(
    text: str, where: str, forecast: Estimate | None = None, source: str = "", measured_per_s: float | None = None
) -> Plan | Refusal:
    """Parse an intent from TOML and return a `Plan`, or a `Refusal` if none satisfies it.

    `where` names the file in messages; see `make_plan` for the other arguments. Raises InputError with a line number if the
    intent is invalid, or if its latency objective is below the latency of an idle node.
    """
    intent = parse(text, where)
    try:
        return make_plan(intent, forecast, source, measured_per_s)
    except capacity.UnreachableLatencyError as error:
        raise InputError(f"{place_of(text, where, ('objective', 'latency_ms'))}: {error}") from None


def make_plan(
    intent: Intent, forecast: Estimate | None = None, source: str = "", measured_per_s: float | None = None
) -> Plan | Refusal:
    """Return a plan for the intent, or a `Refusal` if none satisfies it.

    `forecast` is the peak load up to the horizon in requests per second, and replaces the intent's own load. `source` describes
    the forecast, and `measured_per_s` is today's peak. Raises UnreachableLatencyError if no node type is fast enough even when
    idle, and InputError if the load is unknown.
    """
    points = intent.demand.points
    intent, notes = fit_load_test(intent)
    demand_forecast = project_load(intent, forecast, source, measured_per_s)
    found, groups, why = search_node_counts(intent, demand_forecast)
    needs = [one for one in found if isinstance(one, NodeCount)]
    bad = [one for one in found if isinstance(one, InfeasibleType)]
    if not any(one.scenario == demand_forecast.middle.name for one in needs):
        bad = [one for one in bad if one.scenario == demand_forecast.middle.name]
        slow = [one.zero_load_ms for one in bad if one.zero_load_ms is not None]
        if bad and len(slow) == len(bad):
            raise capacity.UnreachableLatencyError(min(slow), intent.objective)
        reasons = dict.fromkeys([*why, *(f"{one.kind.name}: {one.why}" for one in bad)])
        return Refusal(intent, tuple(reasons), suggest_relaxations(intent, demand_forecast))
    options = rank_options(intent, demand_forecast, needs, groups)
    best = options[0]
    today = None
    if demand_forecast.today is not None:
        now = count_nodes(intent, best.kind, demand_forecast.today, groups)
        today = now if isinstance(now, NodeCount) else None
    return Plan(
        intent,
        demand_forecast,
        tuple(options),
        tuple(bad),
        groups,
        tuple(tuple(region) for region in spread_over_zones(best.nodes, intent.site)),
        today,
        plan_partitions(intent, demand_forecast, best.nodes, today.nodes if today else best.nodes, groups),
        unreached_scenarios(needs, bad),
        points,
        tuple(notes),
    )


def unreached_scenarios(needs: list[NodeCount], bad: list[InfeasibleType]) -> dict[str, str]:
    """Return the scenarios that no node type can serve, each with a reason."""
    carried = [one.scenario for one in needs]
    return {one.scenario: one.why for one in bad if one.scenario not in carried}


def search_node_counts(
    intent: Intent, demand_forecast: ExpectedLoad
) -> tuple[list[NodeCount | InfeasibleType], dict[str, QuorumGroup], list[str]]:
    """Return the node count per type and scenario, the voter and replica groups, and the reasons if no groups are feasible.

    Failures of the nodes use part of the allowed downtime. If no type can serve the middle scenario, the search is repeated with
    half the downtime allowed for the groups.
    """
    outage = 1 - intent.objective.availability
    found: list[NodeCount | InfeasibleType] = []
    groups: dict[str, QuorumGroup] = {}
    for stricter in range(PLAN_STRICTER_TRIES):
        tried, why = choose_groups(intent, 1 - outage / 2**stricter)
        if why:
            return (found, groups, []) if found else ([], tried, why)
        groups = tried
        found = [count_nodes(intent, kind, scenario, groups) for kind in intent.node for scenario in demand_forecast.scenarios]
        if any(isinstance(one, NodeCount) and one.scenario == demand_forecast.middle.name for one in found) or not groups:
            break
    return found, groups, []


def fit_load_test(intent: Intent) -> tuple[Intent, list[str]]:
    """Replace an intent's load test with the scalability law fitted to it. Returns the new intent, and notes for the report."""
    points = intent.demand.points
    if points is None:
        return intent, []
    from loggos.planner.fit.fit import fit
    from loggos.planner.fit.models import USL
    from loggos.planner.fit.points import points as pairs

    law = fit(USL, pairs(points.n, points.per_s))
    values = {name: Interval(value.value, max(0.0, value.low), value.high) for name, value in law.parameters.items()}
    least = 1e-3 * values["gamma"].value  # keeps gamma positive if its interval reaches 0
    gamma = Interval(values["gamma"].value, max(least, values["gamma"].low), values["gamma"].high)
    measured_to = None if points.extrapolate else max(points.n)
    scaling = Scaling(gamma, values["alpha"], values["beta"], points.over, measured_to)
    demand = msgspec.structs.replace(intent.demand, points=None, scaling=scaling)
    note = f"The scalability law was fitted to {len(points.n)} points. {law.words}"
    return msgspec.structs.replace(intent, demand=demand), [note]


def rank_options(
    intent: Intent, demand_forecast: ExpectedLoad, needs: list[NodeCount], groups: dict[str, QuorumGroup]
) -> list[PlanOption]:
    """Return an option for each node type and each scenario's node count, with the smallest maximum regret first."""
    by_kind = {kind.name: [one for one in needs if one.kind.name == kind.name] for kind in intent.node}
    reached = [scenario for scenario in demand_forecast.scenarios if any(one.scenario == scenario.name for one in needs)]
    best = {}
    for scenario in reached:
        best[scenario.name] = min(one.nodes * one.kind.price_per_month for one in needs if one.scenario == scenario.name)
    options = []
    for own in by_kind.values():
        for nodes in dict.fromkeys(sorted(one.nodes for one in own)):
            regrets = [cost_in_scenario(intent, nodes, own, scenario.name) - best[scenario.name] for scenario in reached]
            options.append(build_option(intent, demand_forecast, nodes, own, max(regrets), groups))
    return sorted(options, key=lambda option: (option.regret, option.cost, option.kind.name))


def cost_in_scenario(intent: Intent, nodes: int, needs: list[NodeCount], scenario: str) -> float:
    """Return the monthly cost if this scenario occurs, including the surcharge on nodes that must be bought late."""
    wanted = next((one.nodes for one in needs if one.scenario == scenario), None)
    if wanted is None:
        return inf
    return needs[0].kind.price_per_month * (nodes + intent.shortfall_factor * max(0, wanted - nodes))


def build_option(
    intent: Intent,
    demand_forecast: ExpectedLoad,
    nodes: int,
    needs: list[NodeCount],
    regret: float,
    groups: dict[str, QuorumGroup],
) -> PlanOption:
    """Evaluate a number of nodes of one type in every scenario."""
    kind = needs[0].kind
    left = min(survivors(nodes, intent.site, case) for case in loss_cases(intent.survive))
    before: list[float] = []
    after: list[float] = []
    busy: list[float] = []
    carried = 0.0
    for scenario in demand_forecast.scenarios:
        try:
            model = capacity.model(intent.demand, kind, intent.objective, intent.utilisation_max, scenario.level)
        except capacity.UnreachableLatencyError as error:
            before, after, busy = [*before, error.zero_load_ms], [*after, inf], [*busy, busy[-1] if busy else inf]
            continue
        before.append(model.latency_ms(scenario.per_s, nodes))
        after.append(model.latency_ms(scenario.per_s, left) if left else inf)
        busy.append(model.utilisation(scenario.per_s, nodes))
        if scenario.name == demand_forecast.middle.name:
            carried = model.max_load(left) if left else 0.0
    wanted = {one.scenario: one for one in needs}
    fails = [s.name for s in demand_forecast.scenarios if s.name not in wanted or wanted[s.name].nodes > nodes]
    middle = wanted.get(demand_forecast.middle.name, needs[-1])
    return PlanOption(
        kind,
        nodes,
        left,
        nodes * kind.price_per_month,
        regret,
        Estimate(before[1], before[0], before[2]),
        Estimate(after[1], after[0], after[2]),
        Estimate(busy[1], busy[0], busy[2]),
        carried / demand_forecast.middle.per_s - 1 if demand_forecast.middle.per_s else inf,
        availability(intent, nodes, min(middle.alive, nodes), groups),
        tuple(fails),
        tuple(needs),
    )


def plan_partitions(
    intent: Intent, demand_forecast: ExpectedLoad, nodes: int, today: int, groups: dict[str, QuorumGroup]
) -> PartitionPlan | None:
    """Choose the partition count and place the replicas. It uses the high scenario, because the count is hard to change later."""
    streams = intent.streams
    if streams is None:
        return None
    high: LoadScenario = demand_forecast.scenarios[-1]
    count, why = streams.partitions or 1, "fixed by the application"
    if streams.partitions is None:
        by_flow = round_up(high.produce_mb_per_s / streams.partition_produce_mb_per_s)
        by_use = round_up(high.consume_mb_per_s / streams.partition_consume_mb_per_s)
        count = max(by_flow, by_use)
        why = f"{by_flow} to produce {format_number(high.produce_mb_per_s, 'MB/s')}, {by_use} to consume"
        why += f" {format_number(high.consume_mb_per_s, 'MB/s')}"
    replication = groups["streams"].total
    today = max(replication, min(today, nodes))
    if count * replication > PLAN_REPLICAS_PLACED_MAX:
        floor, ceiling = count * replication // nodes, -(-count * replication // nodes)
        led = (count // nodes, -(-count // nodes))
        moved = count * replication * (nodes - today) // nodes
        why += "; too many to place individually, so the counts are calculated"
        return PartitionPlan(count, replication, (floor, ceiling), led, moved, today, why)
    zone_of = zones_in_order(intent, nodes)
    placed = place_replicas(count, replication, zone_of)
    moved = reassign(place_replicas(count, replication, zone_of[:today]), zone_of).moved if today < nodes else 0
    each, led_by = placed.per_node, placed.leaders
    spread = (int(each.min()), int(each.max())), (int(led_by.min()), int(led_by.max()))
    return PartitionPlan(count, replication, *spread, moved, today, why)


def zones_in_order(intent: Intent, nodes: int) -> list[int]:
    """Assign nodes to zones round-robin, so that every prefix of the nodes is also spread evenly."""
    return [node % intent.zones for node in range(nodes)]


def suggest_relaxations(intent: Intent, demand_forecast: ExpectedLoad) -> tuple[str, ...]:
    """Describe the single changes to the intent that would allow a plan, each with the resulting nodes and cost."""
    survive, objective = intent.survive, intent.objective
    tries: list[tuple[str, Intent]] = []
    for key in ("regions", "zones", "nodes"):
        lost = getattr(survive, key)
        if lost:
            fewer = msgspec.structs.replace(survive, **{key: lost - 1})
            tries.append((f"survive.{key} = {lost - 1}", msgspec.structs.replace(intent, survive=fewer)))
    if intent.site.zones < 50:
        wider = msgspec.structs.replace(intent.site, zones=intent.site.zones + 1)
        tries.append((f"site.zones = {wider.zones}", msgspec.structs.replace(intent, site=wider)))
    for asked in (0.999, 0.995, 0.99, 0.95, 0.9):
        if asked < objective.availability:
            softer = msgspec.structs.replace(objective, availability=asked)
            tries.append((f"objective.availability = {asked:g}", msgspec.structs.replace(intent, objective=softer)))
    for factor in (1.25, 1.5, 2, 3):
        slower = msgspec.structs.replace(objective, latency_ms=objective.latency_ms * factor)
        tries.append((f"objective.latency_ms = {slower.latency_ms:g}", msgspec.structs.replace(intent, objective=slower)))
    suggestions: list[str] = []
    done: list[str] = []
    for text, changed in tries:
        knob = text.split(" ")[0]
        if knob in done:
            continue
        found, groups, _ = search_node_counts(changed, demand_forecast)
        needs = [one for one in found if isinstance(one, NodeCount)]
        if any(one.scenario == demand_forecast.middle.name for one in needs):
            best = rank_options(changed, demand_forecast, needs, groups)[0]
            done.append(knob)
            suggestions.append(f"{text} would give {best.nodes} × {best.kind.name}, {best.cost:,.0f} {intent.currency} a month")
    return tuple(suggestions)


def describe_groups(groups: dict[str, QuorumGroup]) -> list[str]:
    """Return one line per group of voters or replicas, with its size, placement and availability."""
    lines = []
    for key, group in groups.items():
        where = "; ".join("+".join(str(size) for size in region) for region in group.per_zone)
        what = f"{group.total} {member_noun(key)}" + ("" if key == "voters" else f" of each partition of {key}")
        needs = f"{group.needed} needed" if key != "voters" else f"a majority of {quorum.majority(group.total)} needed"
        why = f" ({group.why})" if group.why else ""
        lines.append(f"{what} over zones {where}, {needs}: up for {group.availability:.7g} of the time{why}")
    return lines
