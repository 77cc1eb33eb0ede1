"""Sensitivity analysis: how a capacity plan changes with each input, which shows the inputs that are worth measuring better."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from loggos.planner.plan.intent import Demand, Intent, Interval, Quantity, ServiceTime, estimate
from loggos.planner.plan.make import Plan, rank_options, search_node_counts, unreached_scenarios
from loggos.planner.plan.node_count import NodeCount
from loggos.planner.plan.scenarios import ExpectedLoad


class SensitivityResult(NamedTuple):
    """The best cluster if one input of a capacity plan changes as `what` describes: `nodes` machines of the type `kind`.

    `words` names the resource that limits it. If no cluster is feasible, `nodes` is None and `words` is the reason.
    """

    what: str
    nodes: int | None
    kind: str
    cost: float
    words: str


def sensitivity(plan: Plan) -> list[SensitivityResult]:
    """Redo a capacity plan with one input changed at a time (such as twice the load), and return each best cluster."""
    changes = []
    for what, intent, expected_load in variations(plan.intent, plan.expected):
        found, groups, why = search_node_counts(intent, expected_load)
        needs = [result for result in found if isinstance(result, NodeCount)]
        infeasible = [result for result in found if not isinstance(result, NodeCount)]
        if any(result.scenario == expected_load.middle.name for result in needs):
            best = rank_options(intent, expected_load, needs, groups)[0]
            constraint = best.binding.binding.what
            if missed := unreached_scenarios(needs, infeasible):
                constraint += f"; no option serves the {', '.join(missed)} scenario"
            changes.append(SensitivityResult(what, best.nodes, best.kind.name, best.cost, constraint))
        else:
            reasons = [*why, *(result.why for result in infeasible)]
            changes.append(SensitivityResult(what, None, "", 0.0, reasons[0] if reasons else "no plan"))
    return changes


def variations(intent: Intent, expected_load: ExpectedLoad) -> Iterator[tuple[str, Intent, ExpectedLoad]]:
    """Yield variants of a capacity plan's input with one value changed each, as (description, input, load scenarios)."""
    replace = msgspec.structs.replace
    for factor in (0.5, 1.25, 1.5, 2.0):
        scaled = tuple(scenario._replace(per_s=scenario.per_s * factor) for scenario in expected_load.scenarios)
        yield f"load × {factor:g}", intent, expected_load._replace(scenarios=scaled)
    for factor in (0.8, 1.25, 1.5):
        yield f"cost of a request × {factor:g}", replace(intent, demand=scale_demand(intent.demand, factor)), expected_load
    for factor in (0.5, 2.0):
        objective = replace(intent.objective, latency_ms=intent.objective.latency_ms * factor)
        yield f"latency objective {objective.latency_ms:g} ms", replace(intent, objective=objective), expected_load
    tenfold = replace(intent.objective, availability=1 - (1 - intent.objective.availability) / 10)
    yield f"availability {tenfold.availability:.7g}", replace(intent, objective=tenfold), expected_load
    more = replace(intent.survive, nodes=intent.survive.nodes + 1)
    yield f"survive {more.nodes} lost nodes", replace(intent, survive=more), expected_load
    if intent.survive.zones:
        fewer = replace(intent.survive, zones=intent.survive.zones - 1)
        yield f"survive {fewer.zones} lost zones", replace(intent, survive=fewer), expected_load
    if intent.data is not None:
        data = replace(intent.data, size_gb=scale_quantity(intent.data.size_gb, 2))
        doubled = tuple(scenario._replace(data_gb=scenario.data_gb * 2) for scenario in expected_load.scenarios)
        yield "data × 2", replace(intent, data=data), expected_load._replace(scenarios=doubled)


def scale_quantity(quantity: Quantity, factor: float) -> Interval:
    """Multiply a quantity and its interval by a factor."""
    value = estimate(quantity)
    return Interval(value.value * factor, value.low * factor, value.high * factor)


def scale_demand(demand: Demand, factor: float) -> Demand:
    """Return a copy of a request's measured cost (`demand`) in which every request takes `factor` times as long to serve."""
    if demand.service is not None:
        service: ServiceTime = msgspec.structs.replace(demand.service, mean_ms=scale_quantity(demand.service.mean_ms, factor))
        return msgspec.structs.replace(demand, service=service)
    assert demand.scaling is not None
    scaling = msgspec.structs.replace(demand.scaling, gamma=scale_quantity(demand.scaling.gamma, 1 / factor))
    return msgspec.structs.replace(demand, scaling=scaling)
