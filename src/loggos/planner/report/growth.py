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
from loggos.planner.plan.intent import Quantity, estimate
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
    """The time from which the cluster needs `nodes` nodes: `expected` at the likely load, and `earliest` at the high estimate.

    Either is None if it does not happen within the planning period.
    """

    nodes: int
    expected: float | None
    earliest: float | None


class GrowthSchedule(NamedTuple):
    """When a cluster must grow: the node count that today's peak load needs, and each later increase in order."""

    today: int
    steps: tuple[ScaleUpStep, ...]
    format_time: Callable[[float], str]


def peaks_from_paths(times: Floats, paths: Floats, level: float = 0.95) -> list[PeakUntil]:
    """Return the highest load to expect until each of up to 60 future times, with a prediction interval at `level`.

    `paths` holds a forecast's simulated loads, with a row per simulation and a column for each of `times`.
    """
    found: list[PeakUntil] = []
    highest = np.full(len(paths), -np.inf)
    edges = np.unique(np.linspace(0, len(times), min(STEPS, len(times)) + 1).astype(int)).tolist()
    for begin, end in pairwise(edges):
        highest = np.maximum(highest, paths[:, begin:end].max(axis=1))
        low, value, high = np.quantile(highest, [(1 - level) / 2, 0.5, (1 + level) / 2]).tolist()
        found.append(PeakUntil(float(times[end - 1]), value, low, high))
    return found


