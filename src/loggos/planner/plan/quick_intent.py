"""An intent out of two numbers, for a first answer: what one of your machines carries, and what it costs. Pure.

Its text is what a person would write into a file, so it can be kept and made more exact.
"""

from __future__ import annotations

from math import isfinite

from loggos.base.errors import InputError

LATENCY_FACTOR = 6.0  # times that of a lone request: reached where machines are 5/6 busy, and 80 % binds before


def describe_assumptions(per_node: float) -> str:
    """What the intent adds to what was said."""
    alone = 1000 / per_node
    return (
        f"Of a machine only its {per_node:g} requests/s were given: a request is taken to keep it busy for {alone:.4g} ms, and"
        f" an answer within {LATENCY_FACTOR * alone:.4g} ms, {LATENCY_FACTOR:g} times that, to be quick enough."
    )


def quick_intent(per_node: float, price: float, months: float) -> str:
    """`per_node`: requests per second at which one machine is busy all the time; `price`: of one for a month. InputError: not
    above 0."""
    for name, value in (("--per-node", per_node), ("--price", price), ("--months", months)):
        if not (isfinite(value) and value > 0):
            raise InputError(f"{name} {value:g}: write a number above 0")
    return f"""name = "this load"
horizon_months = {months:g}
lead_time_days = 14

[objective]
latency_ms = {LATENCY_FACTOR * 1000 / per_node:.6g}

[demand.service]
mean_ms = {1000 / per_node:.6g}     # a machine counts as one server that is busy all the time at {per_node:g} requests/s

[[node]]
name = "machine"
price_per_month = {price:g}
cores = 1
memory_gb = 16
"""
