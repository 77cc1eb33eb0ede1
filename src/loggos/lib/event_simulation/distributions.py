"""Probability distributions of non-negative durations, each with its mean and squared coefficient of variation (cv²).

A distribution is immutable, and `sampler(rng)` returns a function that draws from it. Samplers use only `rng.random()`, so any
uniform source works, including a recorded or an antithetic one.

Sources: Law, Simulation Modeling and Analysis (5th ed.), chapter 8; Tijms, A First Course in Stochastic Models (2003), appendix B
(two-moment fits); Marsaglia and Tsang, A simple method for generating gamma variables (2000).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from loggos.base.errors import InputError
from loggos.lib.event_simulation.randomness import RandomSource

Sampler: TypeAlias = Callable[[], float]


@dataclass(frozen=True, slots=True)
class Distribution:
    """A distribution of durations. `cv2` is the variance divided by the squared mean."""

    name: str
    mean_s: float
    cv2: float
    sampler: Callable[[RandomSource], Sampler]


def deterministic(mean_s: float) -> Distribution:
    """Return a distribution that always gives `mean_s`."""
    _check_positive("mean", mean_s)
    return Distribution("deterministic", mean_s, 0.0, lambda _rng: lambda: mean_s)


def exponential(mean_s: float) -> Distribution:
    """Return an exponential distribution of durations with this mean."""
    _check_positive("mean", mean_s)

    def sampler(rng: RandomSource) -> Sampler:
        uniform = rng.random
        log = math.log
        return lambda: -mean_s * log(1.0 - uniform())

    return Distribution("exponential", mean_s, 1.0, sampler)


def erlang(mean_s: float, phases: int) -> Distribution:
    """Return an Erlang distribution of durations with this mean: the sum of `phases` identical exponential distributions."""
    _check_positive("mean", mean_s)
    if not 1 <= phases <= 256:  # with more, the product of the uniform numbers could underflow
        raise InputError(f"an Erlang distribution needs 1 to 256 phases, not {phases}: use gamma or deterministic for more")

    def sampler(rng: RandomSource) -> Sampler:
        uniform = rng.random
        log = math.log
        scale = -mean_s / phases
        counted = range(phases)

        def draw() -> float:
            product = 1.0
            for _ in counted:
                product *= 1.0 - uniform()
            return scale * log(product)

        return draw

    return Distribution(f"Erlang-{phases}", mean_s, 1.0 / phases, sampler)


def hyperexponential(mean_s: float, cv2: float) -> Distribution:
    """Return a mixture of two exponential distributions that contribute equally to the mean, for highly variable durations.

    `cv2` is the squared coefficient of variation, and must be at least 1.
    """
    _check_positive("mean", mean_s)
    if not 1.0 <= cv2 < math.inf:
        raise InputError(f"a hyperexponential cv² of {cv2}: it must be at least 1 and finite; below 1 use gamma or Erlang")
    short_probability = 0.5 * (1.0 + math.sqrt((cv2 - 1.0) / (cv2 + 1.0)))
    short_s = mean_s / (2.0 * short_probability)
    long_s = mean_s / (2.0 * (1.0 - short_probability))

    def sampler(rng: RandomSource) -> Sampler:
        uniform = rng.random
        log = math.log
        return lambda: (-short_s if uniform() < short_probability else -long_s) * log(1.0 - uniform())

    return Distribution("hyperexponential", mean_s, cv2, sampler)


def gamma(mean_s: float, cv2: float) -> Distribution:
    """Return a gamma distribution of durations with this mean and any positive squared coefficient of variation `cv2`."""
    _check_positive("mean", mean_s)
    _check_positive("cv²", cv2)
    shape = 1.0 / cv2
    raised = shape if shape >= 1.0 else shape + 1.0
    d = raised - 1.0 / 3.0
    c = 1.0 / math.sqrt(9.0 * d)
    scale_s = mean_s * cv2

    def sampler(rng: RandomSource) -> Sampler:
        uniform = rng.random
        normal = _normal(rng)

        def draw() -> float:
            value = 0.0
            while value == 0.0:  # each candidate is accepted with a probability above 0.95
                x = normal()
                v = (1.0 + c * x) ** 3
                if v > 0.0 and math.log(1.0 - uniform()) < 0.5 * x * x + d - d * v + d * math.log(v):
                    value = d * v
            if shape < 1.0:
                value *= (1.0 - uniform()) ** cv2
            return value * scale_s

        return draw

    return Distribution("gamma", mean_s, cv2, sampler)


def lognormal(mean_s: float, cv2: float) -> Distribution:
    """Return a lognormal distribution, which has a long tail but finite moments."""
    _check_positive("mean", mean_s)
    _check_positive("cv²", cv2)
    sigma = math.sqrt(math.log1p(cv2))
    mu = math.log(mean_s) - 0.5 * sigma * sigma

    def sampler(rng: RandomSource) -> Sampler:
        normal = _normal(rng)
        exp = math.exp
        return lambda: exp(mu + sigma * normal())

    return Distribution("lognormal", mean_s, cv2, sampler)


def bounded_pareto(low_s: float, high_s: float, shape: float) -> Distribution:
    """Return a heavy-tailed distribution between two bounds, whose tail falls like x^-shape."""
    _check_positive("lower bound", low_s)
    _check_positive("shape", shape)
    if not low_s < high_s < math.inf:
        raise InputError(f"Pareto bounds of {low_s} s and {high_s} s: the upper bound must be finite and above the lower one")
    rest = 1.0 - math.pow(low_s / high_s, shape)

    def moment(k: float) -> float:
        whole = shape * math.pow(low_s, shape) / rest
        if math.isclose(k, shape):
            return whole * math.log(high_s / low_s)
        return whole * (math.pow(low_s, k - shape) - math.pow(high_s, k - shape)) / (shape - k)

    def sampler(rng: RandomSource) -> Sampler:
        uniform = rng.random
        power = -1.0 / shape
        return lambda: low_s * math.pow(1.0 - uniform() * rest, power)

    mean_s = moment(1.0)
    return Distribution("bounded Pareto", mean_s, moment(2.0) / mean_s**2 - 1.0, sampler)


def recorded(durations_s: Sequence[float]) -> Distribution:
    """Return the empirical distribution of recorded durations.

    Raises InputError if there are none, one is negative or not finite, or all are 0.
    """
    values = tuple(durations_s)
    if not values:
        raise InputError("no recorded durations: give at least one")
    for index, value in enumerate(values):
        if not 0.0 <= value < math.inf:
            raise InputError(f"recorded duration {value} at index {index}: it must be finite and not negative")
    mean_s = math.fsum(values) / len(values)
    if mean_s == 0.0:
        raise InputError("all recorded durations are 0: nothing can be simulated with them; was the unit cut off?")
    variance = math.fsum((value - mean_s) ** 2 for value in values) / len(values)

    def sampler(rng: RandomSource) -> Sampler:
        uniform = rng.random
        count = len(values)
        return lambda: values[int(uniform() * count)]

    return Distribution("recorded", mean_s, variance / mean_s**2, sampler)


def from_moments(mean_s: float, cv2: float) -> Distribution:
    """Return a distribution of durations with this mean and this squared coefficient of variation (variance / mean²).

    It is constant if `cv2` is 0, gamma below 1, exponential at 1, and hyperexponential above.
    """
    if not 0.0 <= cv2 < math.inf:
        raise InputError(f"a cv² of {cv2}: it must be finite and not negative")
    if cv2 == 0.0:
        return deterministic(mean_s)
    if cv2 < 1.0:
        return gamma(mean_s, cv2)
    return exponential(mean_s) if cv2 == 1.0 else hyperexponential(mean_s, cv2)


def _normal(rng: RandomSource) -> Sampler:
    """Return a sampler of standard normal numbers, using the Box-Muller transform."""
    uniform = rng.random
    spare: list[float] = []

    def draw() -> float:
        if spare:
            return spare.pop()
        radius = math.sqrt(-2.0 * math.log(1.0 - uniform()))
        angle = math.tau * uniform()
        spare.append(radius * math.sin(angle))
        return radius * math.cos(angle)

    return draw


def _check_positive(what: str, value: float) -> None:
    if not 0.0 < value < math.inf:
        raise InputError(f"{what} {value}: it must be above 0 and finite")
