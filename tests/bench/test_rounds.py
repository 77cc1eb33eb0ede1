"""Warm-up, alternation and ranges, on a simulated clock."""

from collections.abc import Callable
from dataclasses import dataclass

import pytest

from loggos.bench import rounds
from loggos.bench.report import BenchReport


@dataclass
class Simulated:
    """A system whose rate depends on how long it has been loaded. A round takes 5 s."""

    rate_at: Callable[[float], float]
    is_jvm: bool = True
    label: str = "peer"
    now: float = 0.0

    def run_round(self) -> float:
        self.now += 5
        return self.rate_at(self.now)


def warm(system: Simulated, measured_rounds: int = 5) -> BenchReport:
    warmer = rounds.Warmer(rounds.WarmUpLimits(jvm_s=200, settle_s=60), clock=lambda: system.now)
    warmer.after_start(system, [system.run_round])
    warmer.until_steady(system, "writes", system.run_round)
    report = BenchReport("x")
    warmer.fill_report(report, measured_rounds)
    return report


@pytest.mark.parametrize("rates", [[100, 100, 100], [10, 100, 120, 105], [100, 101, 102]])
def test_noise_is_not_a_trend(rates: list[float]) -> None:
    assert rounds.is_steady(rates)


@pytest.mark.parametrize("rates", [[100, 100], [100, 103, 106], [106, 103, 100], [100, 95, 150], [100, 100, 100, 150]])
def test_a_rise_a_fall_or_too_few_rounds_are_not_steady(rates: list[float]) -> None:
    assert not rounds.is_steady(rates)


def test_an_early_plateau_does_not_end_the_warm_up_of_a_jvm() -> None:
    report = warm(Simulated(lambda now: 100 if now < 120 else 300))
    assert report.tables[0].rows == [("writes", "peer", "20", "220", "300; 300; 300", "yes")]
    assert report.notes == []


def test_the_warm_up_continues_past_the_minimum_while_the_rate_rises() -> None:
    system = Simulated(lambda now: min(now, 240) ** 8)
    assert warm(system).data["warm_ups"][0]["is_steady"]
    assert system.now == 250


def test_a_rate_that_never_settles_is_reported_at_the_bound() -> None:
    system = Simulated(lambda now: now**2)
    report = warm(system)
    assert system.now == 280
    assert report.tables[0].rows[0][-1] == "NO"
    assert "peer, writes: the rate was not steady" in report.notes[0]


def test_a_system_without_a_jvm_needs_only_three_steady_rounds() -> None:
    assert warm(Simulated(lambda now: 100, is_jvm=False)).data["warm_ups"][0]["total_s"] == 15


def test_too_few_measured_rounds_are_reported() -> None:
    assert warm(Simulated(lambda now: 100), 4).notes == ["a comparison needs at least 5 rounds, and this run had 4"]


def test_the_systems_take_turns_at_going_first() -> None:
    assert "".join(rounds.in_turns("ab", 3)) == "abbaab"


def test_a_ratio_has_the_range_of_its_rounds() -> None:
    assert rounds.ratio([10, 30, 20], [20, 10, 10]) == "2.00× (0.50–3.00)"
    assert rounds.ratio([10, 30], [20]) == ""
