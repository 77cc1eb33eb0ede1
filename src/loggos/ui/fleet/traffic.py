"""Whether a routed service's visitors are served, and how much more it can take. The agents give the verdicts."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.capacity.planning.headroom import read_headroom
from loggos.fleet.api.views import Details, ReleaseView
from loggos.fleet.objectives.standing import Standing, Standings
from loggos.fleet.specs.goal import Goal, goal_of
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.headroom import Headroom
from loggos.ui.clients import Clients, from_fleet
from loggos.ui.history import CURRENT_USE, USE_AGE_S, Charts, Limit, Mark, Plot, read_charts
from loggos.ui.request import Request

STANDINGS: Final = from_fleet("objectives.standing", Standings)
HEADROOM_AGE_S: Final = 29.0  # an estimate reads a week of history


class Load(NamedTuple):
    """A workload's charts. Those of a routed service begin with `leading`, and it has a `goal`."""

    charts: Charts
    leading: Charts | None = None
    goal: Goal | None = None
    headroom: Headroom | None = None


def standings_of(request: Request) -> dict[str, Standing] | None:
    """Return the standing of each routed service that the user may view, or None if they cannot be read."""
    found = request.read_optional("Objectives", STANDINGS, age_s=USE_AGE_S)
    if found is None:
        return None
    outdated = [each for each in found.services if each.state == "met" and "Objectives" in request.gaps]
    unknown = [replace(each, state="unknown", summary="its requests cannot be read at present") for each in outdated]
    return {each.service: each for each in (*found.services, *unknown)}


def prefetch_use(request: Request) -> None:
    """Begin the reads of `standings_of` and `use_of`, each of which waits for the nodes that are down."""
    request.prefetch(STANDINGS, age_s=USE_AGE_S)
    request.prefetch(CURRENT_USE, age_s=USE_AGE_S)


def is_missed(standings: dict[str, Standing] | None, name: str) -> bool:
    """Return whether a service is known to miss its objective."""
    return standings is not None and name in standings and standings[name].state == "missed"


def release_marks(releases: Iterable[ReleaseView]) -> list[Mark]:
    """Return a mark for the beginning of each release."""
    return [_mark(each.wall_ms, f"release {each.number}", bool(each.failure)) for each in releases]


def revision_marks(details: Details) -> list[Mark]:
    """Return a mark for each revision of a workload."""
    failed = details.status.failed_revision
    return [_mark(each.wall_ms, f"revision {each.number}", each.number == failed) for each in details.revisions]


def _mark(wall_ms: int, label: str, has_failed: bool) -> Mark:
    return Mark(wall_ms / 1000, f"{label} failed" if has_failed else label, has_failed)


def read_load(request: Request, details: Details, marks: Sequence[Mark]) -> Load:
    """Return a workload's charts, with its limits as lines."""
    spec = details.spec
    if not spec.routes:
        return Load(read_charts(request, "service", [spec.name], _use_plots(spec), marks))
    goal = goal_of(spec)
    request.prefetch(_read_headroom, spec.name, age_s=HEADROOM_AGE_S)
    standings = standings_of(request)
    has_queue = standings is not None and spec.name in standings and standings[spec.name].has_queue
    first = _traffic_plots(goal, counts_misses=standings is not None, has_queue=has_queue)
    plots = [*first, *_use_plots(spec, has_queue=has_queue)]
    found = read_charts(request, "service", [spec.name], plots, marks, is_urgent=True)
    headroom = request.read_optional("Headroom", _read_headroom, spec.name, age_s=HEADROOM_AGE_S)
    leading = found.charts[: len(first)]
    if leading and headroom is not None:
        name = "capacity, at least" if headroom.is_lower_bound else f"{headroom.basis} capacity"
        leading[0] = dataclasses.replace(leading[0], limits=_limits((name, headroom.capacity_per_s)))
    rest = found._replace(charts=found.charts[len(first) :], ranges=[], notes=[])
    return Load(rest, found._replace(charts=leading), goal, headroom)


def _read_headroom(clients: Clients, name: str) -> Headroom:
    with clients.fleet() as fleet:
        return read_headroom(fleet, name)


def _limits(*limits: tuple[str, float | None]) -> tuple[Limit, ...]:
    return tuple(Limit(name, value) for name, value in limits if value)


def _traffic_plots(goal: Goal, *, counts_misses: bool, has_queue: bool) -> list[Plot]:
    """An agent of an earlier release rejects the metrics of misses and queues. An unanswered request may be a long poll."""
    misses = ("errors", "slow", "abandoned", "hanging") if goal.latency_s else ("errors",)
    unanswered = ("left", "abandoned", "hanging") if counts_misses else ()
    others = {metric: "no response" for metric in unanswered if metric not in misses}
    queue = {"delayed": "waited", "refused": "refused"} if has_queue else {}
    return [
        Plot("Traffic", {"requests": "requests", "errors": "failed", **queue}, dashed=tuple(queue), failures=("errors",)),
        Plot(
            "Errors",
            dict.fromkeys(misses, "failed or too slow" if goal.latency_s else "failed") | others,
            failures=misses,
            limits=_limits(("error budget", 100 * (1 - goal.availability))),
            share_of=("requests", "hanging") if counts_misses else ("requests",),
        ),
        Plot(
            "Latency",
            {"latency_p50": "median", "latency_p99": "99th percentile"},
            limits=_limits(("objective", goal.latency_s and 1000 * goal.latency_s)),
        ),
    ]


def _use_plots(spec: WorkloadSpec, *, has_queue: bool = False) -> list[Plot]:
    in_flight = {"in_flight": "all", "waiting": "waiting in the proxy"} if has_queue else {"in_flight": "mean"}
    own = spec.resources
    cpu = _limits(("limit", own.cpu_limit_milli / 1000), ("reserved", own.cpu_milli / 1000))
    return [
        Plot("CPU of a replica", {"replica_cpu": "busiest"}, limits=cpu),
        Plot("Memory of a replica", {"replica_memory": "peak"}, limits=_limits(("limit", own.memory_mib << 20)), is_peak=True),
        Plot("Tasks", {"replicas": "up"}),
        Plot("CPU of all replicas", {"cpu": "used"}),
        Plot("Memory of all replicas", {"memory": "used"}),
        Plot("Requests in flight", in_flight, is_optional=True),
    ]
