"""Rolling origins: every model forecasts stretches of the past from what came before them, and is judged by what did come. Pure.

Rules: origins lie in the second half of the history, evenly, at most 8; the stretch is as long as the horizon where the history
allows. MASE: mean absolute error relative to the seasonal naive one inside the window, so 1 is as good as naive one season ahead.
Coverage: the share of what came that lay within the model's interval. Values that were filled in are not judged on. The seasonal
naive forecast is one of the models. Taken is the plainest that errs no more than the best one does, beyond chance: by no more
than two standard errors of their difference, over stretches that do not overlap. So a trend is believed only where it shows.

The spread of the chosen model's paths is scaled towards what would have made past coverage nominal (as conformal prediction does,
with one factor, bounded), by its square root: the windows of the past were forecast from less than is known in the end.

Source: Hyndman and Koehler (2006), "Another look at measures of forecast accuracy"; Tashman (2000), "Out-of-sample tests of
forecasting accuracy".
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from loggos.base.limits import FORECAST_ORIGINS_MAX
from loggos.planner.forecast.history import History
from loggos.planner.forecast.models import (
    MODELS,
    NAIVE,
    USUAL,
    FittedModel,
    Generator,
    ModelFitter,
    TrainingData,
    fit_seasonal_naive,
    prepare_training,
)
from loggos.planner.types import Floats

LEVELS = (0.8, 0.95)
ORIGINS_MIN = 2
_PATHS = 200
_TOLERANCE_STANDARD_ERRORS = 2.0  # standard errors: 1 in 20
_SCALE_RANGE = (0.5, 3.0)
_TRAINING_SHARE = 0.5  # of the history before the first origin
_TEST_WINDOW_SHARE = 2 / 3  # of the rest is the longest stretch


class Score(NamedTuple):
    """How a model did: mean MASE, coverage of its intervals (80 and 95 %), at how many of the origins it beat the naive one.

    `spread`: by what its intervals would have had to be scaled.
    """

    model: str
    mase: float
    coverage: tuple[float, ...]
    wins: int
    origins: int
    spread: float


@dataclass(frozen=True, slots=True)
class Backtest:
    """The scores, naive first; which model is chosen, and over how many steps it was tested (0: too short to test)."""

    chosen: str
    scores: tuple[Score, ...] = ()
    test_steps: int = 0
    fits: dict[str, ModelFitter] = field(default_factory=dict)

    def score(self, model: str) -> Score | None:
        return next((score for score in self.scores if score.model == model), None)

    def beats_naive(self, model: str) -> bool:
        """Whether its past errors are smaller."""
        ours, naive = self.score(model), self.score(NAIVE)
        return ours is not None and naive is not None and ours.mase < naive.mase


class _OriginResult(NamedTuple):
    """One model at one origin."""

    mase: float
    coverage: tuple[float, ...]
    scaled_errors: Floats  # distance from the median relative to the interval's reach on that side, at the wider level


def rolling_origins(size: int, season: int, steps: int) -> tuple[tuple[int, ...], int]:
    """Where windows end, and the length of the stretch after them; no origins if the history is too short."""
    cycles = 2 if 2.5 * season <= size <= 4 * season else 3  # of a season: two where there are hardly more
    first = max(cycles * season, round(_TRAINING_SHARE * size), 8)
    test_length = min(steps, max(1, int((size - first) * _TEST_WINDOW_SHARE)))
    last = size - test_length
    if last - first < ORIGINS_MIN - 1:
        return (), 0
    positions = np.linspace(first, last, min(FORECAST_ORIGINS_MAX, last - first + 1))
    return tuple(int(place) for place in positions), test_length


def backtest(
    history: History, periods: tuple[int, ...], steps: int, rng: Generator, models: Sequence[tuple[str, ModelFitter]] = MODELS
) -> Backtest:
    """Every model at every origin, and which of them is to be used for `steps` ahead."""
    fits: dict[str, ModelFitter] = {NAIVE: fit_seasonal_naive, **dict(models)}
    origins, test_length = rolling_origins(len(history.values), periods[-1] if periods else 1, steps)
    if not origins:
        return Backtest(NAIVE, fits=fits)
    outcomes: dict[str, list[_OriginResult | None]] = {name: [] for name in fits}
    for origin in origins:
        training = prepare_training(history.values[:origin], periods, history.day)
        actual, is_measured = history.values[origin : origin + test_length], history.measured[origin : origin + test_length]
        for name, fit in fits.items():
            fitted = fit(training)
            outcomes[name].append(None if fitted is None else _evaluate(fitted, training, actual, is_measured, rng))
    independent = max(1.0, (len(history.values) - origins[0]) / test_length)  # stretches that do not overlap
    scores = tuple(_score(name, found, outcomes[NAIVE]) for name, found in outcomes.items() if None not in found)
    errors = {
        score.model: np.array([outcome.mase for outcome in outcomes[score.model] if outcome is not None]) for score in scores
    }
    return Backtest(_simplest_adequate_model(errors, independent), scores, test_length, fits)


def _simplest_adequate_model(errors: dict[str, Floats], independent: float) -> str:
    """Of models with their errors at each origin, the usual season first, then as they are given."""
    if not errors:
        return NAIVE
    best = min(errors, key=lambda name: float(errors[name].mean()))
    for name in sorted(errors, key=lambda name: name != USUAL):
        more = errors[name] - errors[best]
        if float(more.mean()) <= _TOLERANCE_STANDARD_ERRORS * float(more.std()) / math.sqrt(independent):
            return name
    return best


def _evaluate(
    fitted: FittedModel, training: TrainingData, actual: Floats, is_measured: NDArray[np.bool_], rng: Generator
) -> _OriginResult | None:
    steps, season = len(actual), training.season
    median = fitted.median(steps)
    paths = fitted.paths(steps, _PATHS, rng)
    if not (np.isfinite(median).all() and np.isfinite(paths).all()):
        return None
    errors = np.abs(actual - median)[is_measured]
    if not len(errors):
        return _OriginResult(1.0, LEVELS, np.ones(1))
    naive = np.abs(training.raw[season:] - training.raw[:-season])
    scale = max(float(naive.mean()), 1e-9 * float(np.abs(training.raw).max()))
    if scale == 0:  # the load was 0 up to this origin, so no model can do better than another
        return _OriginResult(1.0, LEVELS, np.ones(1))
    coverage, scaled_errors = [], np.ones(1)
    ordered = np.sort(np.ascontiguousarray(paths.T), axis=1)
    for level in LEVELS:
        low, high = ordered[:, round((1 - level) / 2 * (_PATHS - 1))], ordered[:, round((1 + level) / 2 * (_PATHS - 1))]
        coverage.append(float(((actual >= low) & (actual <= high))[is_measured].mean()))
        side = np.where(actual >= median, high - median, median - low)[is_measured]
        scaled_errors = errors / np.maximum(side, 1e-12 * scale)
    return _OriginResult(float(errors.mean()) / scale, tuple(coverage), scaled_errors)


def _score(name: str, found: Sequence[_OriginResult | None], naive: Sequence[_OriginResult | None]) -> Score:
    outcomes = [outcome for outcome in found if outcome is not None]
    wins = sum(a.mase < b.mase for a, b in zip(outcomes, naive, strict=True) if b is not None)
    coverage = tuple(float(np.mean([outcome.coverage[i] for outcome in outcomes])) for i in range(len(LEVELS)))
    scaled_errors = np.concatenate([outcome.scaled_errors for outcome in outcomes])
    spread = math.sqrt(float(np.clip(np.quantile(scaled_errors, LEVELS[-1]), *_SCALE_RANGE)))
    return Score(name, float(np.mean([outcome.mase for outcome in outcomes])), coverage, wins, len(outcomes), spread)
