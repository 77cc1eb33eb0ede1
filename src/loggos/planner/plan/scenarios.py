"""How much will come: the load and the data at the horizon, in three scenarios.

Low and high are the ends of the interval that was measured or given, of load, growth, service time and data alike, each at its
convenient or its costly end; middle is their values. What was given as one exact number is the same in all three. Pure.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from loggos.base.errors import InputError
from loggos.planner.plan.capacity import IntervalEnd
from loggos.planner.plan.intent import Intent, Quantity, estimate
from loggos.planner.types import Estimate

LEVELS: Final[dict[str, IntervalEnd]] = {"low": "low", "middle": "value", "high": "high"}


class LoadScenario(NamedTuple):
    """What one scenario asks for at the horizon. Data and flows before replication."""

    name: str
    level: IntervalEnd
    per_s: float
    data_gb: float = 0.0
    produce_mb_per_s: float = 0.0
    consume_mb_per_s: float = 0.0


class ExpectedLoad(NamedTuple):
    """The three scenarios, the load of today (None: only a forecast was handed in), and where the figures come from. `is_grown`:
    the growth that the intent states gave more than the forecast."""

    scenarios: tuple[LoadScenario, ...]
    today: LoadScenario | None
    load: Estimate
    source: str
    is_grown: bool = False

    @property
    def middle(self) -> LoadScenario:
        return self.scenarios[1]


def apply_growth(now: Quantity, growth: Quantity, years: float, level: IntervalEnd) -> float:
    """After compound growth, all at one end of its interval."""
    return float(getattr(estimate(now), level) * (1 + getattr(estimate(growth), level)) ** years)


def project_load(
    intent: Intent, forecast: Estimate | None = None, source: str = "", measured_per_s: float | None = None
) -> ExpectedLoad:
    """The scenarios of an intent. `forecast`: the peak of the load until the horizon, in requests per second, and `source` where
    it is from; without it the load is that of the intent, grown. `measured_per_s`: today's peak; a growth that the intent states
    counts where it gives more than the forecast, which knows the past alone. InputError: there is no load."""
    if forecast is None and intent.load.per_s is None:
        raise InputError("the load is not known: write load.per_s, or hand in a measured series with --data")
    scenarios, is_grown = [], False
    for name, level in LEVELS.items():
        if forecast is not None:
            per_s = float(getattr(forecast, level))
            if measured_per_s is not None and estimate(intent.load.growth_per_year).value > 0:
                stated = apply_growth(measured_per_s, intent.load.growth_per_year, intent.years, level)
                if stated > per_s:
                    per_s, is_grown = stated, True
        else:
            assert intent.load.per_s is not None
            per_s = apply_growth(intent.load.per_s, intent.load.growth_per_year, intent.years, level)
        per_s += getattr(estimate(intent.load.extra_per_s), level)
        scenarios.append(scenario(intent, name, level, per_s, intent.years))
    load = Estimate(scenarios[1].per_s, scenarios[0].per_s, scenarios[2].per_s)
    today = None
    if intent.load.per_s is not None:
        today = scenario(intent, "today", "value", estimate(intent.load.per_s).value, 0.0)
    if is_grown:
        words = describe_growth(intent).removeprefix("the stated load")
        source = f"the measured peak of {measured_per_s:,.4g}{words}: more than the {source}"
    return ExpectedLoad(tuple(scenarios), today, load, source or describe_growth(intent), is_grown)


def scenario(intent: Intent, name: str, level: IntervalEnd, per_s: float, years: float) -> LoadScenario:
    data, streams = intent.data, intent.streams
    return LoadScenario(
        name,
        level,
        per_s,
        apply_growth(data.size_gb, data.growth_per_year, years, level) if data is not None else 0.0,
        apply_growth(streams.produce_mb_per_s, streams.growth_per_year, years, level) if streams is not None else 0.0,
        apply_growth(streams.consume_mb_per_s, streams.growth_per_year, years, level) if streams is not None else 0.0,
    )


def describe_growth(intent: Intent) -> str:
    growth = estimate(intent.load.growth_per_year)
    exact = growth.low == growth.high
    rate = f"{100 * growth.value:g} %" if exact else f"{100 * growth.value:g} % ({100 * growth.low:g} to {100 * growth.high:g} %)"
    return f"the stated load, grown by {rate} a year over {12 * intent.years:.1f} months (horizon and lead time)"
