"""Reads the key `concurrency` of a fleet file, the TOML file that declares an application.

The key limits the requests that each of Loggos's reverse proxies sends to one replica at a time. It can be set for a service, or
in the proxy's own table. With "auto", the proxies find the limit by themselves.
"""

from __future__ import annotations

from loggos.base.errors import InputError
from loggos.fleet.fleet_file.values import shown
from loggos.fleet.specs.route_options import REQUESTS_MAX
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.protocols.service_watch import NO_CONCURRENCY_LIMIT


def parse_concurrency(value: object) -> int:
    """Return a number of requests, NO_CONCURRENCY_LIMIT for "off" or false, or 0 for "auto". Raises InputError."""
    if value == "auto":
        return 0
    if value == "off" or value is False:
        return NO_CONCURRENCY_LIMIT
    if isinstance(value, int) and not isinstance(value, bool) and 1 <= value <= REQUESTS_MAX:
        return value
    number = f"a whole number from 1 to {REQUESTS_MAX:,}"
    if isinstance(value, str) and value.isdecimal():
        number += " without quotes"
    raise InputError(f'{shown(value)} is not a concurrency limit: write "auto", "off", or {number}')


def concurrency_words(spec: WorkloadSpec) -> str:
    """Return a service's limit in words, or "" if the proxies find it by themselves."""
    if spec.concurrency == NO_CONCURRENCY_LIMIT:
        return "no limit"
    return f"{spec.concurrency:,} at once from each proxy to each replica" if spec.concurrency else ""
