"""A service's objective (SLO): the rules for declaring one, and the `Goal` that results once the defaults are filled in.

A request is *good* if it ends without a 5xx status or a broken response, and the response begins within `latency`. The objective
holds while the share of good requests is at least `availability`. Its optional *probe* is a path that Loggos requests
periodically as a test. A *route* is a host and path, or else a TCP port, that the reverse proxy forwards to the service.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import msgspec

from loggos.fleet.specs.workloads import Objective, WorkloadSpec
from loggos.protocols.routes import Route, split_route

DEFAULT_AVAILABILITY: Final = 0.99
# Capacity planning assumes this latency if the objective has none. Without a bound, an ever growing queue would count as
# capacity.
PLANNING_LATENCY_S: Final = 1.0
AVAILABILITY_PPM_MIN: Final = 500_000  # 50 %, in parts per million
LATENCY_MS_MAX: Final = 3_600_000
_PROBE: Final = re.compile(r'/[!"$-~]{0,500}')  # a path in printable ASCII, without spaces or "#"


class Goal(msgspec.Struct, frozen=True):
    """The objective that applies to a service. `latency_s` is None if any time is good."""

    availability: float = DEFAULT_AVAILABILITY
    latency_s: float | None = None
    is_default: bool = True  # The service declares no objective.

    def __str__(self) -> str:
        within = f" within {self.latency_text}" if self.latency_s else ""
        remark = " (the default)" if self.is_default else ""
        return f"{100 * self.availability:g}% of requests served{within}{remark}"

    @property
    def latency_text(self) -> str:
        """The latency with its unit."""
        return f"{1000 * (self.latency_s or 0):,.0f} ms"

    @property
    def planning_latency_s(self) -> float:
        """The latency within which measurements, plans and the autoscaler keep the requests."""
        return self.latency_s or PLANNING_LATENCY_S


def goal_of(spec: WorkloadSpec) -> Goal:
    """Return the objective that applies to a routed service. In the specification, 0 stands for a value that is not set."""
    objective = spec.objective or Objective()
    return Goal(
        availability=objective.availability_ppm / 1e6 or DEFAULT_AVAILABILITY,
        latency_s=objective.latency_ms / 1000 or None,
        is_default=spec.objective is None,
    )


def probed_route(probe: str, routes: Sequence[str]) -> Route | None:
    """Return the HTTP route that serves the objective's probe, preferably one without a wildcard, or None."""
    path = probe.partition("?")[0]
    # A route with a port is TCP. The added slashes make the prefix match only whole segments of the path.
    serving = [route for route in map(split_route, routes) if not route.port and f"{path}/".startswith(f"{route.path}/")]
    return min(serving, key=lambda route: route.is_wildcard, default=None)


def objective_problem(objective: Objective, routes: Sequence[str]) -> tuple[str, str] | None:
    """Return the key of the objective that is wrong and the reason, or None."""
    if objective.availability_ppm and not AVAILABILITY_PPM_MIN <= objective.availability_ppm < 1_000_000:
        return "availability", "the availability must be from 50% to 99.9999%"
    if not 0 <= objective.latency_ms <= LATENCY_MS_MAX:
        return "latency", 'the latency must be at most an hour: check its unit, as in "300ms"'
    if (objective.latency_ms or objective.probe) and all(split_route(route).port for route in routes):
        key = "probe" if objective.probe else "latency"
        return key, f"the proxy sees no requests on a TCP route: add an HTTP route, or remove {key}"
    if objective.probe and not _PROBE.fullmatch(objective.probe):
        return "probe", 'the probe must be a path like "/health", in ASCII and without a host, spaces or "#"'
    if objective.probe and probed_route(objective.probe, routes) is None:
        paths = " or ".join(dict.fromkeys(route.path for route in map(split_route, routes) if route.path))
        return "probe", f"no route of the service serves the probe's path: start it with {paths}"
    return None
