"""Works out a service's headroom from its measurement and its history. This module is pure.

The history gives a replica's *peak*, the rate at which it would never be idle: the rate at which it saturated, or else the one
to which its rising latency or its CPU points. Without any of these, one worker is assumed, which gives a lower bound. The load
within the objective is the peak less a reserve for bursts, by Kingman's approximation of the time in the queue.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from math import inf, log, sqrt
from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.base.plurals import counted
from loggos.capacity.measure.estimate_saturation import NEAR_TOP, cpu_bound, is_hanging, saturated_runs
from loggos.capacity.measure.estimate_steps import FAILING, WINDOW_REQUESTS, Step, joined, quantile, runs_of, windows_of
from loggos.fleet.specs.goal import Goal, goal_of
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.headroom import Headroom, figure, rate
from loggos.fleet.state.measurements import Measurement
from loggos.fleet.state.table_rows import Revision

BUSY_QUANTILE: Final = 0.9
HOUR_S: Final = 3_600
LATEST_WINDOWS: Final = 12  # whose load counts by itself, so that a rise shows at once
HELD_S: Final = 30  # for which a load must have been served; a shorter burst may only have filled a backend's queue
UTILISATION: Final = (0.3, 0.9)  # the range within which the approximation is used
KNEE: Final = 1.3  # the factor by which the latency must have grown with the load
CONTRADICTED: Final = (0.75, 2.0)  # a measurement is not used if the history shows a rate outside this share of it
POOLING_POLICIES: Final = ("", "least_request")  # they send a request past a busy replica


class _Peak(NamedTuple):
    per_s: float
    limit: str
    evidence: str
    is_lower_bound: bool = False


def headroom_of(
    revision: Revision, replicas: int, steps: Sequence[Step], measurement: Measurement | None, measured: WorkloadSpec | None
) -> Headroom:
    """Return the headroom of a service at `revision`. `measured` is the specification that was measured, if it is known."""
    spec = revision.spec
    windows = windows_of(steps)
    loads = [one.requests for one in windows] or [one.requests for one in steps if one.requests]
    load = max(_busy(loads), _busiest_hour(steps))
    own = [one for one in windows if one.time_s * 1000 >= revision.wall_ms]
    runs = saturated_runs(steps, own, windows[: len(windows) - len(own)], spec.resources.cpu_limit_milli / 1000)
    found = _estimated(Headroom(service=spec.name, basis="unknown", replicas=replicas, load_per_s=load), spec, own, runs)
    if measurement is not None:
        stored = from_measurement(measurement, spec, measured, replicas)
        later = [one for one in own if stored.is_outdated or one.time_s * 1000 >= measurement.wall_ms]
        found = _reconciled(stored, found, 0 if runs else _held_per_s(later, goal_of(spec)), _saturated_per_s(runs))
    found = replace(found, held_per_s=_held_in_total_per_s(own, goal_of(spec)))
    if found.is_saturated:
        found = replace(found, evidence=f"{found.evidence} Its visitors may want more than the load that was counted.")
    if is_hanging([one for one in steps if (one.time_s + one.seconds) * 1000 >= revision.wall_ms]):
        hanging = f"{figure(steps[-1].in_flight)} requests are in flight, and it answers none."
        return replace(found, is_saturated=True, evidence=f"{hanging} {found.evidence}")
    return found


def behaviour_of(spec: WorkloadSpec) -> tuple[object, ...]:
    """Return the parts of a specification on which the capacity of a replica depends."""
    program = spec.code, spec.image, spec.build, spec.command, spec.environment
    return *program, spec.resources, spec.uses, spec.concurrency, goal_of(spec)


def from_measurement(measurement: Measurement, spec: WorkloadSpec, measured: WorkloadSpec | None, replicas: int) -> Headroom:
    """Return the headroom by a measurement alone, without a load."""
    is_outdated = measured is None or behaviour_of(measured) != behaviour_of(spec)
    per_s = measurement.requests_per_s
    how = "visitors' requests" if measurement.is_live else f"GETs of {', '.join(measurement.paths)}"
    evidence = f"One replica took {'at least ' * measurement.is_lower_bound}{rate(per_s)} when it was measured with {how}."
    if is_outdated:
        evidence += f" That was revision {measurement.revision}, whose code or settings differ: {_measure_again(spec)}."
    is_shared = measurement.limit == "shared" and not measurement.is_live  # all replicas wait in the same queue
    is_cpu = measurement.limit in ("cpu", "cpu_limit") and measurement.cpu_us > 0
    peak = min(spec.resources.cpu_limit_milli or 1000, 1000) * 1000 / measurement.cpu_us if is_cpu else 0.0
    return Headroom(
        service=spec.name,
        basis="measured",
        replicas=replicas,
        replica_per_s=per_s,
        is_lower_bound=measurement.is_lower_bound,
        limit=measurement.limit,
        shared=measurement.shared,
        shared_per_s=(per_s if is_shared else measurement.shared_milli / 1000) or None,
        evidence=evidence,
        is_outdated=is_outdated,
        reserve_per_s=min(max(peak - per_s, 0), per_s) * (spec.policy in POOLING_POLICIES),
    )


def _measure_again(spec: WorkloadSpec) -> str:
    return f"run `loggos plan measure {spec.name}`"


def _reconciled(stored: Headroom, estimate: Headroom, held_per_s: float, saturated_per_s: float) -> Headroom:
    """Return the measurement, unless the history knows better."""
    per_s = stored.replica_per_s or 0.0
    is_shared = estimate.shared_per_s is not None or (
        stored.shared_per_s is not None and estimate.load_per_s >= NEAR_TOP * stored.shared_per_s
    )
    has_limit = estimate.replica_per_s is not None and not estimate.is_lower_bound
    is_too_high = 0 < saturated_per_s < CONTRADICTED[0] * per_s and not is_shared
    is_too_low = held_per_s > per_s * (1 if stored.is_lower_bound else CONTRADICTED[1]) and estimate.replica_per_s is not None
    is_weaker = stored.is_outdated or (stored.is_lower_bound and (estimate.replica_per_s or 0) > per_s)
    if is_too_high or is_too_low or (is_weaker and has_limit):
        why = (
            "is of an earlier revision" if stored.is_outdated else "is a lower bound" if is_weaker else "does not agree with that"
        )
        note = f"The measurement of {rate(per_s)} {why}, and is not used."
        shared_per_s = estimate.shared_per_s or (None if stored.is_outdated else stored.shared_per_s)
        return replace(estimate, evidence=f"{estimate.evidence} {note}", shared=stored.shared, shared_per_s=shared_per_s)
    peak = 0.0 if is_shared or not estimate.reserve_per_s else (estimate.replica_per_s or 0) + estimate.reserve_per_s
    return replace(
        stored,
        load_per_s=estimate.load_per_s,
        is_saturated=estimate.is_saturated,
        shared_per_s=estimate.shared_per_s or stored.shared_per_s,
        evidence=f"{stored.evidence} {estimate.evidence}" if estimate.is_saturated else stored.evidence,
        reserve_per_s=stored.reserve_per_s or min(max(peak - per_s, 0), per_s),
    )


def _estimated(unknown: Headroom, spec: WorkloadSpec, windows: Sequence[Step], runs: Sequence[Sequence[Step]]) -> Headroom:
    goal = goal_of(spec)
    clean = sorted(
        (one for one in windows if one.served > (1 - FAILING) * one.requests and one.p50_s), key=lambda one: one.in_flight
    )
    if not runs and sum(one.finished for one in clean) < WINDOW_REQUESTS:
        return replace(
            unknown, evidence=f"This revision has served too few requests without errors to tell: {_measure_again(spec)}."
        )
    calm = joined(clean[: len(clean) // 4 + 1] or windows)
    if runs:
        peak = _saturation(spec, windows, runs)
        if calm.in_flight > min(one.in_flight for run in runs for one in run) / 2:  # a queue lengthened all known latencies
            served_s = min(calm.fastest_s, (calm.in_flight - calm.queued - calm.waiting) / (calm.requests or 1))
            alone_s = min(max(served_s, 1 / peak.per_s), calm.p50_s) if peak.per_s else calm.p50_s
            calm = calm._replace(p50_s=alone_s, p99_s=alone_s * min(calm.p99_s / (calm.p50_s or 1), 2.5) ** 2)
    elif goal.latency_s and calm.p99_s > 1.1 * goal.latency_s:  # the histogram's buckets add up to 9 %
        late = f"Even at its lowest load, with {figure(calm.in_flight)} in flight, requests take longer than the objective allows"
        return replace(unknown, evidence=f"{late}. To see whether they wait in a queue, {_measure_again(spec)}.")
    else:
        peak = _extrapolated(spec, clean, calm)
    per_s = peak.per_s * _utilisation(peak.per_s, calm, goal)
    if not runs:
        per_s = max(per_s, _held_per_s(windows, goal))
    shared_per_s = _shared_per_s(runs)
    most_per_s = min(peak.per_s * unknown.replicas, shared_per_s or inf)
    return replace(
        unknown,
        basis="estimated" if per_s else "unknown",
        replica_per_s=per_s or None,
        is_lower_bound=peak.is_lower_bound,
        is_saturated=bool(runs) and _is_saturated(unknown, most_per_s, windows, runs),
        limit="shared" if shared_per_s else peak.limit,
        shared_per_s=shared_per_s,
        evidence=peak.evidence + f" More replicas did not raise the total above {rate(shared_per_s or 0)}." * bool(shared_per_s),
        reserve_per_s=max(peak.per_s - per_s, 0) * (spec.policy in POOLING_POLICIES),
    )


def _is_saturated(now: Headroom, most_per_s: float, windows: Sequence[Step], runs: Sequence[Sequence[Step]]) -> bool:
    """Return whether the present replicas are saturated, or are so at the busy load. A rare burst is not enough."""
    if runs[-1][-1] in windows[-2:] and runs[-1][-1].replicas > now.replicas - 0.5:
        return True
    saturated = {one for run in runs for one in run}
    busy = [one for one in windows if one.requests >= 0.9 * now.load_per_s and one.replicas < now.replicas + 0.5]
    return now.load_per_s >= UTILISATION[1] * most_per_s and 4 * len(saturated.intersection(busy)) >= len(busy) > 0


def _saturated_per_s(runs: Sequence[Sequence[Step]]) -> float:
    """Return what a replica served when the fewest were saturated, or 0."""
    fewest = min((run[0].replicas for run in runs), default=0)
    windows = [one for run in runs if run[0].replicas < fewest + 0.5 for one in run]
    # Without the proxy's queue, replicas work for visitors who have left, and that work is not counted.
    awaited = [one for one in windows if one.refused + one.abandoned - one.shed < FAILING * one.requests]
    return quantile((one.served / one.replicas for one in awaited), 0.5)


def _shared_per_s(runs: Sequence[Sequence[Step]]) -> float | None:
    """Return the total at which the service saturated, if more replicas brought less than a third of their share."""
    wholes = sorted(map(joined, runs), key=lambda one: one.replicas)
    if not wholes or not wholes[0].served or (more := wholes[-1].replicas / wholes[0].replicas) < 1.4:
        return None
    is_futile = wholes[-1].served / wholes[0].served - 1 < (more - 1) / 3
    return max(wholes[0].served, wholes[-1].served) if is_futile else None


def _saturation(spec: WorkloadSpec, windows: Sequence[Step], runs: Sequence[Sequence[Step]]) -> _Peak:
    worst = max((one for run in runs for one in run), key=lambda one: one.in_flight)
    limit = cpu_bound(worst, spec.resources.cpu_limit_milli / 1000) or ("waiting" if 0 < worst.cpu < worst.replicas / 4 else "")
    served = f"{counted(round(worst.replicas), 'replica')} served only {rate(worst.served)}"
    in_flight = f"{figure(worst.in_flight)} in flight"
    if worst.waiting >= 1:
        in_flight += f", {figure(worst.waiting)} of them waiting in the proxy"
    outcome = f"at a median latency of {figure(1000 * worst.p50_s)} ms"
    if worst.refused >= FAILING * worst.requests > 0:  # the latency would be that of the refusals
        outcome = f"and the proxy refused {100 * worst.refused / worst.requests:.0f} %"
    elif worst.error_share >= FAILING:
        outcome += f", and {100 * worst.error_share:.0f} % failed"
    lone_workers = (1 / one.p50_s for one in windows if one.p50_s and one.error_share < FAILING)
    per_s = _saturated_per_s(runs) or max(*(one.served / one.replicas for one in windows), 0, *lone_workers)
    saturated = {one for run in runs for one in run}
    per_s = max(per_s, quantile((one.served / one.replicas for one in windows if one not in saturated), 0.99) * 0.95)
    return _Peak(per_s, limit, f"With {in_flight}, {served}, {outcome}.")


def _extrapolated(spec: WorkloadSpec, clean: Sequence[Step], calm: Step) -> _Peak:
    """Return the peak of a replica that has never been saturated."""
    busy = joined(sorted(clean, key=lambda one: one.requests / one.replicas)[-(len(clean) // 10 + 1) :])
    per_s = busy.requests / busy.replicas
    mean_s = max(min(calm.in_flight / calm.requests, calm.p99_s), calm.p50_s / 1.1)  # tunnels are in flight too
    has_varied = per_s >= 1.5 * calm.requests / calm.replicas
    cpu_s = busy.cpu / busy.requests
    if has_varied:  # what a replica uses when it is idle is no cost of a request
        added = (busy.cpu / busy.replicas - calm.cpu / calm.replicas) / (per_s - calm.requests / calm.replicas)
        cpu_s = min(cpu_s, added) if added > 0 else cpu_s
    cpu_s = min(cpu_s, mean_s)
    cpu_limit = spec.resources.cpu_limit_milli / 1000
    cores = min(cpu_limit or 1, 1)
    if cpu_s and busy.cpu / busy.replicas <= 1.1 and (cpu_s >= cores * mean_s / 2 or cpu_s * per_s >= cores / 2):
        limit = "cpu_limit" if 0 < cpu_limit <= 1 else "cpu"
        has = f"its `cpu_limit` is {cores:g}" if limit == "cpu_limit" else "one process can use one core"
        by_cpu = cores / cpu_s if cpu_s * per_s >= cores / 2 else min(cores / cpu_s, max(1 / mean_s, per_s))
        return _Peak(by_cpu, limit, f"A request takes {figure(1000 * cpu_s)} ms of CPU, and {has}.")
    slower = busy.p50_s / calm.p50_s
    if has_varied and slower >= KNEE * busy.doubt * calm.doubt and per_s * mean_s >= 0.25:
        evidence = f"At {rate(per_s)} for each replica, requests take {figure(slower)} times as long as at a low load."
        return _Peak(per_s / _load_at(slower, per_s * mean_s, _variability(calm)), "", evidence)
    evidence = f"Its load has shown no limit. One worker could serve this much at {figure(1000 * mean_s)} ms for each request."
    in_flight = f"{figure(busy.in_flight / busy.replicas)} in flight for each replica"
    is_compared = calm.in_flight / calm.replicas <= busy.in_flight / busy.replicas / 2 and slower < KNEE
    if per_s * mean_s > 1 and is_compared:
        evidence = f"Its load has shown no limit, at up to {in_flight}."
    elif per_s * mean_s > 1:
        evidence = f"With {in_flight}, it may be saturated. To tell slow requests from a queue, {_measure_again(spec)}."
    return _Peak(1 / mean_s, "", evidence, is_lower_bound=True)


def _load_at(slower: float, busy_workers: float, variability: float) -> float:
    """Return the utilisation at which a queue makes requests `slower`, by Sakasegawa's approximation (1977)."""

    def waiting(percent: int) -> float:
        share = percent / 100
        workers = max(busy_workers / share, 1)
        return float(variability * share ** (sqrt(2 * workers + 2) - 1) / (workers * (1 - share)))

    return (1 + bisect_left(range(1, 99), slower - 1, key=waiting)) / 100


