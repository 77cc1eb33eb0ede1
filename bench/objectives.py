"""Measures how soon a missed objective raises an alert, and counts false alerts, with simulated visitors and probes.

python -m bench.objectives
"""

from __future__ import annotations

from math import inf
from statistics import median
from typing import Any, Final

from tests.fleet.objectives.visitors import DAY_S, DEFAULT, HOUR_S, STRICT, alert_s, false_alerts

from loggos.fleet.specs.goal import Goal

SEEDS: Final = 10
SITES: Final = ((0, 1), (0.01, 1), (0.01, 0), (0.03, 0), (0.1, 0), (1, 0), (100, 0))  # requests/s, and the nodes that probe
POLLED_SITES: Final = ((0.1, 0.01), (1, 0.01), (100, 0.01))  # requests/s, and the usual share
GOALS: Final = (DEFAULT, STRICT)
CHECK_S: Final = 30  # in a healthy month
POLLED_CHECK_S: Final = 315  # nearly every check of such a month needs a verdict


def _minutes(goal: Goal, per_s: float, share: float, **options: Any) -> str:
    times_s = [alert_s(goal, per_s, share, seed, within_s=2 * HOUR_S, **options) for seed in range(SEEDS)]
    return ", ".join("over 120" if each == inf else f"{each / 60:.1f}" for each in (median(times_s), max(times_s)))


def main() -> None:
    """Print a table for errors, and one for requests that get no response."""
    print(f"Minutes until the alert: the median and the worst of {SEEDS} seeds.\n")
    print("| requests/s | outage, default | outage, 99.9 % | 10 % errors, default | 10 % errors, 99.9 % | two healthy months |")
    print("|---|---|---|---|---|---|")
    for per_s, probers in SITES:
        times = [_minutes(goal, per_s, share, probers=probers) for share in (1.0, 0.1) for goal in GOALS]
        alerts = sum(len(false_alerts(goal, per_s, 7, CHECK_S, probers=probers)) for goal in GOALS)
        print(f"| {per_s:g}{', with a probe' * probers} | {' | '.join(times)} | {alerts} alerts |", flush=True)
    print("\nRequests that get no response, with the default objective:\n")
    print("| requests/s | usually unanswered | all hang | 10 % more hang | a healthy month |")
    print("|---|---|---|---|---|")
    for per_s, polls in POLLED_SITES:
        options = {"field": "unanswered", "polls": polls, "start_s": 2 * DAY_S}
        times = [_minutes(DEFAULT, per_s, share, **options) for share in (1.0, 0.1)]
        alerts = len(false_alerts(DEFAULT, per_s, 7, POLLED_CHECK_S, polls=polls))
        print(f"| {per_s:g} | {100 * polls:g} % | {' | '.join(times)} | {alerts} alerts |", flush=True)


if __name__ == "__main__":
    main()
