"""Seeded visitors and probes of one service, and the check of its objective as it sees them."""

from collections.abc import Iterable, Iterator

import numpy as np
from msgspec.structs import replace

from loggos.fleet.objectives.api import selections
from loggos.fleet.objectives.burn import HISTORY_S, Step
from loggos.fleet.objectives.evidence import Evidence, Probed, standing_of
from loggos.fleet.objectives.probes import INTERVAL_S, TIMEOUT_S, ProbeLog
from loggos.fleet.objectives.standing import Counts, Standing, Standings
from loggos.fleet.specs.goal import Goal
from loggos.operations.checks.duty import OBJECTIVES_S
from loggos.operations.checks.objectives import objective_problems
from loggos.operations.problems.model import Problem

SAMPLE_S = 10
HOUR_S = 3_600
DAY_S = 86_400
START_S = 7 * HOUR_S  # of a fault, after the longest window has filled
SINK_S = 60  # the usual interval at which a sink reads the problems
DEFAULT = Goal()
STRICT = Goal(0.999, 0.3, is_default=False)


class Visitors:
    """Poisson arrivals for `span_s`. Each fault is a start, a length, and the share of requests that fail.

    `polls` is the share of the other requests that get no response. Each of `probers` nodes probes the service.
    """

    def __init__(
        self,
        seed: int,
        per_s: float,
        span_s: int,
        faults: Iterable[tuple[float, float, float]] = (),
        *,
        background: float = 0.0,
        is_daily: bool = False,
        field: str = "errors",
        polls: float = 0.0,
        probers: int = 0,
    ) -> None:
        dice = np.random.default_rng(seed)
        times_s = np.arange(0, span_s, SAMPLE_S)
        rates = per_s * (1 + 0.9 * is_daily * np.sin(2 * np.pi * times_s / DAY_S))
        shares = np.full(len(times_s), background)
        for start_s, length_s, share in faults:
            overlap_s = np.minimum(times_s + SAMPLE_S, start_s + length_s) - np.maximum(times_s, start_s)
            shares += share * np.maximum(overlap_s, 0) / SAMPLE_S
        requests = dice.poisson(rates * SAMPLE_S)
        misses = dice.binomial(requests, np.minimum(shares, 1))
        counts = (requests, misses, dice.binomial(requests - misses, polls))
        self._totals: list[list[int]] = [[0, *np.cumsum(each).tolist()] for each in counts]
        self._field = field
        probed_shares = shares[np.arange(0, span_s, INTERVAL_S) // SAMPLE_S]
        self._has_failed: list[list[bool]] = (dice.random((probers, len(probed_shares))) < probed_shares).tolist()

    def counts(self, start_s: int, end_s: int) -> Counts:
        requests, misses, polls = (each[end_s // SAMPLE_S] - each[max(start_s, 0) // SAMPLE_S] for each in self._totals)
        counts = replace(Counts(requests), **{self._field: misses})
        return replace(counts, unanswered=counts.unanswered + polls) if polls else counts

    def is_over_budget(self, goal: Goal, now_s: int) -> bool:
        """Return whether the visitors or any node's probes have exceeded the budget in the last five minutes."""
        counts = self.counts(now_s - 300, now_s)
        latest = slice(max(now_s - 330, 0) // INTERVAL_S, now_s // INTERVAL_S)
        return counts.missed > (1 - goal.availability) * counts.requests or any(any(each[latest]) for each in self._has_failed)

    def _probed(self, has_failed: list[bool], goal: Goal, now_s: int) -> Probed:
        log, good, bad = ProbeLog(), Counts(1), replace(Counts(1), **{self._field: 1})
        took_s = round(TIMEOUT_S) if bad.unanswered else 0
        for at in range(max(now_s - HISTORY_S, 0) // INTERVAL_S, (now_s - took_s) // INTERVAL_S):
            log.add(at * INTERVAL_S + took_s * has_failed[at], bad if has_failed[at] else good, "")
        return log.probed(goal, now_s)

    def standing(self, goal: Goal, now_s: int) -> Standing:
        earlier, coarse, fine = (
            [
                Step(start_s, start_s + each.step_s, counts)
                for start_s in range(max(each.start_s, 0), each.end_s, each.step_s)
                if (counts := self.counts(start_s, start_s + each.step_s)).requests
            ]
            for each in selections(["web"], now_s, SAMPLE_S)
        )
        probes = {node: self._probed(each, goal, now_s) for node, each in enumerate(self._has_failed, 1)}
        return standing_of("web", goal, Evidence(coarse + fine, min(now_s, HISTORY_S), probes, earlier=earlier), now_s)

    def changes(self, goal: Goal, start_s: int, end_s: int, interval_s: int = int(OBJECTIVES_S)) -> Iterator[int]:
        """Yield the times at which the problem begins and ends."""
        found: list[Problem] = []
        for now_s in range(start_s, end_s, interval_s):
            former, found = found, objective_problems(Standings(now_s, [self.standing(goal, now_s)]), found)
            if bool(found) != bool(former):
                yield now_s


def alert_s(
    goal: Goal,
    per_s: float,
    share: float,
    seed: int,
    *,
    within_s: int,
    start_s: int = START_S,
    interval_s: int = int(OBJECTIVES_S),
    field: str = "errors",
    polls: float = 0.0,
    probers: int = 0,
) -> float:
    """Return the time from the start of a fault until a sink has seen its problem, or infinity after `within_s`."""
    start_s += 37 * seed
    visitors = Visitors(seed, per_s, start_s + within_s, [(start_s, within_s, share)], field=field, polls=polls, probers=probers)
    first_s = start_s + seed % interval_s
    return next(visitors.changes(goal, first_s, start_s + within_s, interval_s), float("inf")) - start_s + SINK_S


def false_alerts(goal: Goal, per_s: float, seed: int, interval_s: int, *, polls: float = 0.0, probers: int = 0) -> list[int]:
    """Return the checks of a healthy month that would begin a problem. Those after five minutes within the budget are skipped.

    A fifth of the budget fails at random, and every request fails for 5 s at each of four deploys a day.
    """
    deploys = [(start_s, 5, 1.0) for start_s in np.random.default_rng(seed).uniform(0, 30 * DAY_S, 120)]
    background = (1 - goal.availability) / 5
    visitors = Visitors(seed, per_s, 30 * DAY_S, deploys, background=background, is_daily=True, polls=polls, probers=probers)
    doubtful_s = [now_s for now_s in range(0, 30 * DAY_S, interval_s) if visitors.is_over_budget(goal, now_s)]
    assert doubtful_s
    return [now_s for now_s in doubtful_s if visitors.standing(goal, now_s).burn]