def running_peaks(forecast: Sequence[Sequence[float]]) -> list[PeakUntil]:
    """Return the running maximum of a forecast's (time, value, low, high) rows, sampled at about 60 times."""
    rows = np.asarray(forecast, dtype=np.float64)
    rows[:, 1:] = np.maximum.accumulate(rows[:, 1:], axis=0)
    stride = max(1, len(rows) // STEPS)
    sampled = rows[::-stride][::-1]  # counted from the end, so that the last row is included
    return [PeakUntil(*row) for row in sampled.tolist()]


def projected_peaks(plan: Plan, outlook: Outlook | None) -> list[PeakUntil]:
    """Return the highest load to expect until each of about 60 times in the planning period, or [] if the load is unknown.

    It comes from the forecast in `outlook`, or from the user's stated growth rate if that is higher or there is no forecast.
    Times are seconds since the epoch with a forecast, and months from today without one.
    """
    load = plan.intent.load
    levels = [LEVELS[name] for name in ("middle", "low", "high")]  # in the order of the fields of PeakUntil

    def grown(per_s: Quantity, years: float) -> list[float]:
        return [apply_growth(per_s, load.growth_per_year, years, level) for level in levels]

    peaks = []
    if outlook is not None:
        for peak in outlook.peaks or running_peaks(outlook.forecast):
            if plan.expected.uses_stated_growth:
                value, low, high = grown(outlook.today, (peak.at - outlook.begin) / YEAR_S)
                peak = PeakUntil(peak.at, max(peak.value, value), max(peak.low, low), max(peak.high, high))
            peaks.append(peak)
    elif load.per_s is not None:
        for step in range(STEPS + 1):
            months = 12 * plan.intent.years * step / STEPS
            peaks.append(PeakUntil(months, *grown(load.per_s, months / 12)))
    extra = estimate(load.extra_per_s)
    return [PeakUntil(at, value + extra.value, low + extra.low, high + extra.high) for at, value, low, high in peaks]


def growth_schedule(plan: Plan, outlook: Outlook | None) -> GrowthSchedule | None:
    """Return the times at which the growing load requires more nodes, or None if the load over time is unknown."""
    peaks = projected_peaks(plan, outlook)
    if not peaks:
        return None
    # Times are months from today without a measured load, and seconds since the epoch with one.
    begin = peaks[0].at if outlook is None else outlook.begin
    year_length = 12.0 if outlook is None else YEAR_S
    format_time = _format_month if outlook is None else outlook.format_time
    load_today = peaks[0].value if outlook is None else outlook.today
    nodes_today = nodes_needed(plan, "middle", load_today, 0.0) or plan.chosen.nodes
    expected = []  # (time, nodes needed)
    pessimistic = []
    for peak in peaks:
        years = (peak.at - begin) / year_length
        expected.append((peak.at, nodes_needed(plan, "middle", peak.value, years) or 0))
        pessimistic.append((peak.at, nodes_needed(plan, "high", peak.high, years) or 0))
    counts = sorted({nodes for _, nodes in expected + pessimistic if nodes > nodes_today})
    steps = [ScaleUpStep(count, _first_time(expected, count), _first_time(pessimistic, count)) for count in counts]
    return GrowthSchedule(nodes_today, tuple(steps), format_time)


def _first_time(nodes_over_time: Sequence[tuple[float, int]], count: int) -> float | None:
    return next((at for at, nodes in nodes_over_time if nodes >= count), None)


def _format_month(months: float) -> str:
    return f"month {ceil(months)}" if months else "today"


def nodes_needed(plan: Plan, scenario_name: str, per_s: float, years: float) -> int | None:
    """Return how many nodes of the plan's machine type are needed for `per_s` requests per second, `years` from today.

    `scenario_name` selects the "low", "middle" or "high" estimate of data size, topic throughput and request cost. Returns None
    if no number is enough.
    """
    load_scenario = scenario(plan.intent, scenario_name, LEVELS[scenario_name], per_s, years)
    found = count_nodes(plan.intent, plan.chosen.kind, load_scenario, plan.groups)
    return found.nodes if isinstance(found, NodeCount) else None


def max_load_after_losses(plan: Plan, nodes: int) -> float:
    """Return the most requests per second that `nodes` nodes serve after the worst failure that the capacity plan must survive.

    The nodes are of the plan's recommended machine type. The result is NaN if that type cannot meet the latency objective.
    """
    intent = plan.intent
    try:
        model = capacity.model(intent.demand, plan.chosen.kind, intent.objective, intent.utilisation_max, "value")
    except InputError:
        return float("nan")
    left = min(survivors(nodes, intent.site, case) for case in loss_cases(intent.survive))
    return model.max_load(left) if left else 0.0


def describe_schedule(plan: Plan, schedule: GrowthSchedule) -> str:
    """Return a few sentences on when today's node count stops being enough, and how many nodes are needed then."""
    kind = plan.chosen.kind.name
    format_time = schedule.format_time
    begin = f"Today's peak needs {schedule.today} × {kind}"
    if not schedule.steps:
        return f"{begin}, which is enough until the horizon."
    first = schedule.steps[0]
    last = schedule.steps[-1]
    likely = [(step.expected, step.nodes) for step in schedule.steps if step.expected is not None]
    if not likely:
        return f"{begin}, as does the expected load; at the high end, {last.nodes} from {format_time(first.earliest or 0.0)} on."
    first_at, _ = likely[0]
    last_at, last_nodes = likely[-1]
    first_nodes = max(nodes for at, nodes in likely if at == first_at)
    text = f"{begin}. From {format_time(first_at)} on"
    if first.earliest is not None and first.earliest != first_at:
        text += f" ({format_time(first.earliest)} at the earliest)"
    text += f" {first_nodes} are needed"
    if last_nodes > first_nodes:
        text += f", from {format_time(last_at)} on {last_nodes}"
    if last.nodes > last_nodes:
        text += f"; {last.nodes} at the high end of the forecast"
    text += "."
    if days := plan.intent.lead_time_days:
        text += f" An order takes {days:g} day{'s' if days != 1 else ''}: place it that much earlier."
    return text


def schedule_table(plan: Plan, schedule: GrowthSchedule) -> Table:
    """Return a table of when the cluster must grow, with a row per node count: its cost, when it is needed, and its capacity."""
    shown = schedule.steps
    if len(shown) > ROWS_MAX:
        shown = tuple(shown[round(index * (len(shown) - 1) / (ROWS_MAX - 1))] for index in range(ROWS_MAX))
    rows = []
    for nodes, expected, earliest in (ScaleUpStep(schedule.today, None, None), *shown):
        dates = ["–" if at is None else schedule.format_time(at) for at in (expected, earliest)]
        if nodes == schedule.today:
            dates = ["today", ""]
        max_load = max_load_after_losses(plan, nodes)
        price = format_number(nodes * plan.chosen.kind.price_per_month)
        rows.append((str(nodes), price, *dates, format_number(max_load) if isfinite(max_load) else "–"))
    columns = (plan.chosen.kind.name, f"{plan.intent.currency} a month", "needed from", "at the earliest", "capacity, requests/s")
    return Table(columns, rows)
