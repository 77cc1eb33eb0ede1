"""Reads a service's `rate_limit` and `rate_burst` from a fleet file (an application's TOML file), and describes them for users.

`rate_limit`, such as "20/s", is the sustained rate that the reverse proxy allows each client. `rate_burst` is how many requests
a client may send at once.
"""

from __future__ import annotations

import re
from typing import Final

from loggos.base.errors import InputError
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import shown
from loggos.fleet.specs.route_options import PERIODS_S, REQUESTS_MAX
from loggos.fleet.specs.workloads import Rate, WorkloadSpec

BURST_S: Final = 10  # The requests of this many seconds may come at once by default, since a browser loads assets together.
_UNITS_S: Final = PERIODS_S | {"second": 1, "m": 60, "minute": 60, "hour": 3_600}
_RATE: Final = re.compile(rf"([0-9]{{1,9}}) ?/ ?({'|'.join(_UNITS_S)})")


def read_rate(section: Section, _: WorkloadSpec) -> Rate | None:
    """Return the limit on one client's requests, or None. Raises InputError."""
    if "rate_limit" not in section:
        if "rate_burst" in section:
            raise section.error("rate_burst", 'the service has no rate limit: add one, such as rate_limit = "20/s"')
        return None
    requests, period_s = section.get("rate_limit", _parse_rate, (0, 0))
    # The default is the requests of one period, or of BURST_S if the period is shorter than that.
    default_burst = max(requests, requests * BURST_S // period_s)
    burst = section.integer("rate_burst", 1, REQUESTS_MAX, default=min(default_burst, REQUESTS_MAX))
    return Rate(requests, period_s, burst)


def _parse_rate(value: object) -> tuple[int, int]:
    """Return the number of requests, and their period in seconds."""
    match = _RATE.fullmatch(str(value))
    if match is None:
        raise InputError(f'{shown(value)} is not a rate of requests: write it like "20/s", "30/min" or "1000/h"')
    requests, unit = match.groups()
    return int(requests), _UNITS_S[unit]


def rate_words(spec: WorkloadSpec) -> str:
    """Return the limit in words, or ""."""
    if (rate := spec.rate) is None:
        return ""
    unit = next((unit for unit, period_s in PERIODS_S.items() if period_s == rate.period_s), f"{rate.period_s} s")
    return f"{rate.requests:,}/{unit} for each client, in bursts of up to {rate.burst:,}"
