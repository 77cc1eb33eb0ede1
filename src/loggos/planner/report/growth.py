"""Computes when the projected load outgrows each node count, and so when more nodes are needed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import pairwise
from math import ceil, isfinite
from typing import Final, NamedTuple

import numpy as np

from loggos.base.errors import InputError
from loggos.planner.plan import capacity
from loggos.planner.plan.fault_tolerance import loss_cases, survivors
from loggos.planner.plan.formatting import format_number
from loggos.planner.plan.intent import estimate
from loggos.planner.plan.make import Plan
from loggos.planner.plan.node_count import NodeCount, count_nodes
from loggos.planner.plan.scenarios import LEVELS, apply_growth, scenario
from loggos.planner.report.blocks import Table
from loggos.planner.report.figures import Outlook, PeakUntil
from loggos.planner.types import Floats

STEPS: Final = 60  # the number of future times at which the load is evaluated
ROWS_MAX: Final = 10  # a longer schedule is sampled down to this many rows
YEAR_S: Final = 365.25 * 86_400.0


class ScaleUpStep(NamedTuple):
    """The expected and the earliest time from which `nodes` nodes are needed. None means not before the horizon."""

    nodes: int
    expected: float | None
    earliest: float | None


class GrowthSchedule(NamedTuple):
    """The node count that today's peak needs, and the later increases in order."""

    today: int
    steps: tuple[ScaleUpStep, ...]
    format_time: Callable[[float], str]


def peaks_from_paths(times: Floats, paths: Floats, level: float = 0.95) -> list[PeakUntil]:
    """Return the running peak with its interval at up to `STEPS` times, from simulated paths (paths × steps)."""
    found: list[PeakUntil] = []
    highest = np.full(len(paths), -np.inf)
    edges = np.unique(np.linspace(0, len(times), min(STEPS, len(times)) + 1).astype(int)).tolist()
    for begin, end in pairwise(edges):
        highest = np.maximum(highest, paths[:, begin:end].max(axis=1))
        low, value, high = np.quantile(highest, [(1 - level) / 2, 0.5, (1 + level) / 2]).tolist()
        found.append(PeakUntil(float(times[end - 1]), value, low, high))
    return found


