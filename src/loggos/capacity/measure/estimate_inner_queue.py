"""Infers from latencies that requests wait at a pool or a lock inside a service. This module does no I/O.

The estimate of a service's capacity must know when the service was *saturated*: at a *ceiling* of its rate of responses. That
usually shows as a queue in the *proxy*, the load balancer in front of the service. But the proxy holds requests back only once
their latency keeps growing. The latency does not grow if a fixed number of visitors each wait for their
response, as in most load tests, so the proxy's queue stays empty. Three signs remain:

- `slower_than_at_first`: under a load that began at once, no request is as fast as the first ones, which found no queue (as in
  CoDel, RFC 8289).
- `evenly_paced`: responses come at the even pace of a whole number of workers, although most take far longer than the fastest. At
  a lock that is not fair, a few requests never wait, which hides the previous sign.
- `are_alike`: the rate and the requests in flight are as they were when the service was last saturated, even in an earlier
  revision.

A dependency that slows down lengthens the requests too. But the rate then follows the visitors, and not a ceiling.

A *step* is one row of metrics, a *window* joins steps until it has enough requests, and a *run* is a stretch of consecutive
windows (estimate_steps.py).

In a `Step`, `requests` and `served` are rates per second, `fastest_s` is the lowest latency, and `in_flight` is the mean number
of unfinished requests. With fewer than WAITING_MIN in flight, hardly any request can be waiting. A *worker* handles one request
at a time.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate
from math import floor, isclose
from statistics import correlation, linear_regression, pstdev
from typing import Final

from loggos.capacity.measure.estimate_steps import FAILING, WAITING_MIN, Step, joined, quantile, runs_of

STEADY: Final = 0.01  # A constant number of visitors, or a rate at its ceiling, varies by less than this share.

SLOWER: Final = 1.7  # the factor by which a queue must lengthen the fastest requests
FAIR_SPREAD: Final = 5  # If all requests pass through one fair queue, the median is at most this many times the fastest latency.
# A fast first request counts only if requests like it would keep this many workers busy at the later rate (by Little's law).
FIRST_BUSY_MIN: Final = 0.2
# The rate *follows* the visitors if it correlates with the requests in flight by more than FOLLOWING_CORRELATION, over at least
# FOLLOWING_WINDOWS, with a slope between the two bounds. Rate and requests are divided by their means, so the slope is 1
# without a ceiling.
FOLLOWING_WINDOWS: Final = 4
FOLLOWING_CORRELATION: Final = 0.4
FOLLOWING_SLOPE_MIN: Final = 0.25
FOLLOWING_SLOPE_MAX: Final = 2

PACED_WINDOWS_MIN: Final = 4  # the fewest windows that can show an even pace
PACED_WINDOWS_MAX: Final = 24  # Only this many of the latest windows are examined.
# Requests have waited if their mean latency is this many times the fastest latency of a typical window, or twice as many times
# the second lowest of the windows' fastest latencies.
PACED_SLOWER: Final = 2.7
PACE_DRIFT: Final = STEADY / 4  # The responses may deviate from an even pace by this share of their total.
WORK_SHARE: Final = 0.8  # A worker is busy for at least this share of the fastest latency. The rest is overhead and rounding.

ALIKE_WINDOWS: Final = 3  # the number of latest windows that the caller compares with an earlier saturation
ALIKE_RATE: Final = 0.15  # Two loads are alike if their rates differ by at most this share.
ALIKE_IN_FLIGHT: Final = 0.05  # Their requests in flight may differ by at most this share.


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
    # If half of the requests or more fail, the rate of responses shows nothing.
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
    # Workers that are never idle make `busy` a whole number, or slightly more because of overhead.
    workers = floor(busy * (1 + STEADY))
    is_whole_number = workers >= max(WORK_SHARE * busy, 1)
    if not is_whole_number or not have_waited:
        return ()
    # The responses by which the service is ahead of an even pace, after each window.
    ahead = [0.0, *accumulate((window.served - whole.served) * window.seconds for window in run)]
    # Each worker may be up to one response ahead at the end of a window, and one more response is tolerated.
    is_even = max(ahead) - min(ahead) <= workers + 1 + PACE_DRIFT * whole.finished
    return run if is_even else ()


def are_alike(windows: Sequence[Step], other: Step) -> bool:
    """Return whether `windows` have the rate and replicas of the load `other`, and each has as many requests in flight.

    A series of bursts does not pass, because its requests in flight vary from window to window.
    """
    is_steady = all(isclose(window.in_flight, other.in_flight, rel_tol=ALIKE_IN_FLIGHT) for window in windows)
    whole = joined(windows or [other])
    is_same_rate = isclose(whole.requests, other.requests, rel_tol=ALIKE_RATE) and round(whole.replicas - other.replicas) == 0
    return is_steady and is_same_rate and other.in_flight >= WAITING_MIN
