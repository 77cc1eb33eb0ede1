"""Recognises a leak in the memory of a service's busiest replica, and other growth.

The history is cut into runs at each kill, and wherever a restart frees memory. A leak is a steady trend in the present run that
does not level off. While that run is too young to show one, the previous run stands for it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise
from statistics import median
from typing import Final

import msgspec

from loggos.base.durations import duration
from loggos.base.sizes import format_size
from loggos.capacity.planning.trend import DAY_S, HOUR_S, Trend, earliest_trend
from loggos.fleet.history.merge import Point

FALL: Final = 0.9  # of the level before a restart; otherwise another replica than the busiest has restarted
RUN_S_MIN: Final = 600  # the shortest window of a trend; the times of a shorter run are stretched to this
RUN_SAMPLES_MIN: Final = 10
LOOK_BACK_WINDOWS: Final = 10
LEVELLING: Final = 0.7  # growth levels off if its last third is less than this share of its middle third
RISE_MIN: Final = 1.15  # real services drift by a few percent a week
NEW_HIGH: Final = 1.05

Run = list[Point]


class Leak(msgspec.Struct, frozen=True):
    """Steady growth, at which a replica reaches its limit in `kill_in_s`. If `is_near`, that is a problem."""

    bytes_per_hour: int
    kill_in_s: int
    is_near: bool

    def __str__(self) -> str:
        rate = format_size(self.bytes_per_hour)
        return f"its memory grows by {rate} an hour, and at that rate a replica is killed in {duration(1000 * self.kill_in_s)}"


def find_leak(series: Mapping[str, Sequence[Point]], limit: int, *, is_known: bool = False) -> Leak | None:
    """Return the leak in a service's history by metric, whose steps may differ. `limit` is in bytes."""
    kills = {point.time_s for point in series.get("oom_kills", ())}
    *earlier, (present, _) = _runs(series, kills)
    previous, was_killed = next(((run, is_kill) for run, is_kill in reversed(earlier) if run), ([], False))
    if not present and not previous:
        return None
    level = (present or previous[:1])[-1].mean
    if trend := _steady(present, limit, is_known):
        is_restarted_in_time = bool(previous) and not was_killed and level <= previous[-1].max / FALL
        is_near = trend.is_urgent and not is_restarted_in_time and _span_s(present) >= RUN_S_MIN
        return Leak(round(trend.per_s * HOUR_S), trend.until_s, is_near or (was_killed and trend.until_s <= DAY_S))
    if _span_s(present) > _span_s(previous) or not (trend := _steady(previous, limit, is_known=False)):
        return None
    if _span_s(present) > _span_s(previous) / 4 and level - present[0].mean < trend.per_s * _span_s(present) / 2:
        return None
    until_s = round(max(limit - level, 0) / trend.per_s)
    return Leak(round(trend.per_s * HOUR_S), until_s, was_killed and until_s <= DAY_S)


def is_growing(memory: Sequence[Point], limit: int) -> bool:
    """Return whether memory heads for `limit`, or has lately been higher than ever."""
    late = len(memory) - len(memory) // 4
    highs = [max((point.max for point in part), default=0) for part in (memory[:late], memory[late:])]
    return highs[1] > NEW_HIGH * highs[0] or earliest_trend({point.time_s: point.mean for point in memory}, limit) is not None


def _runs(series: Mapping[str, Sequence[Point]], kills: set[int]) -> list[tuple[Run, bool]]:
    """Return each run, and whether a kill has ended it. The step between two runs belongs to neither."""
    restarts = {point.time_s for point in series.get("restarts", ()) if point.max}
    replaced = {later.time_s for point, later in pairwise(series.get("replica_peak", ())) if later.mean < FALL * point.max}
    memory = series.get("replica_memory", ())
    runs = []
    run: Run = []
    for at, point in enumerate(memory):
        has_fallen = bool(run) and min(each.mean for each in memory[at : at + 2]) < FALL * run[-1].mean
        if point.time_s in kills or (has_fallen and (point.time_s in restarts or point.time_s in replaced)):
            runs.append((run, point.time_s in kills))
            run = []
        else:
            run.append(point)
    return [*runs, (run, False)]


def _span_s(run: Run) -> int:
    return run[-1].time_s - run[0].time_s if run else 0


def _steady(run: Run, limit: int, is_known: bool) -> Trend | None:
    """Return the trend of a run, unless it is slight, or levels off like a cache that warms up."""
    if len(run) < RUN_SAMPLES_MIN:
        return None
    stretch = max(RUN_S_MIN / _span_s(run), 1)
    trend = earliest_trend({round(point.time_s * stretch): point.mean for point in run}, limit, is_known=is_known)
    if trend is None:
        return None
    third_s = min(_span_s(run), LOOK_BACK_WINDOWS * trend.window_s) / 3
    middle, last = (_rate(run, run[-1].time_s - number * third_s, third_s) for number in (2, 1))
    first = [point.mean for point in run if point.time_s >= run[-1].time_s - 3 * third_s][: RUN_SAMPLES_MIN // 2]
    if last < LEVELLING * middle or run[-1].mean < RISE_MIN * median(first):
        return None
    return Trend(trend.window_s, trend.per_s * stretch, round(trend.until_s / stretch), trend.is_urgent)


def _rate(run: Run, start_s: float, span_s: float) -> float:
    """Return the rate between the medians of the two halves of a period, or 0 if it lacks samples."""
    points = [point for point in run if start_s <= point.time_s <= start_s + span_s]
    if len(points) < 2:
        return 0
    halves = (points[: len(points) // 2], points[len(points) // 2 :])
    (early_s, early), (late_s, late) = ((median(one.time_s for one in half), median(one.mean for one in half)) for half in halves)
    return (late - early) / (late_s - early_s)
