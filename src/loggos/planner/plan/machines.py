"""Plans how many machines like the present ones are needed, from their number and their CPU use (`loggos plan make --machines`).

The general capacity planner takes a load, and the load that one machine can serve. Here the load is the mean CPU use of the
present machines, in percent. With 4 machines, a load of 100 keeps all 4 fully busy, so one machine can serve a load of 100 / 4.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from loggos.base.errors import InputError
from loggos.planner.plan.make import Plan, plan_text
from loggos.planner.plan.quick_intent import quick_intent
from loggos.planner.types import Estimate

MACHINES_MAX: Final = 1_000  # This leaves room for growth below the largest cluster that the general planner considers.
# Matches a number with a decimal point or comma, and an optional percent sign.
_PERCENTAGE: Final = re.compile(r"\s*(?P<number>\d+(?:[.,]\d+)?|\.\d+)\s*(?P<sign>%)?\s*", re.ASCII)


@dataclass(frozen=True, slots=True)
class Machines:
    """The present machines. `peak` is their mean CPU use in percent at today's peak, and `price` is that of one for a month.

    `saturation` is a clause on when a CPU was full, or "". `origin` is a sentence on how the CPU use was derived, or "".
    """

    count: int
    peak: float
    price: float | None = None
    saturation: str = ""
    origin: str = ""


def check_count(count: int) -> None:
    """Raise InputError if `count` is not a number of machines that can be planned from."""
    if not 1 <= count <= MACHINES_MAX:
        raise InputError(f"--machines {count}: write the number of machines that share the load, from 1 to {MACHINES_MAX:,}")


def parse_percentage(text: str) -> float:
    """Return the number in "60" or "60%". Raises InputError, also for a bare number such as 0.6, which may be a ratio."""
    found = _PERCENTAGE.fullmatch(text)
    percent = float(found["number"].replace(",", ".")) if found else 0.0
    if found is None or not 0 < percent <= 100:
        raise InputError(f"--peak-cpu {text}: write the machines' mean CPU use, above 0 and at most 100 %, such as 60%")
    if percent <= 1 and not found["sign"]:
        ways = f"--peak-cpu {100 * percent:g}% or --peak-cpu {percent:g}%"
        raise InputError(f"--peak-cpu {text}: this may be a ratio or a percentage: write {ways}")
    return percent


def plan_machines(machines: Machines, months: float, forecast: Estimate | None = None, source: str = "") -> Plan:
    """Return the plan for the `forecast` peak within `months`, or without one for today's peak. Raises InputError.

    An `Estimate` is an expected value with a low and a high bound. `source` says where the forecast came from, for the report. A
    falling forecast does not lower the plan, because the machines must also serve today.
    """
    peak = machines.peak
    expected = Estimate(peak, peak, peak)
    if forecast is not None:
        expected = Estimate(max(forecast.value, peak), max(forecast.low, peak), max(forecast.high, peak), forecast.level)
    capacity_percent = 100 / machines.count  # of one machine
    price = 1.0 if machines.price is None else machines.price  # Without a price, the cheapest plan has the fewest machines.
    # An intent is the general planner's input: a text that describes the machine type and the period to plan for.
    intent = quick_intent(capacity_percent, price, months, lead_days=0)
    plan = plan_text(intent, "--machines", expected, source or "the stated peak")
    assert isinstance(plan, Plan), "enough machines serve any load"
    return plan
