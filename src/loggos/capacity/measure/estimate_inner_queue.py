"""Infers from latencies that requests wait at a pool or a lock inside a service. This module is pure.

A proxy limits such a service only once the wait keeps growing. It does not grow if a fixed number of visitors each wait for their
response, as in most load tests, so the proxy's queue stays empty. Three signs remain:

- `slower_than_at_first`: under a load that began at once, no request is as fast as the first ones, which found no queue (as in
  CoDel, RFC 8289).
- `evenly_paced`: responses come at the even pace of a whole number of workers, although most take far longer than the fastest. At
  a lock that is not fair, a few requests never wait, which hides the previous sign.
- `are_alike`: the rate and the requests in flight are as they were when the service was last saturated, even in an earlier
  revision.

A dependency that slows down lengthens the requests too. But the rate then follows the visitors, and not a ceiling.

A *step* is one row of the history, a *window* joins steps until it has enough requests, and a *run* is a stretch of consecutive
windows (estimate_steps.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate
from math import floor, isclose
from statistics import correlation, linear_regression, pstdev
from typing import Final

from loggos.capacity.measure.estimate_steps import FAILING, WAITING_MIN, Step, joined, quantile, runs_of

STEADY: Final = 0.01  # the share by which a constant number of visitors, or a ceiling, seems to vary

SLOWER: Final = 1.7  # the factor by which a queue must lengthen the fastest requests
FAIR_SPREAD: Final = 5  # the most that the median exceeds the fastest latency, if all requests pass through one fair queue
FIRST_BUSY_MIN: Final = 0.2  # the workers that the first requests' latency would keep busy at the later rate, by Little's law
FOLLOWING_WINDOWS: Final = 4  # the fewest that can show a correlation
FOLLOWING_CORRELATION: Final = 0.4
FOLLOWING_SLOPE_MIN: Final = 0.25  # of the rate over the requests in flight, both relative; it is 1 without a ceiling
FOLLOWING_SLOPE_MAX: Final = 2

PACED_WINDOWS_MIN: Final = 4  # the fewest that show a pace
PACED_WINDOWS_MAX: Final = 24  # the most over which it must hold
PACED_SLOWER: Final = 2.7  # the mean latency over a usual window's fastest; twice that suffices in two windows
PACE_DRIFT: Final = STEADY / 4  # of all responses, by which they may run ahead of an even pace
WORK_SHARE: Final = 0.8  # of the fastest latency, which a worker takes at least; the rest is overhead and rounding

ALIKE_WINDOWS: Final = 3
ALIKE_RATE: Final = 0.15  # the share by which the rate of the same visitors may differ
ALIKE_IN_FLIGHT: Final = 0.05  # the same for their requests in flight


def slower_than_at_first(steps: Sequence[Step], windows: Sequence[Step]) -> Iterator[Step]:
    """Yield the windows of a load whose every request was much slower than its first ones."""
    queueing = (
        window for window in windows if window.in_flight >= WAITING_MIN and FAIR_SPREAD * window.fastest_s >= window.p50_s
    )
    for run in runs_of(queueing):
        if _began_faster(run, steps) and not _follows_visitors(run[1:-1]):  # The load may cover only a part of the outer windows.
            yield from run


def _began_faster(run: Sequence[Step], steps: Sequence[Step]) -> bool:
    """Return whether a request at the start of a run was much faster than all later ones, yet kept a worker busy."""
    if len(run) < 2:
        return False
    first = run[0]
    later = joined(run[1:])
    start_s = first.time_s - 2 * first.seconds  # The load may have begun a little before the run.
    before = [step for step in steps if start_s - first.seconds <= step.time_s < start_s]
    has_begun_earlier = bool(before) and joined(before).in_flight > later.in_flight / 2
    if has_begun_earlier or not later.requests:
        return False
    start = (step for step in steps if start_s <= step.time_s < later.time_s)
    return any(FIRST_BUSY_MIN / later.requests <= step.fastest_s <= later.fastest_s / SLOWER for step in start)


def _follows_visitors(run: Sequence[Step]) -> bool:
    """Return whether the rate rose and fell with the requests in flight, as it does while there is no ceiling."""
    if len(run) < FOLLOWING_WINDOWS:
        return False
    whole = joined(run)
    if whole.served <= whole.requests / 2:
        return False
    in_flight = [window.in_flight / whole.in_flight for window in run]
    rates = [window.served / whole.served for window in run]
    if pstdev(in_flight) < STEADY or pstdev(rates) < STEADY:
        return False
    is_proportional = FOLLOWING_SLOPE_MIN < linear_regression(in_flight, rates).slope < FOLLOWING_SLOPE_MAX
    return is_proportional and correlation(in_flight, rates) > FOLLOWING_CORRELATION


def evenly_paced(windows: Sequence[Step]) -> Sequence[Step]:
    """Return the latest windows if their responses came as from workers that were never idle, while most requests waited.

    Without a queue, latencies that differ so much would make the count of responses wander away from an even pace.
    """
    latest = windows[-PACED_WINDOWS_MAX:]
    runs = runs_of(window for window in latest if window.in_flight >= WAITING_MIN and window.error_share < FAILING)
    if not runs:
        return ()
    last_run = runs[-1]
    is_ongoing = last_run[-1] in windows[-2:]
    run = last_run[1:]  # the load may have begun within the first window
    if not is_ongoing or len(run) < PACED_WINDOWS_MIN:
        return ()
    whole = joined(run)
    # By Little's law, this many requests would be in flight if all were as fast as a window's fastest.
    unqueued = sorted(whole.served * window.fastest_s for window in last_run)
    busy = unqueued[1]  # the second lowest, because one fast request may be chance
    have_waited = whole.in_flight >= PACED_SLOWER * min(2 * busy, quantile(unqueued, 0.5))
    workers = floor(busy * (1 + STEADY))
    is_whole_number = workers >= max(WORK_SHARE * busy, 1)
    if not is_whole_number or not have_waited:
        return ()
    # The responses by which the service is ahead of an even pace, after each window.
    ahead = [0.0, *accumulate((window.served - whole.served) * window.seconds for window in run)]
    is_even = max(ahead) - min(ahead) <= workers + 1 + PACE_DRIFT * whole.finished
    return run if is_even else ()


def are_alike(windows: Sequence[Step], other: Step) -> bool:
    """Return whether a load stayed at that of `other`, which bursts do not."""
    is_steady = all(isclose(window.in_flight, other.in_flight, rel_tol=ALIKE_IN_FLIGHT) for window in windows)
    whole = joined(windows or [other])
    is_same_rate = isclose(whole.requests, other.requests, rel_tol=ALIKE_RATE) and round(whole.replicas - other.replicas) == 0
    return is_steady and is_same_rate and other.in_flight >= WAITING_MIN
