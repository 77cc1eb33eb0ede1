"""Generates arrival times for simulated requests, as iterators of non-decreasing seconds. Most of them are infinite.

`schedule_arrivals` passes them to the simulation's event queue one at a time, so an infinite iterator uses constant memory. Limit
one with `itertools.islice` or `itertools.takewhile`.

Source: Lewis and Shedler, Simulation of nonhomogeneous Poisson processes by thinning (1979).
"""

from __future__ import annotations

import itertools
import math
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence

from loggos.base.errors import InputError
from loggos.lib.event_simulation.distributions import Distribution, exponential
from loggos.lib.event_simulation.kernel import Kernel
from loggos.lib.event_simulation.randomness import RandomSource


def poisson(rate_per_s: float, rng: RandomSource) -> Iterator[float]:
    """Return an infinite iterator over the arrival times, in seconds, of a Poisson process with a constant rate."""
    if not 0.0 < rate_per_s < math.inf:
        raise InputError(f"a rate of {rate_per_s} arrivals per second: it must be above 0 and finite")
    return renewal(exponential(1.0 / rate_per_s), rng)


def renewal(gaps: Distribution, rng: RandomSource) -> Iterator[float]:
    """Return an infinite iterator over arrival times in seconds, with intervals drawn independently from `gaps`."""
    return _accumulated(gaps.sampler(rng))


def batches(times: Iterable[float], size: Callable[[], int]) -> Iterator[float]:
    """Yield each arrival time in `times` `size()` times, to simulate requests that arrive in bursts.

    Raises InputError if `size()` is negative.
    """
    for time_s in times:
        count = size()
        if count < 0:
            raise InputError(f"a batch of {count} arrivals at {time_s:g} s: the size must not be negative")
        for _ in range(count):
            yield time_s


def recorded(times_s: Sequence[float], *, speed_up: float = 1.0) -> Iterator[float]:
    """Return an iterator over the recorded arrival times `times_s`, shifted to start at 0 and divided by `speed_up`.

    Raises InputError if a time is not finite or is earlier than the previous one.
    """
    if not 0.0 < speed_up < math.inf:
        raise InputError(f"speed_up {speed_up}: it must be above 0 and finite")
    for index, time_s in enumerate(times_s):
        if not math.isfinite(time_s):
            raise InputError(f"recorded arrival {time_s} at index {index}: it must be a finite number of seconds")
        if index and time_s < times_s[index - 1]:
            raise InputError(
                f"recorded arrival at index {index} is {times_s[index - 1] - time_s:g} s before its predecessor: "
                "the clock was set back, or several recordings were joined; sort them, or cut at the gap"
            )
    first_s = times_s[0] if times_s else 0.0
    return ((time_s - first_s) / speed_up for time_s in times_s)


def thinned(rate_per_s: Callable[[float], float], rate_max_per_s: float, rng: RandomSource) -> Iterator[float]:
    """Return the arrival times of a Poisson process whose rate at each time is `rate_per_s(time)`, at most `rate_max_per_s`.

    Arrivals are generated at the maximum rate, and a matching share of them is dropped at random (thinning).
    """
    return _thinned(poisson(rate_max_per_s, rng), rate_per_s, rate_max_per_s, rng)


def piecewise(rates: Sequence[tuple[float, float]], rng: RandomSource, *, period_s: float = math.inf) -> Iterator[float]:
    """Return the arrival times of a Poisson process whose rate changes in steps, given as (start in seconds, rate per second).

    The first step must start at 0, and the steps repeat every `period_s` seconds. If they do not repeat and the last rate is 0,
    the arrivals end there. Raises InputError if the steps are out of order or a rate is negative.
    """
    starts = [start_s for start_s, _ in rates]
    if not rates or starts[0] != 0.0:
        raise InputError("piecewise rates: the first piece must start at 0 s")
    if any(later <= earlier for earlier, later in itertools.pairwise(starts)) or not starts[-1] < period_s:
        raise InputError(f"piecewise rates: the starts {starts} must increase and be within the period, {period_s} s")
    if min(rate for _, rate in rates) < 0.0:
        raise InputError("piecewise rates: a rate must not be negative")
    highest = max(rate for _, rate in rates)
    end_s = starts[-1] if rates[-1][1] == 0.0 and period_s == math.inf else math.inf

    def rate_per_s(time_s: float) -> float:
        within_s = time_s % period_s if period_s < math.inf else time_s
        return rates[bisect_right(starts, within_s) - 1][1]

    candidates = itertools.takewhile(lambda time_s: time_s < end_s, poisson(highest, rng))
    return _thinned(candidates, rate_per_s, highest, rng)


def schedule_arrivals(kernel: Kernel, times: Iterable[float], action: Callable[[float], object]) -> None:
    """Schedule `action(time)` in the simulation `kernel` at each of `times`.

    Each time is read only when the previous one is reached.
    """
    source = iter(times)

    def arrive(time_s: float) -> None:
        later_s = next(source, None)
        if later_s is not None:
            kernel.at(later_s, arrive, later_s)
        action(time_s)

    first_s = next(source, None)
    if first_s is not None:
        kernel.at(first_s, arrive, first_s)


def _accumulated(gap: Callable[[], float]) -> Iterator[float]:
    time_s = 0.0
    while True:
        time_s += gap()
        yield time_s


def _thinned(
    candidates: Iterable[float], rate_per_s: Callable[[float], float], rate_max_per_s: float, rng: RandomSource
) -> Iterator[float]:
    uniform = rng.random
    for time_s in candidates:
        rate = rate_per_s(time_s)
        if not 0.0 <= rate <= rate_max_per_s:
            raise InputError(
                f"a rate of {rate} per second at {time_s:g} s: it must be between 0 and the maximum, {rate_max_per_s}"
            )
        if uniform() * rate_max_per_s < rate:
            yield time_s
