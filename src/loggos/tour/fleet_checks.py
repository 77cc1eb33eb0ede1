"""Checks what the tour's shop did on the fleet, and renders it as HTML. No check depends on how long anything took."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from html import escape
from typing import Any, Final, NamedTuple

from loggos.base.charts import charts
from loggos.capacity.impact.results import Impact
from loggos.tour import lock_metrics
from loggos.tour.lock_checks import CheckResult
from loggos.tour.lock_metrics import percentile
from loggos.tour.report import check_section, seconds_ms, section, table

STEP_S: Final = 0.5  # the time step of the throughput plot
PHASE_COLUMNS: Final = ("", "took", "orders", "failed", "p50", "p99")
PREDICTION_COLUMNS: Final = ("the API's CPU", "requests/s", "cores", "off by")
LOGS: Final = "the logs of the nodes and tasks"


class Order(NamedTuple):
    """One request, with its times since the chapter began. It has an `id` and the API's `version`, or else an `error`."""

    sent_s: float
    ended_s: float
    id: str = ""
    version: str = ""
    error: str = ""


class Phase(NamedTuple):
    """A part of the chapter. `kind` is the CSS class of its band in the plot."""

    name: str
    kind: str
    begin_s: float
    end_s: float


@dataclass
class FleetHistory:
    """What the chapter on the fleet observed. `plan` is the output of `loggos plan make --cluster --json`.

    `measured` has the API's requests per second and cores at the predicted load. The `nodes_*` are those of its ready replicas.
    """

    orders: list[Order] = field(default_factory=list)
    phases: dict[str, Phase] = field(default_factory=dict)
    events: list[tuple[float, str]] = field(default_factory=list)
    plan: dict[str, Any] = field(default_factory=dict)
    measured: tuple[float, float] | None = None
    killed_pid: int = 0
    pids_after_kill: list[int] = field(default_factory=list)
    lost_node: int = 0
    predicted: Impact | None = None  # by `loggos plan what-if`, just before that node's plug was pulled
    gone_nodes: list[int] = field(default_factory=list)  # whose machines the cluster then declared gone
    verdict_s: float = 0.0  # from the pulling of the plug until that verdict
    nodes_before_loss: list[int] = field(default_factory=list)
    nodes_after_loss: list[int] = field(default_factory=list)
    stored: set[str] = field(default_factory=set)  # the ids of the orders in the topic

    @property
    def cost(self) -> dict[str, Any] | None:
        """The plan's estimate for the API, if the history was enough for one."""
        return next((cost for cost in self.plan["costs"] if cost["service"] == "api"), None)

    def during(self, phase: Phase) -> list[Order]:
        """Return the orders that were placed during a phase."""
        return [order for order in self.orders if phase.begin_s <= order.sent_s < phase.end_s]


def run_checks(history: FleetHistory) -> list[CheckResult]:
    """Check the update, the recovery from each fault, and that no order was lost."""
    update = history.phases["update"]
    updating = history.during(update)
    errors = [f"{update.end_s - order.sent_s:.2f} s before its end: {order.error}" for order in updating if order.error]
    old = sum(order.version == "1" for order in history.orders if order.sent_s >= update.end_s)
    rolled = f"{len(errors)} of {len(updating):,} orders failed{f' ({errors[0]})' if errors else ''}"
    pids = history.pids_after_kill
    restarted = f"process {history.killed_pid} was killed; then processes {_listed(pids)} were ready"
    before, after = history.nodes_before_loss, history.nodes_after_loss
    effects = history.predicted.effects if history.predicted else []
    predicted = next((each.replicas or 0 for each in effects if each.name == "api"), 0)
    has_moved = len(after) > 1 and predicted > 1 and history.lost_node not in after
    moved = (
        f"the what-if said that the API would have {predicted} replicas without node {history.lost_node}; "
        f"it went from nodes {_listed(before)} to {_listed(after)}"
    )
    confirmed = {order.id for order in history.orders if order.id}
    kept = f"{len(confirmed & history.stored):,} of {len(confirmed):,} are in the topic"
    return [
        CheckResult("the update failed no request", not errors and not old, f"{rolled}; version 1 served {old} after it", LOGS),
        CheckResult("the killed replica came back", len(pids) > 1 and history.killed_pid not in pids, restarted, LOGS),
        CheckResult("only the dead machine was declared gone", history.gone_nodes == [history.lost_node], _plug(history), LOGS),
        CheckResult("the lost node's replica moved, as predicted", has_moved, moved, LOGS),
        CheckResult("no confirmed order was lost", bool(confirmed) and confirmed <= history.stored, kept, LOGS),
    ]


