"""Scoring functions, which give each feasible placement of a task a cost. `make` creates one by name.

score.py           the `Score` and `Potential` interfaces
bin_packing.py     first_fit, best_fit, worst_fit, spread and dot_product
gpu_packing.py     gpu_packing
fragmentation.py   fgd (fragmentation gradient descent), fill and fgd_fill, which keep GPUs usable for the expected tasks
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from loggos.base.errors import ConfigError
from loggos.fleet.scheduler.scores.bin_packing import BestFit, DotProduct, FirstFit, Spread, WorstFit
from loggos.fleet.scheduler.scores.fragmentation import Class, Fill, Fragmentation, FragmentationFill, FragmentationGradient
from loggos.fleet.scheduler.scores.gpu_packing import GpuPacking
from loggos.fleet.scheduler.scores.score import Potential, Score

KINDS: Final = (FirstFit, BestFit, WorstFit, Spread, DotProduct, GpuPacking)
STATIC_SCORES: Final[dict[str, type[Score]]] = {score.name: score for score in KINDS}
WORKLOAD_SCORES: Final[dict[str, type[Fragmentation]]] = {
    score.name: score for score in (FragmentationGradient, Fill, FragmentationFill)
}
NAMES: Final = (*STATIC_SCORES, *WORKLOAD_SCORES)


def make(name: str, workload: Sequence[Class]) -> Score:
    """Create the scoring function called `name`, one of `NAMES`. Raises `ConfigError` for any other name.

    `workload` describes the expected tasks. Only the functions that minimise GPU fragmentation use it: fgd, fill and fgd_fill.
    """
    if name in STATIC_SCORES:
        return STATIC_SCORES[name]()
    if name in WORKLOAD_SCORES:
        return WORKLOAD_SCORES[name](workload)
    raise ConfigError(f"unknown score {name}: use one of {', '.join(NAMES)}")


__all__ = ["NAMES", "Class", "FragmentationGradient", "Potential", "Score", "make"]
