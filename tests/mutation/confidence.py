"""What a sample of mutants says about all of them: an exact binomial interval (Clopper and Pearson), and the rule for passing."""

from __future__ import annotations

from math import exp, lgamma, log

FLOOR = 0.80  # the share of all mutants that the tests must kill
CONFIDENCE = 0.95
BISECTIONS = 40


def probability_of_at_most(killed: int, total: int, rate: float) -> float:
    """Return the binomial distribution function. It uses logarithms, because the coefficients of a large sample overflow."""
    terms = (
        lgamma(total + 1) - lgamma(count + 1) - lgamma(total - count + 1) + count * log(rate) + (total - count) * log(1 - rate)
        for count in range(killed + 1)
    )
    return sum(map(exp, terms))


def upper_bound(killed: int, total: int) -> float:
    if killed == total:
        return 1.0
    low, high = 0.0, 1.0
    for _ in range(BISECTIONS):
        rate = (low + high) / 2
        if probability_of_at_most(killed, total, rate) > (1 - CONFIDENCE) / 2:
            low = rate
        else:
            high = rate
    return high


def interval(killed: int, total: int) -> tuple[float, float]:
    """Return the confidence interval of the share of all mutants that the tests kill."""
    return 1 - upper_bound(total - killed, total), upper_bound(killed, total)


def passes(killed: int, total: int) -> bool:
    """A sample fails if its whole interval is below the floor. So tests that reach the floor fail at most 2.5 % of samples."""
    return upper_bound(killed, total) >= FLOOR


def kills_needed(total: int) -> int:
    return next(killed for killed in range(total + 1) if passes(killed, total))
