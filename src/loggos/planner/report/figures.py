"""Builds the plots of a plan report, each as inline SVG with a caption."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import isfinite
from typing import Final, NamedTuple

import numpy as np

from loggos.lib.charts import charts
from loggos.lib.charts.charts import Line, ReferenceLine, StackedBar
from loggos.planner.maths import usl
from loggos.planner.plan import capacity
from loggos.planner.plan.formatting import format_number
from loggos.planner.plan.intent import estimate
from loggos.planner.plan.make import Plan, PlanOption
from loggos.planner.report.blocks import Plot, format_interval

CURVE_POINTS: Final = 60
RECENT_S: Final = 28 * 86_400.0  # today's peak is the highest load within this period
OPTIONS_SHOWN_MAX: Final = 8
TICKS_MAX: Final = 7  # on a time axis
POINTS_MAX: Final = 300  # longer series are downsampled to the maximum of each group


class PeakUntil(NamedTuple):
    """The highest load up to the future time `at`, with its interval."""

    at: float
    value: float
    low: float
    high: float


class Outlook(NamedTuple):
    """A measured load as (time, value) rows, and its forecast as (time, value, low, high) rows.

    `say` formats a time, and `findings` lists data quality problems. `peaks` optionally gives the running peak from the simulated
    paths, which is more accurate than the running maximum of the forecast.
    """

    history: Sequence[tuple[float, float]]
    forecast: Sequence[tuple[float, float, float, float]]
    say: Callable[[float], str]
    findings: Sequence[str] = ()
    peaks: Sequence[PeakUntil] = ()

    @property
    def begin(self) -> float:
        """The time at which the forecast period starts."""
        return self.history[-1][0] if self.history else self.forecast[0][0]

    @property
    def today(self) -> float:
        """The highest load of the last 28 days."""
        since = self.begin - RECENT_S
        return max((value for at, value in self.history if at > since), default=self.forecast[0][1])


def load_plot(
    plan: Plan,
    outlook: Outlook | None,
    path: Sequence[PeakUntil],
    levels: Sequence[ReferenceLine],
    moments: Sequence[ReferenceLine],
) -> Plot:
    """Plot the load over time. `path` is the running peak, `levels` marks capacities, and `moments` marks when they run out."""
    middle = plan.expected.load
    text = f"The expected peak at the horizon is {format_interval(middle, 'requests/s')}."
    if outlook is None:
        low, high = [one.low for one in path], [one.high for one in path]
        band = [Line("expected", [(at, value) for at, value, _, _ in path], low, high, dashed=True)]
        label = "load over the months ahead"
        return Plot(charts.line_chart(label, band, "months from now", "requests/s", levels, moments=moments), text)
    span = outlook.forecast[-1][0] - (outlook.history or outlook.forecast)[0][0]
    each, each_ahead = (rows_per_span(span / POINTS_MAX, rows) for rows in (outlook.history, outlook.forecast))
    lines = [Line("measured", downsample_max(outlook.history, each))] if outlook.history else []
    ahead, least, most = (downsample_max([(row[0], row[place]) for row in outlook.forecast], each_ahead) for place in (1, 2, 3))
    lines.append(Line("forecast", ahead, [value for _, value in least], [value for _, value in most], dashed=True))
    if plan.expected.is_grown:
        lines.append(Line("with the stated growth", [(at, value) for at, value, _, _ in path], dashed=True))
    text += f" Each measured point is the highest of {each} values." if each > 1 else ""
    named = date_ticks(lines[0].points[0][0], ahead[-1][0])
    drawn = charts.line_chart("load over time", lines, "", "requests/s", levels, outlook.say, x_ticks=named, moments=moments)
    return Plot(drawn, text)


def date_ticks(begin: float, end: float) -> list[ReferenceLine]:
    """Return ticks for a time axis at the starts of months, days or hours in UTC.

    The list is empty if the times are not dates.
    """
    if not 1e8 <= begin <= end <= 1e11:
        return []
    first, last = (int(np.datetime64(int(at), "s").astype("M8[M]").astype(np.int64)) for at in (begin, end))
    for each in (1, 2, 3, 6, 12, 24, 60):
        if 3 <= last - first <= TICKS_MAX * each:
            months = [np.datetime64(month, "M") for month in range(first + 1, last + 1) if month % each == 0]
            return [
                ReferenceLine(f"{_month(str(month))} {str(month)[:4]}", float(month.astype("M8[s]").astype(np.int64)))
                for month in months
            ]
    for hours in (1, 3, 6, 24, 48, 168, 336):
        if end - begin <= TICKS_MAX * hours * 3_600:
            step = hours * 3_600
            seconds = range(int(begin // step + 1) * step, int(end) + 1, step)
            texts = [str(np.datetime64(second, "s")) for second in seconds]
            days = [f"{int(text[8:10])} {_month(text)}" if hours >= 6 else "" for text in texts]
            clocks = [text[11:16] if hours < 24 else "" for text in texts]
            return [
                ReferenceLine(f"{day} {clock}".strip(), float(at)) for at, day, clock in zip(seconds, days, clocks, strict=True)
            ]
    return []


def _month(text: str) -> str:
    """Return the abbreviated name of the month of an ISO 8601 date."""
    return ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"][int(text[5:7]) - 1]


def rows_per_span(span: float, rows: Sequence[Sequence[float]]) -> int:
    """Return how many rows cover the time `span`, at least 1. A forecast may have longer steps than its history."""
    whole = rows[-1][0] - rows[0][0] if rows else 0.0
    return max(1, int(len(rows) * span / whole)) if whole else 1


def downsample_max(points: Sequence[tuple[float, float]], each: int) -> list[tuple[float, float]]:
    """Downsample to the maximum of each group of about `each` points, dated at the group's start.

    The groups have nearly equal sizes, so a short last group cannot make the line dip. The line is extended to the last time.
    """
    count = max(len(points) // each, 1)
    groups = [points[len(points) * number // count : len(points) * (number + 1) // count] for number in range(count)]
    found = [(group[0][0], max(value for _, value in group)) for group in groups]
    return found if len(groups[-1]) == 1 else [*found, (points[-1][0], found[-1][1])]


def latency_plot(plan: Plan) -> Plot | None:
    """Plot latency against load, with all nodes and after failures. Returns None if there is no latency to plot."""
    best, objective = plan.chosen, plan.intent.objective
    model = capacity.model(plan.intent.demand, best.kind, objective, plan.intent.utilisation_max, "value")
    if isinstance(model, capacity.ClusterUslModel):
        return None
    lines = []
    for name, nodes in dict.fromkeys(((f"{best.nodes} nodes", best.nodes), (f"{best.alive} left", best.alive))):
        if nodes:
            top = 1.25 * max(model.max_load(best.nodes), plan.expected.middle.per_s)
            loads = [top * (step + 1) / CURVE_POINTS for step in range(CURVE_POINTS)]
            values = [(at, model.latency_ms(at, nodes)) for at in loads]
            shown = [(at, value) for at, value in values if isfinite(value) and value <= 2.5 * objective.latency_ms]
            lines += [Line(name, shown, dashed=nodes != best.nodes)] if shown else []
    if not lines:
        return None
    text = (
        f"At {format_number(plan.expected.middle.per_s)} requests/s the {objective.words} is"
        f" {format_number(best.latency_ms.value)} ms, and"
    )
    text += f" {format_number(best.after_loss_ms.value)} ms after failures; the objective is {objective.latency_ms:g} ms."
    levels = [ReferenceLine("objective", objective.latency_ms)]
    return Plot(charts.line_chart("latency against load", lines, "requests/s", f"{objective.words}, ms", levels), text)


def cost_plot(plan: Plan) -> Plot:
    """Plot each option's monthly cost, split into required nodes and redundancy."""
    rows = [cost_bar(plan, option) for option in plan.options[:OPTIONS_SHOWN_MAX]]
    parts = ("serves the load", "redundancy")
    text = "The monthly cost of each option, split into the nodes that serve the load and those added for redundancy."
    return Plot(charts.stacked_bar_chart("cost of the options", parts, rows, f" {plan.intent.currency}"), text)