def _plug(history: FleetHistory) -> str:
    """Return what the pulled plug cost the customers whose orders were under way, or were placed until the shop had recovered."""
    phase = history.phases["node"]
    orders = [order for order in history.orders if order.ended_s >= phase.begin_s and order.sent_s < phase.end_s]
    longest_s = max((order.ended_s - order.sent_s for order in orders), default=0.0)
    failed = sum(not order.id for order in orders)
    lost = sum(order.id not in history.stored for order in orders if order.id)
    return (
        f"node {_listed(history.gone_nodes)}, after {history.verdict_s:.1f} s; of {len(orders):,} orders meanwhile, "
        f"the slowest took {longest_s:.1f} s, {failed:,} failed, and {lost:,} confirmed ones were lost"
    )


def _listed(numbers: Sequence[int]) -> str:
    return " and ".join(map(str, numbers))


def phase_rows(history: FleetHistory) -> list[tuple[str, ...]]:
    """Return each phase's duration, its counts of orders, and the latency of those that succeeded."""
    rows: list[tuple[str, ...]] = []
    for number, phase in enumerate(history.phases.values(), 1):
        orders = history.during(phase)
        waits = [order.ended_s - order.sent_s for order in orders if order.id]
        counts = (f"{len(orders):,}", f"{len(orders) - len(waits):,}")
        latency = (seconds_ms(percentile(waits, share)) if waits else "" for share in (0.5, 0.99))
        rows.append((f"{number}  {phase.name}", f"{phase.end_s - phase.begin_s:.1f} s", *counts, *latency))
    return rows


def prediction_rows(history: FleetHistory) -> list[tuple[str, ...]]:
    """Return the API's CPU as the plan found it, as it predicted it, and as it then was. There are none without a prediction."""
    cost = history.cost
    if cost is None or history.measured is None:
        return []
    per_s, cores = history.measured
    predicted = cost["predicted_cores"]
    error = f"{100 * (predicted / cores - 1):+.1f} %"
    return [
        ("in the history", f"{cost['requests_per_s']:.1f}", f"{cost['cores']:.3f}", ""),
        ("predicted at twice the load", f"{cost['predicted_requests_per_s']:.1f}", f"{predicted:.3f}", error),
        ("measured afterwards", f"{per_s:.1f}", f"{cores:.3f}", ""),
    ]


def fleet_body(history: FleetHistory, checks: Sequence[CheckResult]) -> str:
    """Return the HTML report's chapter on the fleet."""
    intro = (
        "One command deployed examples/shop to three nodes on this machine: an API, a stream worker, a singleton and a nightly "
        f"job. Customers placed {len(history.orders):,} orders through the proxy, while the load was doubled, the API was "
        "updated, a replica was killed, and a node's plug was pulled."
    )
    marks = [
        charts.TimeSpan(str(number), phase.begin_s, phase.end_s, phase.kind, phase.name)
        for number, phase in enumerate(history.phases.values(), 1)
    ]
    rates = lock_metrics.per_second(sorted(order.ended_s for order in history.orders if order.id), STEP_S)
    plot = charts.timeline_chart("orders confirmed per second", rates, STEP_S, marks)
    failures = "An order is not idempotent, so the proxy does not repeat one that was in flight on a replica that died."
    prediction = (
        "The command loggos plan make --cluster predicted this from seconds of history, before the load rose. "
        "The error is not checked, because it depends on what else this machine was doing."
    )
    rows = prediction_rows(history)
    predicted = table(PREDICTION_COLUMNS, rows) if rows else "<p>The history had too few samples for a prediction.</p>"
    parts = [
        check_section(checks),
        section("Orders confirmed per second", "The numbers of the bands are those of the next table.", plot),
        section("Each phase", failures, table(PHASE_COLUMNS, phase_rows(history))),
        section("The planner's prediction", prediction, predicted),
        section("What happened", "", table(("at", "what"), [(f"{at_s:.1f} s", what) for at_s, what in history.events], (1,))),
    ]
    return f'<h1>A shop on the fleet</h1><p class="soft">{escape(intro)}</p>' + "".join(parts)
