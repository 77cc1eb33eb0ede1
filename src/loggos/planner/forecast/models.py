"""The models for forecasting load. Each is fitted to past values, and simulates many possible futures (paths) at random.

- `SeasonalNaive` repeats the last season. Its errors are resampled differences between seasons. Changes of level accumulate from
  season to season, and changes of shape do not.
- `TheilSen` has a Theil-Sen trend, a seasonal profile, an AR(1) level over days, and block-bootstrapped noise. One variant fits
  logarithms, for exponential growth of a positive load.
- `fit_level_and_season` builds a `TheilSen` without a trend, whose level comes from exponential smoothing.
- `WholeDays` resamples whole days or seasons of the history. It is the fallback for loads that fit no other model.

Outliers do not affect a fit, but are resampled into the paths, because capacity must cover them. Noise and outliers are drawn
together, in whole days if the step divides a day, so that each keeps its time of day. The caller removes level shifts first. No
fit uses data after its training window.

Sources: Hyndman and Athanasopoulos, Forecasting: Principles and Practice, 3rd ed., §5.2; Sen (1968), "Estimates of the regression
coefficient based on Kendall's tau".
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

_BLOCKS_MAX = 400  # the trend is fitted to at most this many block medians, which gives 80,000 pairwise slopes
_OUTLIER_DEVIATIONS = 6.0
_SEASONS_DRAWN = 5  # with fewer seasons, days are resampled instead, for more variety
_NEIGHBOURS = 9  # median filter width in steps; an outlier must last less than half of it
_AR_COEFFICIENT_MAX = 0.99  # caps the slope's standard error, which diverges as the coefficient nears 1
_SMOOTHING = (0.0, 0.03, 0.1, 0.3, 0.6, 1.0)  # candidates for the exponential smoothing factor
_IDLE_OF_MEAN = 0.02  # a load below this fraction of its mean is idle; `_IDLE_SHARE` of idle time rules out the log model
_IDLE_SHARE = 0.02
_FLOOR = 1e-9  # lower bound before taking logarithms, relative to the median


class FittedModel(Protocol):
    """A forecasting model that has been fitted to past load, and can predict and simulate the future."""

    def median(self, steps: int) -> Floats:
        """Return the median forecast of the load for the next `steps` time steps."""

    def paths(self, steps: int, count: int, rng: Generator, spread: float = 1.0) -> Floats:
        """Simulate `count` possible future loads of `steps` time steps each, one per row of the result.

        `spread` multiplies their deviations from the median forecast, except for outliers.
        """


class TrainingData(NamedTuple):
    """The input for fitting a forecasting model: past load values (`raw`), split into `clean` values plus outliers (`spikes`).

    `periods` holds the seasonal periods in time steps. `day` is the number of steps per day, or 1 if that is not a whole number.
    """

    raw: Floats
    clean: Floats
    spikes: Floats
    periods: tuple[int, ...]
    day: int = 1

    @property
    def season(self) -> int:
        """The length of the longest seasonal cycle (such as a week) in time steps, or 1 if the load has no seasonality."""
        return self.periods[-1] if self.periods else 1


ModelFitter = Callable[[TrainingData], FittedModel | None]


def prepare_training(values: Floats, periods: tuple[int, ...], day: int = 1) -> TrainingData:
    """Split past load values into outliers and the remaining clean values, to which a forecasting model is fitted.

    An outlier is far from the moving average plus the seasonal pattern or, without seasonality, far from the median of its
    neighbours. `periods` holds the seasonal periods and `day` the length of a day, both in time steps.
    """
    season = periods[-1] if periods else 1
    trend = moving_average(values, season) if season > 1 else median_filter(values, _NEIGHBOURS, mode="nearest")
    residuals = values - trend
    if season > 1 and len(values) >= 2 * season:
        residuals = residuals - np.resize(phase_medians(residuals, season), len(values))
    bound = _OUTLIER_DEVIATIONS * max(robust_std(residuals), 1e-12)
    deviations = residuals - float(np.median(residuals))
    spikes = np.where(np.abs(deviations) > bound, deviations, 0.0)
    return TrainingData(values, values - spikes, spikes, periods, day)


class BootstrapBlocks(NamedTuple):
    """The random draws of a block bootstrap: for each simulation, the start indices of its blocks of `width` past values."""

    starts: Indices
    width: int
    steps: int

    def take(self, values: Floats) -> Floats:
        """Build simulated series by concatenating the randomly drawn runs of consecutive `values` (a block bootstrap).

        The result has a row per simulation and a column per time step.
        """
        drawn_blocks = np.lib.stride_tricks.sliding_window_view(values, self.width)[self.starts]
        return drawn_blocks.reshape(len(drawn_blocks), -1)[:, : self.steps]


def draw_blocks(size: int, width: int, steps: int, count: int, rng: Generator, day: int = 1) -> BootstrapBlocks:
    """Choose random runs of about `width` consecutive values out of `size` past ones, to be joined into simulated futures.

    Returns the runs' start indices for `count` simulations of `steps` values each. This is a block bootstrap, which preserves
    autocorrelation. Given at least two days of `day` values, the runs are whole days, so that each value keeps its time of day.
    """
    day = day if size >= 2 * day else 1
    days_per_block = min(math.ceil(width / day), size // day)
    width = max(1, days_per_block * day)
    blocks = math.ceil(steps / width)
    days_back = rng.integers(0, (size - width) // day + 1, size=(count, blocks))
    starts = size - width - day * days_back
    return BootstrapBlocks(starts, width, steps)


# --- seasonal naive ---


@dataclass(frozen=True, slots=True)
class SeasonalNaive:
    """The seasonal naive forecast, which repeats the last cycle (such as a day or a week).

    It is the baseline for other models.
    """

    last: Floats
    last_clean: Floats  # the last season without outliers
    differences: Floats  # between each step and the same step one season earlier
    levels: Floats  # the mean difference over the season that starts at each step
    spikes: Floats
    day: int

    def median(self, steps: int) -> Floats:
        return np.resize(self.last, steps)

    def paths(self, steps: int, count: int, rng: Generator, spread: float = 1.0) -> Floats:
        season = len(self.last)
        cycles = math.ceil(steps / season)
        width = season if len(self.levels) >= _SEASONS_DRAWN * season else min(season, self.day)
        drawn_blocks = draw_blocks(len(self.levels), width, cycles * season, count, rng, self.day)
        changes = drawn_blocks.take(self.levels)[:, ::season]
        result = np.repeat(np.cumsum(changes, axis=1) - changes, season, axis=1)[:, :steps]
        result *= spread
        result += drawn_blocks.take(spread * self.differences + self.spikes)[:, :steps]
        result += np.resize(self.last_clean, steps)
        return result


def fit_seasonal_naive(training: TrainingData) -> FittedModel:
    """Return the seasonal naive forecasting model, which repeats the last cycle (such as a day or a week) of the past load."""
    season = training.season
    clean = training.clean
    differences = clean[season:] - clean[:-season]
    differences = differences - float(np.median(differences))
    sums = np.concatenate(([0.0], np.cumsum(differences)))
    starts = np.arange(len(differences))
    ends = np.minimum(starts + season, len(differences))
    levels = (sums[ends] - sums[starts]) / (ends - starts)
    return SeasonalNaive(training.raw[-season:], clean[-season:], differences, levels, training.spikes[season:], training.day)


# --- whole days ---


@dataclass(frozen=True, slots=True)
class WholeDays:
    """A forecasting model that simulates the future by drawing whole past days or weeks at random (a block bootstrap)."""

    usual: Floats  # the median profile, starting at the phase of the first forecast step
    raw: Floats
    day: int

    def median(self, steps: int) -> Floats:
        return np.resize(self.usual, steps)

    def paths(self, steps: int, count: int, rng: Generator, spread: float = 1.0) -> Floats:
        return draw_blocks(len(self.raw), len(self.usual), steps, count, rng, self.day).take(self.raw)


def fit_whole_days(training: TrainingData) -> FittedModel:
    """Return a forecasting model that simulates the future by drawing whole days or weeks from the training data at random.

    It is the fallback for a load that no other model predicts plausibly.
    """
    raw = training.raw
    period = max(training.season, training.day)
    period = period if len(raw) >= 2 * period else 1
    usual = np.median(raw[len(raw) % period :].reshape(-1, period), axis=0)
    return WholeDays(usual, raw, period)


# --- Theil-Sen ---


@dataclass(frozen=True, slots=True)
class TheilSen:
    """A forecasting model: a robust (Theil-Sen) linear trend, plus a seasonal pattern, plus AR(1) deviations from the trend.

    The trend is fitted to the medians of groups of `block` time steps, usually days. If `logarithmic` is set, all fields but the
    outliers in `spikes` describe the logarithm of the load.
    """

    logarithmic: bool
    level: float  # the trend's value at the end of the window
    slope: float  # per step
    slope_error: float
    season: Floats  # starting at the phase of the first forecast step
    block: int
    ar_coefficient: float  # of the block residuals
    last_residual: float  # the last block's distance from the trend
    innovations: Floats  # of the AR(1) process, one per block
    noise: Floats  # each step's distance from its block
    spikes: Floats  # the outliers at the same steps as `noise`
    day: int

    def median(self, steps: int) -> Floats:
        ahead = np.arange(1, steps + 1, dtype=np.float64)
        decay = self.ar_coefficient ** (np.ceil(ahead / self.block))
        line: Floats = self.level + self.slope * ahead + self.last_residual * decay + np.resize(self.season, steps)
        return np.asarray(np.exp(np.minimum(line, 700.0))) if self.logarithmic else line

    def paths(self, steps: int, count: int, rng: Generator, spread: float = 1.0) -> Floats:
        ahead = np.arange(1, steps + 1, dtype=np.float64)
        blocks = math.ceil(steps / self.block)
        shocks = self.innovations[rng.integers(0, len(self.innovations), size=(count, blocks))]
        levels = np.empty((count, blocks))
        level = np.full(count, self.last_residual)
        for i in range(blocks):
            level = self.ar_coefficient * level + shocks[:, i]
            levels[:, i] = level
        slope_deviations = spread * self.slope_error * rng.standard_normal(count)
        expected = self.last_residual * self.ar_coefficient ** np.arange(1, blocks + 1)
        levels = expected + spread * (levels - expected)
        result = np.repeat(levels, self.block, axis=1)[:, :steps]
        result += self.level + self.slope * ahead + np.resize(self.season, steps)
        if self.slope_error:
            result += np.outer(slope_deviations, ahead)
        drawn_blocks = draw_blocks(len(self.noise), self.block, steps, count, rng, self.day)
        if not self.logarithmic:
            result += drawn_blocks.take(spread * self.noise + self.spikes)
            return result
        result += drawn_blocks.take(spread * self.noise)
        np.exp(np.minimum(result, 700.0, out=result), out=result)
        if self.spikes.any():
            result += drawn_blocks.take(self.spikes)
        return result


def fit_theil_sen(training: TrainingData) -> FittedModel | None:
    """Fit a robust (Theil-Sen) linear trend plus a seasonal pattern. Returns None if there is too little training data."""
    return _theil_sen(training, training.clean, logarithmic=False)


def fit_level_and_season(training: TrainingData) -> FittedModel | None:
    """Fit a seasonal pattern around an exponentially smoothed level, without a trend. Returns None if there is too little data.

    The smoothing factor is the one with the smallest error in predicting one period (usually a day) ahead.
    """
    values = training.clean
    season = training.season
    size = len(training.clean)
    block = _block_steps(training.periods, size)
    if size < max(2 * season, 6 * block):
        return None
    profile = phase_levels(values - moving_average(values, season), season) if season > 1 else np.zeros(1)
    deseasonalised = values - np.resize(profile, size)
    blocks = _block_medians(deseasonalised, block)
    smoothing_factors = np.array(_SMOOTHING)
    before = np.empty((len(blocks), len(smoothing_factors)))  # each candidate's level before each block
    level = np.full(len(smoothing_factors), float(np.median(blocks)))
    for i, actual in enumerate(blocks):
        before[i] = level
        level = level + smoothing_factors * (actual - level)
    errors = blocks[:, None] - before
    best = int(np.abs(errors).mean(axis=0).argmin())
    noise = deseasonalised[-len(blocks) * block :] - np.repeat(before[:, best], block)
    innovations = smoothing_factors[best] * errors[:, best]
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
    """Fit a linear trend plus a seasonal pattern to the logarithm of the load, which models exponential growth.

    Returns None if there is too little training data, or if the load is ever 0 or often near 0.
    """
    if not _allows_log_model(training):
        return None
    floor = _FLOOR * float(np.median(training.raw))
    return _theil_sen(training, np.log(np.maximum(training.clean, floor)), logarithmic=True)


def _allows_log_model(training: TrainingData) -> bool:
    """Return whether the past load is positive and rarely near 0, so that a trend can be fitted to its logarithm.

    In logarithms, a rise from near 0 would look like enormous growth.
    """
    idle_below = _IDLE_OF_MEAN * float(training.raw.mean())
    return bool(training.raw.min() > 0 and np.quantile(training.raw, _IDLE_SHARE) > idle_below)


def _theil_sen(training: TrainingData, values: Floats, logarithmic: bool) -> FittedModel | None:
    size = len(values)
    season = training.season
    block = _block_steps(training.periods, size)
    if size < max(2 * season, 6 * block):
        return None
    detrended = values - moving_average(values, season) if season > 1 else np.zeros(size)
    profile = phase_medians(detrended, season) if season > 1 else np.zeros(1)
    deseasonalised = values - np.resize(profile, size)
    slope, _ = _theil_sen_slope(deseasonalised, block)
    # The moving average is flat at both ends, so estimate the profile again from the detrended values.
    step_numbers = np.arange(size, dtype=np.float64)
    profile = phase_levels(values - slope * step_numbers, season) if season > 1 else np.zeros(1)
    deseasonalised = values - np.resize(profile, size)
    slope, detrended_medians = _theil_sen_slope(deseasonalised, block)
    line = slope * (step_numbers - (size - 1))
    level = float(np.median(deseasonalised - line))
    residuals = deseasonalised - line - level
    blocks = detrended_medians - float(np.median(detrended_medians))
    autocorrelation = _lag_one_autocorrelation(blocks)
    ar_coefficient = float(
        np.clip(autocorrelation + (2 + 4 * autocorrelation) / len(blocks), 0.0, 1.0)
    )  # Kendall's small-sample bias correction
    innovations = blocks[1:] - ar_coefficient * blocks[:-1]
    noise = residuals[-len(blocks) * block :] - np.repeat(blocks, block)
    error = _slope_error(blocks, block) * math.sqrt((1 + ar_coefficient) / (1 - min(ar_coefficient, _AR_COEFFICIENT_MAX)))
    return TheilSen(
        logarithmic=logarithmic,
        level=level,
        slope=slope,
        slope_error=error,
        season=np.roll(profile, -(size % season)),
        block=block,
        ar_coefficient=ar_coefficient,
        last_residual=float(blocks[-1]),
        innovations=innovations - float(innovations.mean()),
        noise=_out_of_sample_noise(noise, size, season),
        spikes=training.spikes[-len(noise) :],
        day=training.day,
    )


def _out_of_sample_noise(noise: Floats, size: int, season: int) -> Floats:
    """Centre a model's residuals on 0, and scale them up to the size of the errors to expect on future data.

    A seasonal pattern that was fitted to few cycles (`size` / `season`) absorbs some of the noise, so the residuals understate
    it.
    """
    cycles = max(size / season, 2.0)
    wider = math.sqrt((cycles + 1) / (cycles - 1)) if season > 1 else 1.0
    return wider * (noise - float(np.median(noise)))


def _block_medians(deseasonalised: Floats, block: int) -> Floats:
    count = len(deseasonalised) // block
    medians: Floats = np.median(deseasonalised[len(deseasonalised) - count * block :].reshape(count, block), axis=1)
    return medians


def _block_steps(periods: tuple[int, ...], size: int) -> int:
    """Return how many consecutive values, out of `size`, to reduce to one median before a trend is fitted to those medians.

    That is one cycle of the shortest seasonal period, which cancels the seasonality, or 1 if the data span fewer than 12 cycles.
    For long data it is a multiple of that, which keeps the fit fast.
    """
    unit = periods[0] if periods and size >= 12 * periods[0] else 1
    return unit * max(1, math.ceil(size / (unit * _BLOCKS_MAX)))


def _theil_sen_slope(deseasonalised: Floats, block: int) -> tuple[float, Floats]:
    """Return the Theil-Sen slope per time step through the medians of every `block` values, and those medians detrended."""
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
    """Return the standard error, per time step, of a Theil-Sen slope that was fitted to the medians of every `block` values.

    `blocks` holds those medians without the trend. They are assumed to be independent, and the estimator to have 95 % of the
    efficiency of least squares.
    """
    count = len(blocks)
    spread = robust_std(blocks) or float(blocks.std())
    return spread * math.sqrt(12.0 / count**3) / math.sqrt(0.95) / block


LEVEL_AND_SEASON = "usual season"
MODELS: tuple[tuple[str, ModelFitter], ...] = (
    (LEVEL_AND_SEASON, fit_level_and_season),
    ("Theil-Sen", fit_theil_sen),
    ("Theil-Sen of logarithms", fit_theil_sen_log),
)
NAIVE = "seasonal naive"
WHOLE_DAYS = "whole days of the history"
