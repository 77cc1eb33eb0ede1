"""Generates the input file of a capacity plan (an intent) from only one machine's throughput and price, for a first estimate.

The result is ordinary TOML, which the user can save and refine.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import isfinite

from loggos.base.errors import InputError

LEAD_DAYS = 14.0  # from ordering a machine until it serves
LATENCY_FACTOR = 6.0  # times the idle latency; reached at 5/6 utilisation, so the 80 % limit binds first


def describe_assumptions(per_node: float) -> str:
    """Return a sentence on the service time and latency objective assumed if the user gives only a machine's requests/s."""
    alone = 1000 / per_node
    return (
        f"Only a machine's {per_node:g} requests/s were given, so the plan assumes a service time of {alone:.4g} ms, and"
        f" a latency objective of {LATENCY_FACTOR * alone:.4g} ms, which is {LATENCY_FACTOR:g} times that."
    )


def check_positive(options: Mapping[str, float | None]) -> None:
    """Raise InputError if one of these options was given, and is not a number above 0."""
    for name, value in options.items():
        if value is not None and not (isfinite(value) and value > 0):
            raise InputError(f"{name} {value:g}: write a number above 0")


def quick_intent(per_node: float, price: float, months: float, lead_days: float = LEAD_DAYS) -> str:
    """Return the TOML input for a capacity plan that looks `months` ahead, given only a machine's throughput and price.

    `per_node` is the request rate that saturates one machine, and `price` is its monthly price. Raises InputError if an argument
    is not positive.
    """
    check_positive({"--per-node": per_node, "--price": price, "--months": months})
    return f"""name = "this load"
horizon_months = {months!r}
lead_time_days = {lead_days:g}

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
