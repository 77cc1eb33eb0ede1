"""Reads a service's `objective`, its service-level objective, from a fleet file (the TOML file that declares an application).

`availability` is the share of requests that must succeed, `latency` is the time within which they should be answered, and
`probe` is what Loggos requests to test the service. A key that is not set is stored as 0 or "".
"""

from __future__ import annotations

import re
from typing import Final

from loggos.base.errors import InputError
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import parse_duration, parse_route, parse_text, shown
from loggos.fleet.specs.goal import AVAILABILITY_PPM_MIN, objective_problem
from loggos.fleet.specs.workloads import Objective

OBJECTIVE_KEYS: Final = ("availability", "latency", "probe")
_SHARE: Final = re.compile(r"([0-9]*\.?[0-9]+) *(%?)")
_HINT: Final = 'write it like 0.999 or "99.9%"'


def parse_availability(value: object) -> int:
    """Convert a share, such as 0.999, "99.9%" or 99.9, to millionths."""
    if (match := _SHARE.fullmatch(str(value).strip())) is None:
        raise InputError(f"{shown(value)} is not a share of requests: {_HINT}")
    digits, percent_sign = match.groups()
    number = float(digits)
    # A number above 1 cannot be a fraction, so it is read as a percentage even without the sign.
    share = number / 100 if percent_sign or number > 1 else number
    # Very many digits parse as infinity, which `round` rejects. Any bound above 1 avoids that, and is still rejected below.
    share_ppm = round(min(share, 2) * 1e6)
    if share_ppm >= 1_000_000:
        raise InputError(f"{shown(value)} allows no request to fail, and the highest availability is 99.9999%: {_HINT}")
    if share_ppm < AVAILABILITY_PPM_MIN:
        raise InputError(f"{shown(value)} lets most requests fail, and the lowest availability is 50%: {_HINT}")
    return share_ppm


def parse_latency(value: object) -> int:
    """Convert a duration to milliseconds. It needs a unit, because 300 would be taken for seconds."""
    if not str(value).strip()[-1:].isalpha():
        raise InputError(f'{shown(value)} has no unit: write it like "300ms" or "2s"')
    if not (latency_ms := parse_duration(value)):
        raise InputError(f"{shown(value)} is too short: use at least 1ms")
    return latency_ms


def read_objective(service: Section) -> Objective | None:
    """Return the objective of a service, or None if it sets none. Raises InputError."""
    if "objective" not in service:
        return None
    value = service.values["objective"]
    if not isinstance(value, dict):
        example = 'objective = { availability = 0.999, latency = "300ms" }'
        raise service.error("objective", f"expected a table, not {shown(value)}: write it like {example}")
    section = service.table("objective")
    section.check_keys(OBJECTIVE_KEYS)
    objective = Objective(
        section.get("availability", parse_availability, 0),
        section.get("latency", parse_latency, 0),
        section.get("probe", parse_text, ""),
    )
    if problem := objective_problem(objective, service.each("route", parse_route)):
        raise section.error(*problem)
    return objective if objective != Objective() else None
