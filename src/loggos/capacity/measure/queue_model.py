"""Predicts from a replica's recent requests how many would be bad at another rate of random arrivals.

Counting bad requests is not enough: a short step has too few of them, and ends before a slowly growing queue is long. So the
replica is treated as a birth-death process whose *level* is the number of requests in flight. Two things are measured for each
level: the rate at which requests end, and the latencies of those that arrive. The first gives the share of the time at each
level under Poisson arrivals, which is also the share of the requests that arrive there.

- Every request is evidence, not only the bad ones, and the level may be capped.
- Above the levels that were seen, the replica is taken to get no faster.
- The model is exact at the measured rate, whatever the distribution of service times. So steps count by how near their rate is.
- A shared machine's speed changes from one step to the next, and nearly all bad requests fall into its slow stretches. So each
  step has a speed, which scales its rates, and a prediction is the mean over a log-normal distribution of speeds.

`loggos plan measure` uses this model to find a replica's capacity. A *step* is some seconds of its load test at one rate. A
request is *bad* if it fails, or exceeds a given latency. A *band* is a range of neighbouring levels whose statistics are pooled.
The *cap* is the highest level that a step allowed.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from math import exp, inf, log, sqrt
from statistics import fmean
from typing import Final, NamedTuple

# The lowest level of each band. Levels up to 15 have a band each, and further bands grow by 15 %, to a level of about 500. The
# last value is also the most requests that a measurement has in flight.
BANDS: Final[tuple[int, ...]] = (*range(16), *(round(16 * 1.15**step) for step in range(26)))
# A step's weight is a Gaussian of log(step's rate / predicted rate), with this standard deviation.
NEARNESS: Final = 0.15
WEIGHT_MIN: Final = 0.02  # Even a distant step has this weight, because it may be the only one that has seen a level.
# The highest bands are pooled until they hold this share of the ended requests, and at least TOP_REQUESTS_MIN of them.
TOP_SHARE: Final = 0.15
TOP_REQUESTS_MIN: Final = 20
RATIO_MAX: Final = 100.0  # bounds the ratio of the times at two adjacent levels, so that no power of that ratio overflows
CAP_MIN: Final = 3  # Time at a level below this counts even if the level is the cap, or too little time would be left.
ARRIVALS_MIN: Final = 20  # A band with fewer arrivals than this borrows the latencies of the bands below it.
# By chance alone, the logarithm of the speed of a step with n requests has the variance CHANCE / n. That is twice the variance of
# a Poisson process, because requests end in bursts.
CHANCE: Final = 2.0
FITS: Final = 2  # The steps' speeds and the bands' rates are fitted in turn this many times, after which little changes.
# A prediction averages over these speeds, which are given in standard deviations from the usual speed: -3 to 3.
DEVIATIONS: Final = tuple(half / 2 for half in range(-6, 7))
NEGLIGIBLE_SHARE: Final = 1e-7  # A band with less than this share of the time is left out of a prediction.


class Request(NamedTuple):
    """One request. Its latency counts from when it was due to be sent."""

    sent_s: float
    latency_s: float
    is_ok: bool = True


@dataclass(slots=True)
class _Band:
    """What happened at some neighbouring levels: the time spent there, and the requests that ended and arrived there."""

    time_s: float = 0.0
    ended: int = 0
    latencies_s: list[float] = field(default_factory=list)  # sorted, of the requests that arrived; infinite for a failure


class Step:
    """What a replica did from `from_s` until `until_s`, while it was offered `rate` requests a second.

    The time at the level `cap` says little about the replica, because the requests that would have ended it were held back.
    """

    def __init__(self, rate: float, requests: Iterable[Request], from_s: float, until_s: float, cap: float = inf) -> None:
        self.rate = rate
        self.span_s = until_s - from_s
        self.is_warm_up = False  # The search sets this for a cold replica's first steps, which then get the lowest weight.
        self.bands: defaultdict[int, _Band] = defaultdict(_Band)
        ended = self._fill_bands(requests, from_s, until_s, cap)
        self.latencies_s = sorted(latency_s for band in self.bands.values() for latency_s in band.latencies_s)
        self.served_per_s = ended / self.span_s
        self.offered_per_s = len(self.latencies_s) / (sum(band.time_s for band in self.bands.values()) or self.span_s)

    def _fill_bands(self, requests: Iterable[Request], from_s: float, until_s: float, cap: float) -> int:
        """Replay the arrivals and the ends of the requests in the order of time. Return how many ended within the step."""
        events = []  # the time, the change of the level, and for an arrival the latency
        for sent_s, latency_s, is_ok in requests:
            events.append((sent_s, 1, latency_s if is_ok else inf))
            events.append((sent_s + max(latency_s, 1e-6), -1, 0.0))
        level = 0
        ended = 0
        last_s = from_s
        for at_s, change, latency_s in sorted(events):
            if at_s >= from_s:
                band = self.bands[bisect_right(BANDS, level) - 1]
                is_below_cap = level < max(cap, CAP_MIN)
                if is_below_cap:
                    band.time_s += min(at_s, until_s) - last_s
                last_s = at_s
                if at_s >= until_s:
                    break
                if change > 0:
                    band.latencies_s.append(latency_s)
                else:
                    ended += 1
                    if is_below_cap:
                        band.ended += 1
            level += change
        self.bands[0].time_s += max(until_s - last_s, 0.0)
        for band in self.bands.values():
            band.latencies_s.sort()
        return ended

    def quantile_s(self, share: float) -> float:
        """Return a quantile of the latencies, or 0 if there was no request. A failure counts as infinite."""
        return self.latencies_s[min(int(share * len(self.latencies_s)), len(self.latencies_s) - 1)] if self.latencies_s else 0.0

    def bad(self, latency_s: float) -> int:
        """Return the number of requests that failed, or took longer than `latency_s`."""
        return len(self.latencies_s) - bisect_right(self.latencies_s, latency_s)


class QueueModel:
    """The replica as its `steps` show it, for predictions at `rate`. In some step a request must have ended.

    `drift` is how much the replica's speed varies between steps, as the standard deviation of its logarithm.
    """

    def __init__(self, steps: Sequence[Step], rate: float) -> None:
        self._rate = rate
        distances = [inf if step.is_warm_up else (log(step.rate / rate) / NEARNESS) ** 2 / 2 for step in steps]
        # Each step with its weight, which falls with the distance of its rate, and for each band the steps' data for it.
        self._steps = [
            (max(exp(min(distances) - distance), WEIGHT_MIN), step) for distance, step in zip(distances, steps, strict=True)
        ]
        self._bands = [
            [(weight, step.bands[number]) for weight, step in self._steps if number in step.bands] for number in range(len(BANDS))
        ]
        self._ending_per_s = self._ending_rates([1.0] * len(steps))
        self.top_per_s = self._ending_per_s[-1]  # the replica's throughput at the highest levels
        # A *turn* is the time that each request ahead in the queue adds to a latency.
        self._turn_s = 1 / max(self.top_per_s, *(step.served_per_s for step in steps))
        for _ in range(FITS):
            speeds, self.drift = self._speeds()
            self._ending_per_s = self._ending_rates(speeds)

    def _ending_rates(self, speeds: Sequence[float]) -> list[float]:
        """Return the rate at which requests end in each band at the usual speed, if the steps had these speeds."""
        ended = [sum(weight * band.ended for weight, band in bands) for bands in self._bands]
        times_s = [0.0] * len(BANDS)
        for (weight, step), speed in zip(self._steps, speeds, strict=True):
            for number, band in step.bands.items():
                times_s[number] += weight * speed * band.time_s
        top = len(BANDS) - 1  # The bands from `top` on share one rate, because each alone has too few requests.
        while top > 1 and sum(ended[top:]) < max(TOP_SHARE * sum(ended), TOP_REQUESTS_MIN):
            top -= 1
        rates = [(sum(ended[top:]) or 1) / (sum(times_s[top:]) or 1)] * len(BANDS)
        # A band in which no request has ended takes the rate of the band above it.
        for number in range(top - 1, 0, -1):
            rates[number] = ended[number] / times_s[number] if ended[number] else rates[number + 1]
        return rates

    def _speeds(self) -> tuple[list[float], float]:
        """Return the speed of each step, and the *drift*: the standard deviation of the speeds' logarithms.

        Neither includes what chance explains in so few requests.
        """
        counts = []
        logs = []  # of each step's ended requests over those that the usual speed would give
        for _, step in self._steps:
            # Adding 1 to both counts keeps the logarithm finite. Nothing can end in band 0, which is the idle replica.
            count = 1 + sum(band.ended for band in step.bands.values())
            expected = 1 + sum(band.time_s * self._ending_per_s[number] for number, band in step.bands.items() if number)
            counts.append(count)
            logs.append(log(count / expected))
        weights = [weight * count for (weight, _), count in zip(self._steps, counts, strict=True)]
        mean = fmean(logs, weights)
        chance = fmean([CHANCE / count for count in counts], weights)
        variance = max(fmean([(log_speed - mean) ** 2 for log_speed in logs], weights) - chance, 0.0)
        # A step with few requests is pulled towards the usual speed.
        speeds = [
            exp((log_speed - mean) * variance / (variance + CHANCE / count))
            for log_speed, count in zip(logs, counts, strict=True)
        ]
        return speeds, sqrt(variance)

    def bad_share(self, latency_s: float) -> float:
        """Return the share of the requests that would fail, or take longer than `latency_s`."""
        bad_at = cache(partial(self._bad_at, latency_s=latency_s))
        # A replica that is slower by some factor queues like one at the usual speed whose load is higher by that factor.
        shares = [self._bad_share_at(self._rate / exp(deviation * self.drift), bad_at) for deviation in DEVIATIONS]
        return fmean(shares, [exp(-(deviation**2) / 2) for deviation in DEVIATIONS])

    def _bad_share_at(self, rate: float, bad_at: Callable[[int], float]) -> float:
        """Return the share of bad requests at `rate` and the usual speed. `bad_at` gives that share for each band."""
        if rate >= self._ending_per_s[-1]:  # The queue would grow without bound.
            return 1.0
        shares = [1.0]  # of the time in each band, but for a constant factor
        last = 1.0  # the share of the time at the highest level so far, on the same scale
        for number in range(1, len(BANDS)):
            ratio = min(rate / self._ending_per_s[number], RATIO_MAX)
            levels = BANDS[number + 1] - BANDS[number] if number + 1 < len(BANDS) else inf
            # Each level has `ratio` times the share of the level below, so a band's share is the sum of a geometric series.
            series = levels if ratio == 1 else ratio * (1 - ratio**levels) / (1 - ratio)
            shares.append(last * series)
            last *= ratio**levels
            if last > 1:  # so that nothing overflows
                shares = [share / last for share in shares]
                last = 1.0
        total = sum(shares)
        return sum(share * bad_at(number) for number, share in enumerate(shares) if share > NEGLIGIBLE_SHARE * total) / total

    def level_max(self, latency_s: float, share: float) -> int:
        """Return the highest cap on requests in flight at which at most `share` of those in the top band exceed `latency_s`."""
        safe = [number for number in range(len(BANDS) - 1) if self._bad_at(number, latency_s, is_cautious=True) <= share]
        return BANDS[max(safe, default=0) + 1]

    def _bad_at(self, number: int, latency_s: float, *, is_cautious: bool = False) -> float:
        """Return the share of bad requests among those that arrive in a band.

        A band with too few arrivals borrows the latencies of lower bands, and adds the turns of the further requests ahead. With
        `is_cautious`, a borrowed latency grows in proportion to the level instead, which is the worst case.
        """
        arrivals = bad = 0.0
        for lower in range(number, -1, -1):
            # A request of the band `lower` would be bad in the band `number` if it took longer than `left_s`.
            left_s = latency_s - (BANDS[number] - BANDS[lower]) * self._turn_s
            if is_cautious and lower < number - 1:  # The adjacent band is exempt, or a cap could never rise.
                left_s = latency_s * (BANDS[lower] + 0.5) / (BANDS[number] + 0.5)
            for weight, band in self._bands[lower]:
                arrivals += weight * len(band.latencies_s)
                bad += weight * (len(band.latencies_s) - bisect_right(band.latencies_s, left_s))
            # Stop borrowing once there are enough arrivals, or if all of them were bad, as with a full listen queue.
            if arrivals >= ARRIVALS_MIN or bad == arrivals > 0:
                break
        return bad / arrivals if arrivals else 0.0
