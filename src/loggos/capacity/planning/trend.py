"""Finds steady growth in a series, such as a disk's use, and the time until it reaches a limit. This module does no I/O.

The forecasts of full disks and the search for memory leaks use it. A trend is *urgent* if it should raise a warning. It is
*known* if the previous call found it urgent. The rules are then more lenient, so that a warning does not come and go.

The series is examined in several *windows*, from minutes to weeks. Each ends at the latest sample, and is divided into *blocks*.
Its rate is the median change from one block's median to the next. These rules keep false alarms out:

- A single jump changes at most two of those differences. Growth must show in more of them, including the last, and in the peaks.
- The rate must be well above the usual falls from block to block, which measure the noise.
- A rise does not count if similar ones fell again before they reached the limit, as with retention or a nightly backup. Such a
  rise and its fall are a *tooth*, as in a sawtooth.
- A short window is not extrapolated far. Nor is growth that levels off, or a history that is too short to show a daily cycle.
- A node's memory also grows while processes start and warm up, which ends by itself. MEMORY_WINDOWS therefore reach less far.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from statistics import fmean, median, median_low
from typing import Final, NamedTuple

import msgspec

MINUTE_S: Final = 60
HOUR_S: Final = 3_600
DAY_S: Final = 86_400
WEEK_S: Final = 7 * DAY_S

Samples = Mapping[int, float]  # by Unix time; the intervals may differ
BLOCKS_MIN: Final = 3  # A window needs samples in this many blocks, and may lack at most a quarter of its blocks.
STEADY_SHARE: Final = 0.25  # Growth is steady if the last block, the peaks and most blocks reach this share of the median rate.


class Window(NamedTuple):
    """The last `blocks` blocks of `block_s` each. A trend in it is urgent if it reaches the limit within `warning_s`.

    A trend that needs longer than `reach_factor` times `warning_s` is not reported at all.
    """

    block_s: int
    blocks: int
    warning_s: int
    reach_factor: int = 10


# Each row has the length of a block, the number of blocks, and the warning time. Longer windows warn further ahead.
WINDOWS: Final = (
    Window(2 * MINUTE_S, 6, 30 * MINUTE_S),
    Window(6 * MINUTE_S, 5, 4 * HOUR_S),
    Window(20 * MINUTE_S, 5, 6 * HOUR_S),
    Window(HOUR_S, 4, 8 * HOUR_S),
    Window(3 * HOUR_S, 6, DAY_S),
    Window(DAY_S, 3, 6 * DAY_S),
    Window(DAY_S, 7, 14 * DAY_S),  # Two weeks leave time to add a disk or a machine.
    Window(WEEK_S, 4, 14 * DAY_S),
)
# For memory, a window that is shorter than a day looks at most twice its own length ahead.
MEMORY_WINDOWS: Final = (
    Window(2 * MINUTE_S, 6, 24 * MINUTE_S, reach_factor=1),
    Window(6 * MINUTE_S, 5, HOUR_S, reach_factor=1),
    Window(20 * MINUTE_S, 5, 200 * MINUTE_S, reach_factor=1),
    Window(HOUR_S, 4, 8 * HOUR_S, reach_factor=1),
    Window(3 * HOUR_S, 6, DAY_S, reach_factor=1),
    *(window for window in WINDOWS if window.block_s >= DAY_S),
)
HISTORY_S: Final = 5 * WEEK_S  # older samples are not used
CLEAR_FACTOR: Final = 4  # A known trend stays urgent until the limit is this many times `warning_s` away, or CLEAR_S.
CLEAR_S: Final = 28 * DAY_S
YOUNG_S: Final = 2 * DAY_S  # In a history that is shorter than this, a daily cycle looks like growth.
YOUNG_WARNING_S: Final = 5 * HOUR_S  # With such a history, only a limit that is reached within this time is urgent.
RISE_MIN: Final = 0.005  # Within a window, the series must rise by this share of the limit.
NOISE_FACTOR: Final = 4  # A rate must be this many times the upper quartile of the falls from block to block.
NOISE_BLOCKS: Final = 48  # The falls are measured in this many of the latest blocks.
CELLS: Final = 24  # A block is divided into this many *cells* of one sample each, so that densely sampled times weigh no more.
TOOTH_MARGIN: Final = 1.3  # a rise may be this much higher than the earlier ones that it resembles


class Trend(msgspec.Struct, frozen=True):
    """Growth by `per_s` during the last `window_s`, at which the limit is reached `until_s` after the latest sample."""

    window_s: int
    per_s: float
    until_s: int
    is_urgent: bool


class _Block(NamedTuple):
    """The mean time of a block's samples, their median, lowest and highest value, and how many of its CELLS have one."""

    time_s: float
    middle: float
    low: float
    high: float
    cells: int


