"""Renders the planning chapter's part of the HTML report."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from typing import Final

from loggos.lib.charts.charts import Line, line_chart
from loggos.planner.report import html, of_advice, of_plan
from loggos.planner.report.blocks import Report
from loggos.tour import lock_metrics
from loggos.tour.balancing_experiment import PolicyResult
from loggos.tour.lock_checks import Proof
from loggos.tour.planning import PlanningResults
from loggos.tour.report import proof_section, section, table

STEP_S: Final = 1.0  # the time step of the latency plot
COLUMNS: Final = ("policy", "mean", "p50", "p99", "at slow servers")


def side_rows(sides: Sequence[PolicyResult]) -> list[tuple[str, ...]]:
    """Return one table row per policy, for the terminal and the report."""
    rows = []
    for side in sides:
        spread = lock_metrics.percentiles(side.latencies_s)
        mean_s = sum(side.latencies_s) / max(1, len(side.latencies_s))
        times = (f"{1000 * seconds:,.0f} ms" for seconds in (mean_s, spread.p50, spread.p99))
        rows.append((side.contender.title, *times, f"{100 * side.slow_share():.0f} %"))
    return rows


def over_time(sides: Sequence[PolicyResult]) -> str:
    """Return a plot of each policy's mean latency per second."""
    drawn = []
    for side in sides:
        by_step: dict[int, list[float]] = {}
        for left_s, latency_s in zip(side.left_s, side.latencies_s, strict=True):
            by_step.setdefault(int(left_s / STEP_S), []).append(1000 * latency_s)
        points = [(STEP_S * step, sum(found) / len(found)) for step, found in sorted(by_step.items())]
        drawn.append(Line(side.contender.title, points or [(0.0, 0.0)]))
    return line_chart("mean latency of each second's requests", drawn, "seconds since the load began", "ms")


def theory_rows(results: PlanningResults) -> list[tuple[str, ...]]:
    """Return the table rows that compare the simulation with theory."""
    return [
        (str(one.choices), f"{one.simulated:.3f}", f"{one.theory:.3f}", f"{100 * (one.simulated / one.theory - 1):+.1f} %")
        for one in results.compared
    ]


def reported(report: Report) -> str:
    """Render one of the planner's reports as a part of this page."""
    return f"<h1>{escape(report.title)}</h1><p>{escape(report.answer)}</p>" + "".join(map(html.render_section, report.sections))


def planning_body(results: PlanningResults, proofs: Sequence[Proof]) -> str:
    """Return the chapter as HTML."""
    side = results.sides[0]
    slow = [speed for speed in side.speeds if speed < max(side.speeds)]
    intro = (
        "What a team asks before it builds: which components, how many machines, and which server gets the next request. "
        f"{len(side.speeds)} HTTP servers on this machine, {len(slow)} of them at {min(side.speeds):g} of the others' speed, "
        "served one load under each policy in the same seconds."
    )
    parts = [
        proof_section(proofs),
        section("Policies side by side", "The same requests at the same times; latency counts from when each was due.",
                table(COLUMNS, side_rows(results.sides)) + over_time(results.sides)),
        section("Choices against theory", "Mean time in service times; one balancer, 1,000 equal servers at load 0.9.",
                table(("choices", "simulated", "theory", "off by"), theory_rows(results))),
        reported(of_advice.report(results.advice)),
        reported(of_plan.report(results.plan)),
    ]  # fmt: skip
    return f'<h1>Planning and balancing</h1><p class="soft">{escape(intro)}</p>' + "".join(parts)