def _variability(calm: Step) -> float:
    """Return Kingman's factor for random arrivals: 0.5 if all requests take equally long, and 1 for exponential times."""
    return (1 + min(calm.spread / 0.81, 2) ** 2) / 2


def _utilisation(peak_per_s: float, calm: Step, goal: Goal) -> float:
    """Return the share of its peak up to which a replica holds the objective."""
    allowed_s = goal.latency_s or max(goal.planning_latency_s, 3 / (peak_per_s or 1))
    waiting_s = max(allowed_s - calm.p50_s, allowed_s / 2)
    reserve_per_s = -log(max(1 - goal.availability, 1e-6)) * _variability(calm) / waiting_s
    return min(max(1 - reserve_per_s / (peak_per_s or 1), UTILISATION[0]), UTILISATION[1])


def _within_objective(windows: Sequence[Step], goal: Goal) -> list[Step]:
    allowed_s = goal.latency_s or max(goal.planning_latency_s, KNEE * quantile((one.p99_s for one in windows), 0.25))
    return [one for one in windows if one.served >= goal.availability * one.requests and one.p99_s <= allowed_s]


def _held_per_s(windows: Sequence[Step], goal: Goal) -> float:
    """Return a high rate that each replica served within the objective, or 0."""
    return _busy([one.requests / one.replicas for one in _within_objective(windows, goal)])


def _held_in_total_per_s(windows: Sequence[Step], goal: Goal) -> float:
    """Return the highest rate that all replicas together served within the objective for HELD_S, or 0."""
    highest = 0.0
    for run in runs_of(_within_objective(windows, goal)):
        for start, first in enumerate(run):
            last = bisect_left(run, first.time_s + HELD_S, lo=start, key=lambda one: one.time_s + one.seconds)
            if last < len(run):
                stretch = run[start : last + 1]
                highest = max(highest, sum(one.finished for one in stretch) / sum(one.seconds for one in stretch))
    return highest


def _busy(rates: Sequence[float]) -> float:
    return max(quantile(rates, BUSY_QUANTILE), quantile(rates[-LATEST_WINDOWS:], BUSY_QUANTILE))


def _busiest_hour(steps: Sequence[Step]) -> float:
    """Return the mean rate of the busiest hour. A daily peak of an hour or two is too rare for BUSY_QUANTILE."""
    sums = [0, *accumulate(one.finished for one in steps)]
    ends = (bisect_left(steps, first.time_s + HOUR_S, key=lambda one: one.time_s) for first in steps)
    return max((sums[end] - sums[start] for start, end in enumerate(ends)), default=0) / HOUR_S