def running_peaks(forecast: Sequence[Sequence[float]]) -> list[PeakUntil]:
    """Return the running maximum of a forecast's (time, value, low, high) rows, sampled at about `STEPS` times."""
    rows = np.asarray(forecast, dtype=np.float64)
    rows[:, 1:] = np.maximum.accumulate(rows[:, 1:], axis=0)
    return [PeakUntil(*row) for row in rows[:: -max(1, len(rows) // STEPS)][::-1].tolist()]


def projected_peaks(plan: Plan, outlook: Outlook | None) -> list[PeakUntil]:
    """Return the running peak load over time, from the forecast or from the intent's growth rate where that is higher."""
    load, years = plan.intent.load, plan.intent.years
    extra = estimate(load.extra_per_s)
    if outlook is None:
        if load.per_s is None:
            return []
        months = [12 * years * step / STEPS for step in range(STEPS + 1)]
        levels = [LEVELS[name] for name in ("middle", "low", "high")]
        rows = [[at, *(apply_growth(load.per_s, load.growth_per_year, at / 12, level) for level in levels)] for at in months]
    else:
        rows = [list(row) for row in outlook.peaks or running_peaks(outlook.forecast)]
        for row in rows if plan.expected.is_grown else ():
            for place, name in ((1, "middle"), (2, "low"), (3, "high")):
                stated = apply_growth(outlook.today, load.growth_per_year, (row[0] - outlook.begin) / YEAR_S, LEVELS[name])
                row[place] = max(row[place], stated)
    return [PeakUntil(at, value + extra.value, low + extra.low, high + extra.high) for at, value, low, high in rows]


def growth_schedule(plan: Plan, outlook: Outlook | None) -> GrowthSchedule | None:
    """Return when each node count is needed, or None if the load over time is unknown."""
    path = projected_peaks(plan, outlook)
    if not path:
        return None
    first = path[0].at if outlook is None else outlook.begin
    in_year = 12.0 if outlook is None else YEAR_S
    now = path[0].value if outlook is None else outlook.today
    today = nodes_needed(plan, "middle", now, 0.0) or plan.chosen.nodes
    reached = [
        [(one.at, nodes_needed(plan, name, per_s, (one.at - first) / in_year) or 0) for one, per_s in rows]
        for name, rows in (("middle", [(one, one.value) for one in path]), ("high", [(one, one.high) for one in path]))
    ]
    numbers = sorted({nodes for one in reached for _, nodes in one if nodes > today})
    found = [
        ScaleUpStep(number, *(next((at for at, nodes in one if nodes >= number), None) for one in reached)) for number in numbers
    ]
    format_time = outlook.say if outlook is not None else lambda months: f"month {ceil(months)}" if months else "today"
    return GrowthSchedule(today, tuple(found), format_time)


def nodes_needed(plan: Plan, name: str, per_s: float, years: float) -> int | None:
    """Return how many nodes of the chosen type a load needs `years` from today, or None if no number is enough."""
    load_scenario = scenario(plan.intent, name, LEVELS[name], per_s, years)
    found = count_nodes(plan.intent, plan.chosen.kind, load_scenario, plan.groups)
    return found.nodes if isinstance(found, NodeCount) else None


def max_load_after_losses(plan: Plan, nodes: int) -> float:
    """Return the highest load that this many nodes can serve after the tolerated failures."""
    intent = plan.intent
    try:
        model = capacity.model(intent.demand, plan.chosen.kind, intent.objective, intent.utilisation_max, "value")
    except InputError:
        return float("nan")
    left = min(survivors(nodes, intent.site, case) for case in loss_cases(intent.survive))
    return model.max_load(left) if left else 0.0


def describe_schedule(plan: Plan, found: GrowthSchedule) -> str:
    """Describe when today's node count stops being enough, and how many nodes are needed then."""
    kind, format_time = plan.chosen.kind.name, found.format_time
    begin = f"Today's peak needs {found.today} × {kind}"
    if not found.steps:
        return f"{begin}, which is enough until the horizon."
    first, last = found.steps[0], found.steps[-1]
    likely = [(step.expected, step.nodes) for step in found.steps if step.expected is not None]
    if not likely:
        return f"{begin}, as does the expected load; at the high end, {last.nodes} from {format_time(first.earliest or 0.0)} on."
    (at, _), (end, most) = likely[0], likely[-1]
    then = max(nodes for when, nodes in likely if when == at)
    early = "" if first.earliest is None or first.earliest == at else f" ({format_time(first.earliest)} at the earliest)"
    text = f"{begin}. From {format_time(at)} on{early} {then} are needed"
    text += f", from {format_time(end)} on {most}" if most > then else ""
    text += f"; {last.nodes} at the high end of the forecast" if last.nodes > most else ""
    days = plan.intent.lead_time_days
    return f"{text}." + (f" An order takes {days:g} day{'s' if days != 1 else ''}: place it that much earlier." if days else "")


def schedule_table(plan: Plan, found: GrowthSchedule) -> Table:
    """Return the schedule as a table with one row per node count."""
    shown = found.steps
    if len(shown) > ROWS_MAX:
        shown = tuple(shown[round(place * (len(shown) - 1) / (ROWS_MAX - 1))] for place in range(ROWS_MAX))
    rows = []
    for nodes, expected, earliest in (ScaleUpStep(found.today, None, None), *shown):
        is_first = nodes == found.today
        dates = ("today", "") if is_first else tuple("–" if at is None else found.format_time(at) for at in (expected, earliest))
        most = max_load_after_losses(plan, nodes)
        price = format_number(nodes * plan.chosen.kind.price_per_month)
        rows.append((str(nodes), price, *dates, format_number(most) if isfinite(most) else "–"))
    columns = (plan.chosen.kind.name, f"{plan.intent.currency} a month", "needed from", "at the earliest", "capacity, requests/s")
    return Table(columns, rows)
