"""Recognises a memory leak in the recorded metrics of a service's busiest replica, for the advice on its reservation.

The history is cut into *runs*, the lifetimes of a process: at each out-of-memory kill, and wherever a restart frees memory. A
leak is a *trend* (steady growth towards the memory limit, which trend.py finds) in the present run that does not level off. While
the present run is too young to show a trend, the previous run stands for it. A *problem* is an alert to the operator.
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

# A restart ends a run only if memory falls below this share of its level. Otherwise the replica that has restarted was not the
# busiest.
FALL: Final = 0.9
# A trend needs samples over at least this many seconds. The times of a shorter run are stretched to this length, so that a fast
# leak is found too.
RUN_S_MIN: Final = 600
RUN_SAMPLES_MIN: Final = 10  # A run with fewer samples shows no trend.
LOOK_BACK_WINDOWS: Final = 10  # The test for levelling off looks back at most this many times the trend's period.
LEVELLING: Final = 0.7  # Growth levels off if its rate in the last third is below this share of that in the middle third.
RISE_MIN: Final = 1.15  # A leak must have raised memory by this factor, since real services drift by a few percent a week.
NEW_HIGH: Final = 1.05  # Memory counts as growing if it has lately exceeded its earlier peak by this factor.

Run = list[Point]


class Leak(msgspec.Struct, frozen=True):
    """Steady growth, at which a replica reaches its limit in `kill_in_s`.

    `is_near` says that this is soon enough for an alert.
    """

    bytes_per_hour: int
    kill_in_s: int
    is_near: bool

    def __str__(self) -> str:
        rate = format_size(self.bytes_per_hour)
        return f"its memory grows by {rate} an hour, and at that rate a replica is killed in {duration(1000 * self.kill_in_s)}"


def find_leak(series: Mapping[str, Sequence[Point]], limit: int, *, is_known: bool = False) -> Leak | None:
    """Return the leak in a service's history, which is given by metric. The intervals of its points may differ.

    `limit` is in bytes. `is_known` says that the leak is a problem already, so that it stays one while it slows.
    """
    kills = {point.time_s for point in series.get("oom_kills", ())}
    *earlier, (present, _) = _runs(series, kills)
    previous, was_killed = next(((run, is_kill) for run, is_kill in reversed(earlier) if run), ([], False))
    if not present and not previous:
        return None
    level = present[-1].mean if present else previous[0].mean  # A run that has just begun starts where the previous one did.
    if trend := _steady(present, limit, is_known):
        # A service whose last run ended without a kill, and is not much above that run's level, will probably be restarted in
        # time again.
        is_restarted_in_time = bool(previous) and not was_killed and level <= previous[-1].max / FALL
        is_urgent = trend.is_urgent and not is_restarted_in_time and _span_s(present) >= RUN_S_MIN
        is_killed_again_soon = was_killed and trend.until_s <= DAY_S
        return Leak(round(trend.per_s * HOUR_S), trend.until_s, is_near=is_urgent or is_killed_again_soon)

    # The present run shows no trend. While it is shorter than the previous run, that one's trend is taken to continue.
    trend = _steady(previous, limit, is_known=False) if _span_s(present) <= _span_s(previous) else None
    if trend is None:
        return None
    # The leak is taken to be gone if the present run, after a quarter of the previous run's length, grows at under half the rate.
    is_long_enough_to_tell = _span_s(present) > _span_s(previous) / 4
    if is_long_enough_to_tell and level - present[0].mean < trend.per_s * _span_s(present) / 2:
        return None
    until_s = round(max(limit - level, 0) / trend.per_s)
    return Leak(round(trend.per_s * HOUR_S), until_s, is_near=was_killed and until_s <= DAY_S)


def is_growing(memory: Sequence[Point], limit: int) -> bool:
    """Return whether memory heads for `limit` (in bytes), or has reached a new high in the last quarter of its points."""
    last_quarter_at = len(memory) - len(memory) // 4
    earlier_high = max((point.max for point in memory[:last_quarter_at]), default=0)
    late_high = max((point.max for point in memory[last_quarter_at:]), default=0)
    if late_high > NEW_HIGH * earlier_high:
        return True
    return earliest_trend({point.time_s: point.mean for point in memory}, limit) is not None


def _runs(series: Mapping[str, Sequence[Point]], kills: set[int]) -> list[tuple[Run, bool]]:
    """Return each run, oldest first, and whether a kill has ended it. The last run is the present one, and may be empty.

    `kills` has the times of the points with an out-of-memory kill. The point between two runs belongs to neither.
    """
    restarts = {point.time_s for point in series.get("restarts", ()) if point.max}
    # The kernel's peak of a replica falls only if the replica is replaced.
    replaced = {later.time_s for point, later in pairwise(series.get("replica_peak", ())) if later.mean < FALL * point.max}
    memory = series.get("replica_memory", ())
    runs = []
    run: Run = []
    for at, point in enumerate(memory):
        # The mean of the point with the restart still includes the old process, so the fall may show only in the next point.
        has_fallen = bool(run) and min(later.mean for later in memory[at : at + 2]) < FALL * run[-1].mean
        has_restarted = point.time_s in restarts or point.time_s in replaced
        if point.time_s in kills or (has_fallen and has_restarted):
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
    end_s = run[-1].time_s
    middle_per_s = _rate(run, end_s - 2 * third_s, third_s)
    last_per_s = _rate(run, end_s - third_s, third_s)
    first_levels = [point.mean for point in run if point.time_s >= end_s - 3 * third_s][: RUN_SAMPLES_MIN // 2]
    levels_off = last_per_s < LEVELLING * middle_per_s
    if levels_off or run[-1].mean < RISE_MIN * median(first_levels):
        return None
    # Undo the stretching of the times.
    return Trend(trend.window_s, trend.per_s * stretch, round(trend.until_s / stretch), trend.is_urgent)


def _rate(run: Run, start_s: float, span_s: float) -> float:
    """Return the rate between the medians of the two halves of a period, or 0 if it lacks samples."""
    points = [point for point in run if start_s <= point.time_s <= start_s + span_s]
    if len(points) < 2:
        return 0
    early = points[: len(points) // 2]
    late = points[len(points) // 2 :]
    rise = median(point.mean for point in late) - median(point.mean for point in early)
    return rise / (median(point.time_s for point in late) - median(point.time_s for point in early))
