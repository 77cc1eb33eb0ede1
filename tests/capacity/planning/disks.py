"""Seeded histories of a disk, in percent of its size, and their replay through the trend as the capacity check sees them."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from itertools import accumulate
from random import Random

from loggos.capacity.planning.trend import earliest_trend

HOUR = 60  # all times are in minutes
DAY = 24 * HOUR
Shape = Callable[[Random, int], list[float]]


def noise(random: Random, minutes: int) -> list[float]:
    """Temporary files come and go."""
    base, spread, memory = random.uniform(30, 75), random.uniform(0.1, 2), random.choice((0.5, 0.95, 0.995))
    shocks = (random.gauss(0, spread * math.sqrt(1 - memory**2)) for _ in range(minutes))
    return [base + each for each in accumulate(shocks, lambda last, shock: memory * last + shock)]


def upload(random: Random, minutes: int) -> list[float]:
    """One upload of up to 5 minutes takes 10 to 45 % of the disk."""
    start, length, size = random.randrange(minutes), random.randint(1, 5), random.uniform(10, 45)
    return [40 + size * min(max(minute - start, 0) / length, 1) for minute in range(minutes)]


def retention(random: Random, minutes: int) -> list[float]:
    """The disk fills all day, and is cleaned each night. The days differ by 10 %."""
    height, phase = random.uniform(5, 40), random.randrange(DAY)
    days = [height * random.uniform(0.9, 1.1) for _ in range(minutes // DAY + 2)]
    return [82 - height + days[minute // DAY] * (minute % DAY) / DAY for minute in range(phase, phase + minutes)]


def backup(random: Random, minutes: int) -> list[float]:
    """A nightly dump is written for 20 to 180 minutes, and removed an hour later. Its start varies by 30 minutes."""
    height, length, phase = random.uniform(5, 35), random.randint(20, 180), random.randrange(DAY)
    days = [(random.randrange(30), height * random.uniform(0.9, 1.1)) for _ in range(minutes // DAY + 2)]
    ages = ((minute % DAY - days[minute // DAY][0], days[minute // DAY][1]) for minute in range(phase, phase + minutes))
    return [48 + (size * min(age / length, 1) if 0 <= age < length + HOUR else 0) for age, size in ages]


def rotation(random: Random, minutes: int) -> list[float]:
    """A log is rotated by size, every 1 to 20 hours."""
    height, period = random.uniform(2, 25), random.randint(HOUR, 20 * HOUR)
    return [82 - height + height * (minute % period) / period for minute in range(minutes)]


def waves(random: Random, minutes: int) -> list[float]:
    """A topic with a short retention follows the daily load."""
    height, phase = random.uniform(2, 15), random.uniform(0, math.tau)
    return [68 + height * math.sin(phase + math.tau * minute / DAY) for minute in range(minutes)]


HARMLESS: tuple[Shape, ...] = (noise, upload, retention, backup, rotation, waves)


def filling(random: Random, quiet: int, lasts: int, swing: float = 0.0) -> list[float]:
    """After `quiet` minutes at 40 %, the disk fills in `lasts` minutes at an uneven rate, beside a daily sawtooth of `swing`."""
    burst = max(lasts // 48, 1)
    rates = [random.uniform(0.5, 1.5) for _ in range(lasts // burst + 1)]
    grown = list(accumulate(0 if minute < quiet else rates[(minute - quiet) // burst] for minute in range(quiet + lasts)))
    phase = random.randrange(DAY)
    teeth = (swing * ((minute + phase) % DAY / DAY - 1) for minute in range(quiet + lasts))
    return [40 + 60 * each / grown[-1] + tooth + random.gauss(0, 0.05) for each, tooth in zip(grown, teeth, strict=True)]


def replay(values: list[float], start: int, every: int) -> Iterator[tuple[int, bool]]:
    """Yield the minute of each check from `start` on, and whether it warns."""
    sums = [0.0, *accumulate(values)]
    is_known = False
    for now in range(max(start, 1), len(values), every):
        samples = {}
        edges = (0, max(now - 2 * DAY, 0) // HOUR * HOUR, max(now - 40, 0) // 5 * 5, now)
        for step, first, end in zip((HOUR, 5, 1), edges, edges[1:], strict=False):
            samples.update({60 * at + 30 * step: (sums[at + step] - sums[at]) / step for at in range(first, end, step)})
        trend = earliest_trend(samples, 90, is_known=is_known)
        is_known = (trend is not None and trend.is_urgent) or (is_known and values[now - 1] >= 90)
        yield now, is_known


def warnings(checks: Iterator[tuple[int, bool]]) -> list[int]:
    """Return the minutes at which a warning began."""
    began = []
    was_known = False
    for now, is_known in checks:
        if is_known and not was_known:
            began.append(now)
        was_known = is_known
    return began
