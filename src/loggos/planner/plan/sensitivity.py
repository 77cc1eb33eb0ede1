"""Sensitivity analysis: how the plan changes with each input, which shows the inputs that are worth measuring better."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from loggos.planner.plan.intent import Demand, Intent, Interval, Quantity, ServiceTime, estimate
from loggos.planner.plan.make import Plan, rank_options, search_node_counts, unreached_scenarios
from loggos.planner.plan.node_count import NodeCount
from loggos.planner.plan.scenarios import ExpectedLoad


class SensitivityResult(NamedTuple):
    """The best option after the change `what`: `nodes` nodes of the type `kind`. `nodes` is None if there is no plan."""

    what: str
    nodes: int | None
    kind: str
    cost: float
    words: str


def sensitivity(plan: Plan) -> list[SensitivityResult]:
    """Return the best option for each change of a single input."""
    changes = []
    for what, intent, demand_forecast in variations(plan.intent, plan.expected):
        found, groups, why = search_node_counts(intent, demand_forecast)
        needs = [one for one in found if isinstance(one, NodeCount)]
        if any(one.scenario == demand_forecast.middle.name for one in needs):
            best = rank_options(intent, demand_forecast, needs, groups)[0]
            missed = unreached_scenarios(needs, [one for one in found if not isinstance(one, NodeCount)])
            text = f"; no option serves the {', '.join(missed)} scenario" if missed else ""
            changes.append(SensitivityResult(what, best.nodes, best.kind.name, best.cost, best.binding.binding.what + text))
        else:
            reasons = [*why, *(one.why for one in found if not isinstance(one, NodeCount))]
            changes.append(SensitivityResult(what, None, "", 0.0, reasons[0] if reasons else "no plan"))
    return changes


def variations(intent: Intent, demand_forecast: ExpectedLoad) -> Iterator[tuple[str, Intent, ExpectedLoad]]:
    """Yield a description, an intent and the load scenarios for each change of a single input."""
    replace = msgspec.structs.replace
    for factor in (0.5, 1.25, 1.5, 2.0):
        scaled = tuple(scenario._replace(per_s=scenario.per_s * factor) for scenario in demand_forecast.scenarios)
        yield f"load × {factor:g}", intent, demand_forecast._replace(scenarios=scaled)
    for factor in (0.8, 1.25, 1.5):
        yield f"cost of a request × {factor:g}", replace(intent, demand=scale_demand(intent.demand, factor)), demand_forecast
    for factor in (0.5, 2.0):
        objective = replace(intent.objective, latency_ms=intent.objective.latency_ms * factor)
        yield f"latency objective {objective.latency_ms:g} ms", replace(intent, objective=objective), demand_forecast
    tenfold = replace(intent.objective, availability=1 - (1 - intent.objective.availability) / 10)
    yield f"availability {tenfold.availability:.7g}", replace(intent, objective=tenfold), demand_forecast
    more = replace(intent.survive, nodes=intent.survive.nodes + 1)
    yield f"survive {more.nodes} lost nodes", replace(intent, survive=more), demand_forecast
    if intent.survive.zones:
        fewer = replace(intent.survive, zones=intent.survive.zones - 1)
        yield f"survive {fewer.zones} lost zones", replace(intent, survive=fewer), demand_forecast
    if intent.data is not None:
        data = replace(intent.data, size_gb=scale_quantity(intent.data.size_gb, 2))
        doubled = tuple(scenario._replace(data_gb=scenario.data_gb * 2) for scenario in demand_forecast.scenarios)
        yield "data × 2", replace(intent, data=data), demand_forecast._replace(scenarios=doubled)


def scale_quantity(quantity: Quantity, factor: float) -> Interval:
    """Multiply a quantity and its interval by a factor."""
    value = estimate(quantity)
    return Interval(value.value * factor, value.low * factor, value.high * factor)


def scale_demand(demand: Demand, factor: float) -> Demand:
    """Return a demand in which every request costs `factor` times as much."""
    if demand.service is not None:
        service: ServiceTime = msgspec.structs.replace(demand.service, mean_ms=scale_quantity(demand.service.mean_ms, factor))
        return msgspec.structs.replace(demand, service=service)
    assert demand.scaling is not None
    scaling = msgspec.structs.replace(demand.scaling, gamma=scale_quantity(demand.scaling.gamma, 1 / factor))
    return msgspec.structs.replace(demand, scaling=scaling)
