"""Finds the times at which a service could serve no more than it did. This module is pure.

The evidence is the proxies' queue: all requests wait in it, or it sheds some. Latencies prove nothing, because a report or a long
poll is slow at any load. Further signs cover what never reaches that queue:

- The CPU is at the `cpu_limit`, or at the one core of a Python process, while the few waiting requests fit into the replicas.
- Connections keep waiting in the listen queue, for the same reason.
- The service itself rejects all load beyond a level that it keeps serving.
- Requests are in flight, and none is answered.
- A fixed number of visitors wait at a pool or a lock inside the service (estimate_inner_queue.py).

A *step* is one row of the history, a *window* joins steps until it has enough requests, and a *run* is a stretch of consecutive
windows (estimate_steps.py). Each sign is needed for some of the histories in tests/capacity/measure/test_estimate.py.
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

ONE_CORE_MIN: Final = 0.92  # A process that has one core, and cannot use more, seems to use between these many.
ONE_CORE_MAX: Final = 1.08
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
    saturated = _with_signs(steps, windows, cpu_limit)
    saturated.update(evenly_paced(windows))
    # The latest windows count too if they look like the last known saturation, which may be that of an earlier revision.
    latest = windows[-ALIKE_WINDOWS:]
    known_runs = runs_of(sorted(saturated or _with_signs(steps, earlier, cpu_limit=0)))
    if known_runs and len(latest) == ALIKE_WINDOWS and are_alike(latest, joined(known_runs[-1])):
        saturated.update(latest)
    return runs_of(sorted(saturated))


def _with_signs(steps: Sequence[Step], windows: Sequence[Step], cpu_limit: float) -> set[Step]:
    """Return the windows that show any sign of saturation, as long as the signs last for LASTING_S."""
    # A sample has the replicas that were ready at its end, so those that were added have served for only a part of it.
    grown = {later for earlier, later in pairwise(windows) if round(later.replicas - earlier.replicas) > 0}
    signs = {window for window in windows if window not in grown and _has_standing_queue(window)}
    signs.update(window for window in windows if cpu_bound(window, cpu_limit))
    signs.update(_with_listen_queue(windows))
    signs.update(slower_than_at_first(steps, windows))
    unshed = [window for window in windows if not window.refused]
    signs.update(_rejecting_above_usual(unshed))
    signs.update(_rejecting_at_ceiling(unshed))
    lasting = (run for run in runs_of(sorted(signs)) if sum(window.seconds for window in run) >= LASTING_S)
    return {window for run in lasting for window in run}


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
    uses_one_core = ONE_CORE_MIN <= cores <= ONE_CORE_MAX and cpu_limit <= ONE_CORE_MAX
    requests_wait = step.in_flight >= WAITING_FOR_CPU * step.cpu
    return "cpu" if uses_one_core and requests_wait else ""


def _with_listen_queue(windows: Sequence[Step]) -> Iterator[Step]:
    """Yield the windows of a listen queue that was too long or too steady for a burst. The mean of a long step hides bursts."""
    for run in runs_of(window for window in windows if window.queued >= QUEUED_MIN and window.seconds <= QUIET_S):
        whole = joined(run)
        is_standing = whole.queued >= BURST_MAX or are_alike(run[1:], whole)
        if is_standing and len(run) >= ALIKE_WINDOWS:
            yield from run


def _rejecting_above_usual(windows: Sequence[Step]) -> Iterator[Step]:
    """Yield the windows whose errors came with a load that it never served without them, while it served as much as ever."""
    coping = [window for window in windows if window.error_share < FAILING and window.p50_s]
    if not coping:  # a short queue also rejects some bursts
        few = COPING * quantile((window.error_share for window in windows), BAD_QUANTILE)
        coping = [window for window in windows if window.error_share < max(few, FAILING)]
    replica_per_s = quantile((window.requests / window.replicas for window in coping), NEARLY_ALL)
    if not replica_per_s:
        return
    usual_s = median(window.p50_s for window in coping)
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
    for run in runs_of(window for window in windows if FAILING <= window.error_share < BROKEN):
        full = run[1:]  # the load may have begun within the first window
        if len(full) < CEILING_WINDOWS or joined(full).in_flight < 2 * BUSY_WORKERS_MIN:
            continue
        served_variance = pvariance([window.served for window in full])
        if CEILING_VARIANCE * served_variance < pvariance([window.errors for window in full]):
            yield from run


def is_hanging(steps: Sequence[Step]) -> bool:
    """Return whether the latest requests get no response, although earlier ones did."""
    last_answering = max((index for index, step in enumerate(steps) if _is_answering(step)), default=-1)
    if last_answering == len(steps) - 1:
        return False
    silent = joined(steps[last_answering + 1 :])
    if silent.seconds < LASTING_S or steps[-1].in_flight < WAITING_MIN:
        return False
    if silent.shed > silent.requests / 2:  # the replicas are full of requests that do not end
        return True
    if silent.errors > silent.requests / 2:
        return silent.p50_s >= UNANSWERED_S  # timeouts
    before = [step for step in steps[: last_answering + 1] if step.time_s >= steps[last_answering].time_s - QUIET_S]
    if not before:
        return False
    slowest_s = max(step.p99_s for step in before)
    # What was in flight beyond what the latencies explain are *tunnels*, such as WebSockets, which stay open without hanging.
    tunnels = median(max(step.in_flight - step.requests * slowest_s, 0) for step in before)
    waited_s = silent.p50_s if silent.abandoned else silent.seconds
    may_be_tunnels = not silent.abandoned and silent.seconds > SILENCE_S_MAX
    is_overdue = waited_s > OVERDUE * slowest_s and not may_be_tunnels
    were_responses_expected = joined(before).requests * silent.seconds >= WINDOW_REQUESTS
    exceeds_tunnels = steps[-1].in_flight >= TUNNELS_GROWTH * tunnels + WAITING_MIN
    return is_overdue and were_responses_expected and exceeds_tunnels


def _is_answering(step: Step) -> bool:
    """Return whether most of the requests that reached a replica were served."""
    return step.served > max(step.requests - step.shed, 0) / 2