def cost_bar(plan: Plan, option: PlanOption) -> StackedBar:
    """Return the bar of one option in the cost plot."""
    price = option.kind.price_per_month
    alive = min(option.nodes, option.binding.alive)
    note = "(chosen)" if option is plan.chosen else f"(fails {', '.join(option.fails)})" if option.fails else ""
    return StackedBar(f"{option.nodes} × {option.kind.name}", (alive * price, (option.nodes - alive) * price), note)


def scaling_plot(plan: Plan) -> Plot | None:
    """Plot the load test and the scalability law fitted to it. Returns None if there was no load test."""
    law, points = plan.intent.demand.scaling, plan.points
    if law is None or points is None:
        return None
    alpha, beta, gamma = (estimate(getattr(law, key)).value for key in ("alpha", "beta", "gamma"))
    top = 2 * max(points.n)
    at = [1 + (top - 1) * step / CURVE_POINTS for step in range(CURVE_POINTS + 1)]
    curve = Line("scalability law", [(load, usl.usl(load, alpha, beta, gamma)) for load in at])
    over = "concurrent requests" if law.over == "requests" else "nodes"
    best = usl.peak(alpha, beta, gamma)
    text = f"gamma {format_number(gamma)}, alpha {alpha:.4g}, beta {beta:.4g}"
    if isfinite(best.load):
        text += f": the peak is {format_number(best.throughput_per_s)}/s at {format_number(best.load)} {over}"
    measured = list(zip(points.n, points.per_s, strict=True))
    return Plot(charts.scatter_chart("scalability law", measured, [curve], over, "requests/s"), text + ".")