class _Tooth(NamedTuple):
    """A rise by `height` from the level `floor`."""

    start_s: float
    peak_s: float
    floor: float
    height: float
    per_s: float  # at its steepest


def earliest_trend(
    samples: Samples, limit: float, *, is_known: bool = False, windows: Sequence[Window] = WINDOWS
) -> Trend | None:
    """Return the trend that reaches `limit` first, or None if nothing grows steadily towards it. An urgent one comes first.

    `is_known` says that the last result was urgent. It then stays so while the growth slows or pauses.
    """
    end_s = max(samples, default=0)
    ordered = sorted((time_s, value) for time_s, value in samples.items() if time_s > end_s - HISTORY_S)
    if not ordered:
        return None
    trends = [trend for window in windows if (trend := _trend(ordered, limit, window, is_known))]
    return min(trends, key=lambda trend: (not trend.is_urgent, trend.until_s), default=None)


def _trend(samples: Sequence[tuple[int, float]], limit: float, window: Window, is_known: bool) -> Trend | None:
    """Return the trend in one window of the sorted `samples`, or None if it shows none."""
    first_s, _ = samples[0]
    latest_s, latest = samples[-1]
    window_s = window.block_s * window.blocks
    blocks = _blocks(samples, window.block_s, window_s)
    if 2 * blocks[0].cells < median(block.cells for block in blocks):  # the history begins within the first block
        del blocks[0]
    if len(blocks) < max(BLOCKS_MIN, window.blocks - window.blocks // 4) or _is_freed(blocks, latest, window):
        return None
    per_s = _growth_per_s(blocks, limit, window, is_known)
    if per_s <= 0:
        return None
    until_s = max(limit - _level(blocks, latest, window), 0) / per_s
    warning_s = min(CLEAR_FACTOR * window.warning_s, CLEAR_S) if is_known else window.warning_s
    if until_s > max(window.reach_factor * window.warning_s, warning_s):
        return None
    # Noise and earlier teeth are looked for in a longer past. Eight days include the same time of the previous week.
    past = _blocks(samples, window.block_s, HISTORY_S if window.block_s >= DAY_S else WEEK_S + DAY_S)
    if _is_noise(past, per_s, is_known) or _recurs(past, per_s, limit, window, is_known):
        return None
    is_urgent = until_s <= warning_s
    if not is_known and window.block_s < DAY_S:
        may_be_daily_cycle = latest_s - first_s < YOUNG_S and until_s > YOUNG_WARNING_S
        if _levels_off(blocks, until_s * per_s) or may_be_daily_cycle:
            is_urgent = False
    return Trend(window_s, per_s, round(until_s), is_urgent)


def _is_freed(blocks: Sequence[_Block], latest: float, window: Window) -> bool:
    """Return whether the `latest` value has fallen so far that the window's rise is undone. Windows of days ignore one value."""
    if window.block_s >= DAY_S:
        return False
    rise = blocks[-1].middle - blocks[0].middle
    # With short blocks, losing half of the rise suffices. With longer blocks all of it must go, because the window may include a
    # periodic cleanup that does not keep up.
    kept_share = 0.5 if window.block_s <= HOUR_S else 0
    return latest <= blocks[0].middle + kept_share * rise


def _growth_per_s(blocks: Sequence[_Block], limit: float, window: Window, is_known: bool) -> float:
    """Return the rate of growth, which is at most 0 if there is none. Unless it `is_known`, it must be steady and not slight."""
    per_s = median_low(_rates(blocks))
    is_steady = per_s > 0 and _is_steady(blocks, STEADY_SHARE * per_s)
    if not is_known:
        is_large = per_s * (window.block_s * window.blocks) >= RISE_MIN * limit
        return per_s if is_steady and is_large else 0
    if not is_steady and window.block_s <= HOUR_S:  # The growth has paused, so its mean counts.
        return (blocks[-1].middle - blocks[0].middle) / (blocks[-1].time_s - blocks[0].time_s)
    return per_s


def _is_noise(past: Sequence[_Block], per_s: float, is_known: bool) -> bool:
    """Return whether a rate is not clearly above the usual falls from block to block."""
    falls = sorted(-rate for rate in _rates(past[-NOISE_BLOCKS:]))
    upper_quartile = falls[3 * len(falls) // 4]
    return per_s < (1 if is_known else NOISE_FACTOR) * upper_quartile


def _levels_off(blocks: Sequence[_Block], room: float) -> bool:
    """Return whether growth would end before it adds `room`, if it kept slowing as from the window's first half to the second."""
    early, late = _rates([blocks[0], blocks[len(blocks) // 2], blocks[-1]])
    # If each further half window grows late / early times as fast as the one before, the remaining growth is a geometric series
    # with the sum early * late * half_window / (early - late). Multiplying by (early - late) avoids the division.
    return early * late * (blocks[-1].time_s - blocks[0].time_s) / 2 < (early - late) * room


def _is_steady(blocks: Sequence[_Block], per_s_min: float) -> bool:
    """Return whether the last block, the peaks and nearly all other blocks grow by at least `per_s_min`."""
    first, second, *_, last = blocks
    rates = _rates(blocks)
    signs = [rates[-1], (last.high - first.high) / (last.time_s - first.time_s)]
    if len(blocks) == 3:  # a jump within the second block would show in both rates
        signs.append(max(second.low - first.low, last.high - second.high) / (last.time_s - second.time_s))
    pauses = sum(rate < per_s_min for rate in rates)
    # One pause is tolerated from 6 rates on, and one more for every further 3.
    pauses_max = max(len(rates) - 3, 0) // 3
    return min(signs) >= per_s_min and pauses <= pauses_max


def _blocks(samples: Sequence[tuple[int, float]], block_s: int, span_s: int) -> list[_Block]:
    """Return the blocks of the last `span_s` that have samples, oldest first. Each cell contributes its middle sample."""
    end_s, _ = samples[-1]
    start = bisect_right(samples, end_s - span_s, key=lambda sample: sample[0])
    cells: dict[int, list[tuple[int, float]]] = defaultdict(list)  # numbered backwards from the end
    for time_s, value in samples[start:]:
        cells[(end_s - time_s) * CELLS // block_s].append((time_s, value))
    groups: dict[int, list[tuple[int, float]]] = defaultdict(list)
    for cell, in_cell in cells.items():
        groups[cell // CELLS].append(in_cell[len(in_cell) // 2])
    blocks = []
    for group in groups.values():
        times, values = zip(*group, strict=True)
        blocks.append(_Block(fmean(times), median(values), min(values), max(values), len(values)))
    return blocks


def _rates(blocks: Sequence[_Block]) -> list[float]:
    return [(later.middle - block.middle) / (later.time_s - block.time_s) for block, later in pairwise(blocks)]


def _level(blocks: Sequence[_Block], latest: float, window: Window) -> float:
    """Return the level from which a trend is extrapolated.

    With short blocks that is the `latest` value. With blocks of days it is the usual peak of a block, since the peak reaches the
    limit first. That is lowered if `latest` is further below it than a block's usual range, because space has then been freed.
    """
    if window.block_s < DAY_S:
        return latest
    peak = blocks[-1].middle + median(block.high - block.middle for block in blocks)
    return max(latest, min(peak, latest + median(block.high - block.low for block in blocks)))


def _recurs(past: Sequence[_Block], per_s: float, limit: float, window: Window, is_known: bool) -> bool:
    """Return whether the present rise is probably a tooth, which will fall again before it reaches the limit.

    That is so if it resembles two earlier teeth, or one tooth at this time of the previous day or week.
    """
    window_s = window.block_s * window.blocks
    *earlier, present = _teeth(past, per_s * window.block_s)
    floor = present.floor
    # If the last fall undid less than three quarters of its tooth, the series grows in spite of its teeth.
    if is_known and earlier and floor > earlier[-1].floor + earlier[-1].height / 4:
        return False
    # A similar tooth was at least half as steep, about as high, and would stay below the limit if it began at the present floor.
    similar = [
        tooth
        for tooth in earlier
        if tooth.per_s >= per_s / 2 and present.height <= TOOTH_MARGIN * tooth.height and floor + tooth.height < limit
    ]
    moments = [past[-1].time_s - period_s for period_s in (DAY_S, WEEK_S)]
    return len(similar) > 1 or any(tooth.start_s <= at_s <= tooth.peak_s + window_s for tooth in similar for at_s in moments)


def _teeth(blocks: Sequence[_Block], fall_min: float) -> Iterator[_Tooth]:
    """Yield each rise that was followed by a fall of half its height and of at least `fall_min`. Yield the present rise last."""
    trough = peak = blocks[0]
    steepest = 0.0
    for block, rate in zip(blocks[1:], _rates(blocks), strict=True):
        height = peak.middle - trough.middle
        has_ended = height > 0 and peak.middle - block.middle >= max(height / 2, fall_min)
        if has_ended:
            yield _Tooth(trough.time_s, peak.time_s, trough.middle, height, steepest)
        if has_ended or block.middle <= trough.middle:
            trough = peak = block
            steepest = 0.0
        else:
            steepest = max(steepest, rate)
            peak = block if block.middle >= peak.middle else peak
    yield _Tooth(trough.time_s, peak.time_s, trough.middle, blocks[-1].middle - trough.middle, steepest)
