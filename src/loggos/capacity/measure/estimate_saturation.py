"""Finds the times at which a service could serve no more than it did. This module is pure.

The evidence is the proxies' queue: all requests wait in it, or it sheds some. Latencies prove nothing, because a report or a long
poll is slow at any load. Further signs cover what never reaches that queue:

- The CPU is at the `cpu_limit`, or at the one core of a Python process, while the few waiting requests fit into the replicas.
- Connections keep waiting in the listen queue, for the same reason.
- The service itself rejects all load beyond a level that it keeps serving.
- Requests are in flight, and none is answered.
- A fixed number of visitors wait at a pool or a lock inside the service (estimate_inner_queue.py).

docs/decisions/capacity.md says how many simulated histories each of them decides.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from math import sqrt
from statistics import median, pvariance
from typing import Final

from loggos.capacity.measure.estimate_inner_queue import ALIKE_WINDOWS, are_alike, evenly_paced, slower_than_at_first
from loggos.capacity.measure.estimate_steps import FAILING, QUIET_S, WAITING_MIN, WINDOW_REQUESTS, Step, joined, quantile, runs_of
from loggos.protocols.service_watch import DELAYED_S, UNANSWERED_S

LASTING_S: Final = 10  # a shorter queue is a burst
NEARLY_ALL: Final = 0.9
NEAR_TOP: Final = 0.7  # of the highest rate
UNEVEN: Final = 1.5  # the highest rate of arrivals over their mean, from which a long step had both overloads and idle times

ONE_CORE: Final = (0.92, 1.08)  # what a process seems to use that has one core, and cannot use more
WAITING_FOR_CPU: Final = 2.5  # requests in flight for each busy core

QUEUED_MIN: Final = 0.75  # connections; with one visitor more than workers, the listen queue is empty now and then
BURST_MAX: Final = 5  # connections in the listen queue; more need not be steady

BUSY_WORKERS_MIN: Final = 0.4  # by Little's law; a saturated service has at least one, but medians are below means
REJECTED_MIN: Final = 5  # requests in a window; fewer are chance
HIGHER: Final = 1.1  # the factor from which a load is above another, apart from chance
BAD_QUANTILE: Final = 0.75  # of the windows' shares of errors
COPING: Final = 0.2  # of that share, below which a window has coped with its load
BROKEN: Final = 0.75  # the share of errors from which successes are too few to show a ceiling
CEILING_WINDOWS: Final = 4
CEILING_VARIANCE: Final = 8  # how many times more the errors must vary than the successes

OVERDUE: Final = 3  # times the slowest earlier latency, after which a request hangs
TUNNELS_GROWTH: Final = 2  # the factor by which WebSockets and the like may become more
SILENCE_S_MAX: Final = 2 * QUIET_S  # the proxy ends a request that hangs for longer, but not a tunnel


def saturated_runs(steps: Sequence[Step], windows: Sequence[Step], earlier: Sequence[Step], cpu_limit: float) -> list[list[Step]]:
    """Return the runs of consecutive `windows` in which the service was saturated. `cpu_limit` is in cores, or 0.

    `earlier` has the windows of earlier revisions.
    """
    found = _with_signs(steps, windows, cpu_limit)
    found.update(evenly_paced(windows))
    latest = windows[-ALIKE_WINDOWS:]
    known = runs_of(sorted(found or _with_signs(steps, earlier, 0)))
    if known and len(latest) == ALIKE_WINDOWS and are_alike(latest, joined(known[-1])):
        found.update(latest)
    return runs_of(sorted(found))


def _with_signs(steps: Sequence[Step], windows: Sequence[Step], cpu_limit: float) -> set[Step]:
    # A sample has the replicas that were ready at its end, so those that were added have served for only a part of it.
    grown = {later for earlier, later in pairwise(windows) if round(later.replicas - earlier.replicas) > 0}
    found = {one for one in windows if one not in grown and _has_standing_queue(one)}
    found.update(one for one in windows if cpu_bound(one, cpu_limit))
    found.update(_with_listen_queue(windows))
    found.update(slower_than_at_first(steps, windows))
    unshed = [one for one in windows if not one.refused]
    found.update(_rejecting_above_usual(unshed))
    found.update(_rejecting_at_ceiling(unshed))
    return {one for run in runs_of(sorted(found)) if sum(one.seconds for one in run) >= LASTING_S for one in run}


def _has_standing_queue(window: Step) -> bool:
    """Return whether requests waited in the proxies throughout, so that the replicas served as much as they can."""
    were_replicas_busy = window.served > 0 and window.in_flight - window.waiting >= NEARLY_ALL * window.replicas
    is_mixed = window.seconds > QUIET_S and window.arrived_max > UNEVEN * window.arrived
    if not were_replicas_busy or is_mixed:
        return False
    # Most requests of a burst wait too, but its first ones do not (as in CoDel, RFC 8289).
    have_all_waited = window.delayed >= NEARLY_ALL * window.requests and window.fastest_s >= DELAYED_S
    return have_all_waited or window.shed >= FAILING * window.requests


def cpu_bound(step: Step, cpu_limit: float) -> str:
    """Return "cpu_limit" or "cpu" if requests had to wait for the CPU, or else ""."""
    cores = step.cpu / step.replicas
    if cpu_limit and cores >= NEARLY_ALL * cpu_limit and step.in_flight >= NEARLY_ALL * step.replicas:
        return "cpu_limit"
    uses_one_core = ONE_CORE[0] <= cores <= ONE_CORE[1] and cpu_limit <= ONE_CORE[1]
    requests_wait = step.in_flight >= WAITING_FOR_CPU * step.cpu
    return "cpu" if uses_one_core and requests_wait else ""


def _with_listen_queue(windows: Sequence[Step]) -> Iterator[Step]:
    """Yield the windows of a listen queue that was too long or too steady for a burst. The mean of a long step hides bursts."""
    for run in runs_of(one for one in windows if one.queued >= QUEUED_MIN and one.seconds <= QUIET_S):
        whole = joined(run)
        is_standing = whole.queued >= BURST_MAX or are_alike(run[1:], whole)
        if is_standing and len(run) >= ALIKE_WINDOWS:
            yield from run


def _rejecting_above_usual(windows: Sequence[Step]) -> Iterator[Step]:
    """Yield the windows whose errors came with a load that it never served without them, while it served as much as ever."""
    coping = [one for one in windows if one.error_share < FAILING and one.p50_s]
    if not coping:  # a short queue also rejects some bursts
        few = COPING * quantile((one.error_share for one in windows), BAD_QUANTILE)
        coping = [one for one in windows if one.error_share < max(few, FAILING)]
    replica_per_s = quantile((one.requests / one.replicas for one in coping), NEARLY_ALL)
    if not replica_per_s:
        return
    usual_s = median(one.p50_s for one in coping)
    for window in windows:
        if window.error_share < FAILING or window.errors * window.seconds < REJECTED_MIN:
            continue
        usual_per_s = replica_per_s * window.replicas
        is_higher = window.requests > usual_per_s * (HIGHER + 1 / sqrt(window.finished))
        is_busy = window.served * max(usual_s, window.p50_s) >= BUSY_WORKERS_MIN
        if is_higher and is_busy and window.served >= NEAR_TOP * usual_per_s:
            yield window


def _rejecting_at_ceiling(windows: Sequence[Step]) -> Iterator[Step]:
    """Yield the windows whose errors varied with the load, while the successes did not. A fault in the code makes both vary."""
    for run in runs_of(one for one in windows if FAILING <= one.error_share < BROKEN):
        whole = run[1:]  # the load may have begun within the first
        if len(whole) < CEILING_WINDOWS or joined(whole).in_flight < 2 * BUSY_WORKERS_MIN:
            continue
        if CEILING_VARIANCE * pvariance([one.served for one in whole]) < pvariance([one.errors for one in whole]):
            yield from run


def is_hanging(steps: Sequence[Step]) -> bool:
    """Return whether the latest requests get no response, although earlier ones did."""
    last = max((at for at, one in enumerate(steps) if _is_answering(one)), default=-1)
    if last == len(steps) - 1:
        return False
    silent = joined(steps[last + 1 :])
    if silent.seconds < LASTING_S or steps[-1].in_flight < WAITING_MIN:
        return False
    if silent.shed > silent.requests / 2:  # the replicas are full of requests that do not end
        return True
    if silent.errors > silent.requests / 2:
        return silent.p50_s >= UNANSWERED_S  # timeouts
    before = [one for one in steps[: last + 1] if one.time_s >= steps[last].time_s - QUIET_S]
    if not before:
        return False
    slowest_s = max(one.p99_s for one in before)
    tunnels = median(max(one.in_flight - one.requests * slowest_s, 0) for one in before)
    waited_s = silent.p50_s if silent.abandoned else silent.seconds
    may_be_tunnels = not silent.abandoned and silent.seconds > SILENCE_S_MAX
    is_overdue = waited_s > OVERDUE * slowest_s and not may_be_tunnels
    is_missed = joined(before).requests * silent.seconds >= WINDOW_REQUESTS
    return is_overdue and is_missed and steps[-1].in_flight >= TUNNELS_GROWTH * tunnels + WAITING_MIN


def _is_answering(step: Step) -> bool:
    """Return whether most of the requests that reached a replica were served."""
    return step.served > max(step.requests - step.shed, 0) / 2
