"""The models: each fits a training window and simulates futures as paths. Pure; chance comes from the generator handed in.

    SeasonalNaive   the last season again; its errors are past differences between seasons, drawn in whole seasons: changes of
                    the level add up, those of the shape do not
    TheilSen        a Theil-Sen line, the level of each phase, a wandering level (AR(1) over days), and noise drawn in blocks;
                    in logarithms (growth in percent) where all is positive
    Steady          the same without a trend: the level of today comes by exponential smoothing
    WholeDays       days (or seasons) of the history as they were, drawn at random: the plainest, for loads that fit no formula

Rules: outliers do not move a fit, but are drawn again in the paths, for capacity must hold them. What belongs together stays
together: noise and outliers are drawn from one place, in whole days where the step divides a day, each at its time of the day.
Shifts of level were taken out before. Nothing is fitted by looking at what comes after the window.

Source: Hyndman and Athanasopoulos, Forecasting: Principles and Practice, 3rd ed., §5.2; Sen (1968), "Estimates of the
regression coefficient based on Kendall's tau".
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import median_filter

from loggos.planner.forecast.seasonality import moving_average, phase_levels, phase_medians, robust_std
from loggos.planner.types import Floats

Generator = np.random.Generator
Indices = NDArray[np.int64]

_BLOCKS_MAX = 400  # a line is fitted through the medians of this many blocks: 80,000 slopes
_OUTLIER_DEVIATIONS = 6.0
_SEASONS_DRAWN = 5  # of fewer, whole seasons would be the same again and again: their days are drawn
_NEIGHBOURS = 9  # steps: an outlier lasts for less than half of them
_AR_COEFFICIENT_MAX = 0.99  # beyond, a slope says nothing
_SMOOTHING = (0.0, 0.03, 0.1, 0.3, 0.6, 1.0)  # the share of a surprise that stays in the level
_IDLE_OF_MEAN = 0.02  # of the mean: a load below it is off; a load that is off for this share of the time is switched:
_IDLE_SHARE = 0.02
_FLOOR = 1e-9  # of positive loads relative to their median, where a logarithm is taken


class FittedModel(Protocol):
    """A model that knows its training window."""

    def median(self, steps: int) -> Floats: ...

    def paths(self, steps: int, count: int, rng: Generator, spread: float = 1.0) -> Floats:
        """`count` possible futures: an array of count × steps. `spread` scales how far they lie off the median, outliers not:
        those come as high as they came."""


class TrainingData(NamedTuple):
    """A window as it was (`raw`), and without outliers (`clean`); `spikes`: what was taken off; `day`: its steps, 1 if the step
    does not divide it."""

    raw: Floats
    clean: Floats
    spikes: Floats
    periods: tuple[int, ...]
    day: int = 1

    @property
    def season(self) -> int:
        """The longest season in steps; 1: none."""
        return self.periods[-1] if self.periods else 1


ModelFitter = Callable[[TrainingData], FittedModel | None]


def prepare_training(values: Floats, periods: tuple[int, ...], day: int = 1) -> TrainingData:
    """A window made ready: outliers are what lies far off a moving average and the season; off the median of its neighbours,
    where there is no season."""
    season = periods[-1] if periods else 1
    flat = values - (moving_average(values, season) if season > 1 else median_filter(values, _NEIGHBOURS, mode="nearest"))
    usual = np.resize(phase_medians(flat, season), len(flat)) if season > 1 and len(flat) >= 2 * season else np.zeros(len(flat))
    rest = flat - usual
    bound = _OUTLIER_DEVIATIONS * max(robust_std(rest), 1e-12)
    off = rest - float(np.median(rest))
    spikes = np.where(np.abs(off) > bound, off, 0.0)
    return TrainingData(values, values - spikes, spikes, periods, day)


class BootstrapBlocks(NamedTuple):
    """Where in a window the runs of each path begin."""

    starts: Indices
    width: int
    steps: int

    def take(self, values: Floats) -> Floats:
        """What lies there, as paths × steps."""
        runs = np.lib.stride_tricks.sliding_window_view(values, self.width)[self.starts]
        return runs.reshape(len(runs), -1)[:, : self.steps]


def draw_blocks(size: int, width: int, steps: int, count: int, rng: Generator, day: int = 1) -> BootstrapBlocks:
    """Runs of `width` from a window of `size`, so that what belongs together stays together. Where the window holds two days, a
    run is whole days, and each step has the time of the day that it had."""
    day = day if size >= 2 * day else 1
    width = max(1, min(-(-width // day) * day, size // day * day))
    blocks = -(-steps // width)
    starts = size - width - day * rng.integers(0, (size - width) // day + 1, size=(count, blocks))
    return BootstrapBlocks(starts, width, steps)


# --- seasonal naive ---


@dataclass(frozen=True, slots=True)
class SeasonalNaive:
    """What every other model must beat."""

    last: Floats
    last_clean: Floats  # the last season without outliers
    differences: Floats  # from one season to the next, at each step
    levels: Floats  # their mean over the season that begins there: how the level changed
    spikes: Floats
    day: int

    def median(self, steps: int) -> Floats:
        return np.resize(self.last, steps)

    def paths(self, steps: int, count: int, rng: Generator, spread: float = 1.0) -> Floats:
        season = len(self.last)
        cycles = -(-steps // season)
        width = season if len(self.levels) >= _SEASONS_DRAWN * season else min(season, self.day)
        runs = draw_blocks(len(self.levels), width, cycles * season, count, rng, self.day)
        changes = runs.take(self.levels)[:, ::season]
        result = np.repeat(np.cumsum(changes, axis=1) - changes, season, axis=1)[:, :steps]
        result *= spread
        result += runs.take(spread * self.differences + self.spikes)[:, :steps]
        result += np.resize(self.last_clean, steps)
        return result


def fit_seasonal_naive(training: TrainingData) -> FittedModel:
    season, clean = training.season, training.clean
    differences = clean[season:] - clean[:-season]
    differences = differences - float(np.median(differences))
    sums, starts = np.concatenate(([0.0], np.cumsum(differences))), np.arange(len(differences))
    ends = np.minimum(starts + season, len(differences))
    levels = (sums[ends] - sums[starts]) / (ends - starts)
    return SeasonalNaive(training.raw[-season:], clean[-season:], differences, levels, training.spikes[season:], training.day)


# --- whole days ---


@dataclass(frozen=True, slots=True)
class WholeDays:
    """The history itself, in blocks."""

    usual: Floats  # starting with the phase of the first step to come
    raw: Floats
    day: int

    def median(self, steps: int) -> Floats:
        return np.resize(self.usual, steps)

    def paths(self, steps: int, count: int, rng: Generator, spread: float = 1.0) -> Floats:
        return draw_blocks(len(self.raw), len(self.usual), steps, count, rng, self.day).take(self.raw)


def fit_whole_days(training: TrainingData) -> FittedModel:
    """Always fits."""
    raw = training.raw
    period = max(training.season, training.day)
    period = period if len(raw) >= 2 * period else 1
    usual = np.median(raw[len(raw) % period :].reshape(-1, period), axis=0)
    return WholeDays(usual, raw, period)


# --- Theil-Sen ---


@dataclass(frozen=True, slots=True)
class TheilSen:
    """Everything in the units of the fit (logarithms, if `logarithmic`). A block is what the line is fitted on: usually a day."""

    logarithmic: bool
    level: float  # of the line, at the end of the window
    slope: float  # per step
    slope_error: float
    season: Floats  # starting with the phase of the first step to come
    block: int
    ar_coefficient: float  # AR(1) coefficient of blocks
    last_residual: float  # how far the last block lies off the line
    innovations: Floats  # of blocks
    noise: Floats  # of steps, around their block
    spikes: Floats  # at the same steps
    day: int

    def median(self, steps: int) -> Floats:
        ahead = np.arange(1, steps + 1, dtype=np.float64)
        decay = self.ar_coefficient ** (np.ceil(ahead / self.block))
        line: Floats = self.level + self.slope * ahead + self.last_residual * decay + np.resize(self.season, steps)
        return np.asarray(np.exp(np.minimum(line, 700.0))) if self.logarithmic else line

    def paths(self, steps: int, count: int, rng: Generator, spread: float = 1.0) -> Floats:
        ahead = np.arange(1, steps + 1, dtype=np.float64)
        blocks = -(-steps // self.block)
        shocks = self.innovations[rng.integers(0, len(self.innovations), size=(count, blocks))]
        levels = np.empty((count, blocks))
        level = np.full(count, self.last_residual)
        for i in range(blocks):
            level = self.ar_coefficient * level + shocks[:, i]
            levels[:, i] = level
        off = spread * self.slope_error * rng.standard_normal(count)
        expected = self.last_residual * self.ar_coefficient ** np.arange(1, blocks + 1)
        levels = expected + spread * (levels - expected)
        result = np.repeat(levels, self.block, axis=1)[:, :steps]
        result += self.level + self.slope * ahead + np.resize(self.season, steps)
        if self.slope_error:
            result += np.outer(off, ahead)
        runs = draw_blocks(len(self.noise), self.block, steps, count, rng, self.day)
        if not self.logarithmic:
            result += runs.take(spread * self.noise + self.spikes)
            return result
        result += runs.take(spread * self.noise)
        np.exp(np.minimum(result, 700.0, out=result), out=result)
        if self.spikes.any():
            result += runs.take(self.spikes)
        return result


def fit_theil_sen(training: TrainingData) -> FittedModel | None:
    return _theil_sen(training, training.clean, logarithmic=False)


def fit_level_and_season(training: TrainingData) -> FittedModel | None:
    """No trend: the usual season around the level of today, which is smoothed as foretold the next block best."""
    values, season, size = training.clean, training.season, len(training.clean)
    block = _block_steps(training.periods, size)
    if size < max(2 * season, 6 * block):
        return None
    profile = phase_levels(values - moving_average(values, season), season) if season > 1 else np.zeros(1)
    deseasonalised = values - np.resize(profile, size)
    blocks = _block_medians(deseasonalised, block)
    shares = np.array(_SMOOTHING)
    before = np.empty((len(blocks), len(shares)))  # the level that each of them knew when a block came
    level = np.full(len(shares), float(np.median(blocks)))
    for i, actual in enumerate(blocks):
        before[i] = level
        level = level + shares * (actual - level)
    errors = blocks[:, None] - before
    best = int(np.abs(errors).mean(axis=0).argmin())
    noise = deseasonalised[-len(blocks) * block :] - np.repeat(before[:, best], block)
    innovations = shares[best] * errors[:, best]
    return TheilSen(
        logarithmic=False,
        level=float(level[best]),
        slope=0.0,
        slope_error=0.0,
        season=np.roll(profile, -(size % season)),
        block=block,
        ar_coefficient=1.0,
        last_residual=0.0,
        innovations=innovations - float(innovations.mean()),
        noise=_out_of_sample_noise(noise, size, season),
        spikes=training.spikes[-len(noise) :],
        day=training.day,
    )


def fit_theil_sen_log(training: TrainingData) -> FittedModel | None:
    """None where not all of the load is positive, or where it is switched off at times."""
    if not _allows_log_model(training):
        return None
    floor = _FLOOR * float(np.median(training.raw))
    return _theil_sen(training, np.log(np.maximum(training.clean, floor)), logarithmic=True)


def _allows_log_model(training: TrainingData) -> bool:
    """From next to nothing to full load is no growth: in logarithms it would come again on top of the full load."""
    return bool(training.raw.min() > 0 and np.quantile(training.raw, _IDLE_SHARE) > _IDLE_OF_MEAN * float(training.raw.mean()))


def _theil_sen(training: TrainingData, values: Floats, logarithmic: bool) -> FittedModel | None:
    size, season = len(values), training.season
    block = _block_steps(training.periods, size)
    if size < max(2 * season, 6 * block):
        return None
    flat = values - moving_average(values, season) if season > 1 else np.zeros(size)
    profile = phase_medians(flat, season) if season > 1 else np.zeros(1)
    deseasonalised = values - np.resize(profile, size)
    slope, _ = _theil_sen_slope(deseasonalised, block)
    # the moving average is flat at both ends: the profile once more, from what the line leaves
    ahead = np.arange(size, dtype=np.float64)
    profile = phase_levels(values - slope * ahead, season) if season > 1 else np.zeros(1)
    deseasonalised = values - np.resize(profile, size)
    slope, off = _theil_sen_slope(deseasonalised, block)
    line = slope * (ahead - (size - 1))
    level = float(np.median(deseasonalised - line))
    rest = deseasonalised - line - level
    blocks = off - float(np.median(off))
    lag = _lag_one_autocorrelation(blocks)
    ar_coefficient = float(np.clip(lag + (2 + 4 * lag) / len(blocks), 0.0, 1.0))  # Kendall's correction: short windows show less
    innovations = blocks[1:] - ar_coefficient * blocks[:-1]
    noise = rest[-len(blocks) * block :] - np.repeat(blocks, block)
    error = _slope_error(blocks, block) * math.sqrt((1 + ar_coefficient) / (1 - min(ar_coefficient, _AR_COEFFICIENT_MAX)))
    return TheilSen(
        logarithmic,
        level,
        slope,
        error,
        np.roll(profile, -(size % season)),
        block,
        ar_coefficient,
        float(blocks[-1]),
        innovations - float(innovations.mean()),
        _out_of_sample_noise(noise, size, season),
        training.spikes[-len(noise) :],
        training.day,
    )


def _out_of_sample_noise(noise: Floats, size: int, season: int) -> Floats:
    """Around nothing, and as wide as around a season that was not fitted to it: a mean of few seasons lies near each of them."""
    cycles = max(size / season, 2.0)
    wider = math.sqrt((cycles + 1) / (cycles - 1)) if season > 1 else 1.0
    return wider * (noise - float(np.median(noise)))


def _block_medians(deseasonalised: Floats, block: int) -> Floats:
    count = len(deseasonalised) // block
    medians: Floats = np.median(deseasonalised[len(deseasonalised) - count * block :].reshape(count, block), axis=1)
    return medians


def _block_steps(periods: tuple[int, ...], size: int) -> int:
    """The shortest season if the window holds a dozen of them, else one step; several of it where there would be too many."""
    unit = periods[0] if periods and size >= 12 * periods[0] else 1
    return unit * max(1, -(-size // (unit * _BLOCKS_MAX)))


def _theil_sen_slope(deseasonalised: Floats, block: int) -> tuple[float, Floats]:
    """The Theil-Sen slope per step, and how far the median of each block lies off a line of that slope."""
    medians = _block_medians(deseasonalised, block)
    count = len(medians)
    i, j = np.triu_indices(count, 1)
    slope = float(np.median((medians[j] - medians[i]) / (j - i))) / block
    return slope, medians - slope * block * np.arange(count)


def _lag_one_autocorrelation(values: Floats) -> float:
    centred = values - values.mean()
    power = float(centred @ centred)
    return float(centred[1:] @ centred[:-1]) / power if power > 0 else 0.0


def _slope_error(blocks: Floats, block: int) -> float:
    """The standard error of a line's slope per step through independent blocks; Theil-Sen loses 5 % against least squares."""
    count = len(blocks)
    spread = robust_std(blocks) or float(blocks.std())
    return spread * math.sqrt(12.0 / count**3) / math.sqrt(0.95) / block


USUAL = "usual season"
MODELS: tuple[tuple[str, ModelFitter], ...] = (
    (USUAL, fit_level_and_season),
    ("Theil-Sen", fit_theil_sen),
    ("Theil-Sen of logarithms", fit_theil_sen_log),
)
NAIVE = "seasonal naive"
WHOLE_DAYS = "whole days of the history"
