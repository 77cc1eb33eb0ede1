"""Zone-aware routing: requests stay in the client's zone as far as its capacity allows, and the rest spills over.

A zone's capacity is its share of the total weight, and its demand is its share of the clients. If capacity covers demand, all
requests stay local. Otherwise the fraction capacity / demand stays, and the rest goes to other zones in proportion to their spare
capacity. So no zone gets more than its share.

The result is a list of groups of endpoints, each with its share of the requests. The balancer draws a group for each request.

Source: Envoy, "Zone aware routing" (min_cluster_size, local and upstream percentages, residual capacity).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from loggos.balance.policies.validation import check_at_least, check_integer
from loggos.balance.types import Endpoint

ROUNDING: Final = 1e-9  # a smaller shortfall of capacity is a rounding error


class ZoneSplit(NamedTuple):
    """A group of endpoints, and the fraction of the requests that goes to it."""

    share: float
    endpoints: tuple[Endpoint, ...]


class ZoneAware:
    """Prefers endpoints in the client's own zone, as far as their capacity allows. Pass it as `Pool(zones=ZoneAware("a"))`.

    - `zone`: the client's zone, which is compared with `Endpoint.zone`.
    - `clients`: the number of clients in each zone, in any unit. By default all zones that have endpoints count equally.
    - `endpoints_min`: with fewer eligible endpoints than this, zones are ignored.

    Raises `ConfigError` if a number is negative.
    """

    def __init__(self, zone: str, *, clients: Mapping[str, float] | None = None, endpoints_min: int = 6) -> None:
        check_integer("endpoints_min", endpoints_min, 0)
        for name, count in (clients or {}).items():
            check_at_least(f"clients[{name!r}]", count, 0)
        self._zone = zone
        self._clients = None if clients is None else dict(clients)
        self._endpoints_min = endpoints_min
        self._zones: tuple[str, ...] = ()

    def update(self, endpoints: Sequence[Endpoint]) -> None:
        """Record which availability zones have endpoints, healthy or not, to estimate each zone's share of the clients.

        Unless the number of clients per zone was configured, clients are assumed to be spread evenly over these zones.
        """
        self._zones = tuple(dict.fromkeys(endpoint.zone for endpoint in endpoints))

    def split(self, endpoints: Sequence[Endpoint]) -> tuple[ZoneSplit, ...]:
        """Group the eligible endpoints by zone, with the fraction of the requests that each group should get.

        The client's own zone comes first, and the fractions sum to 1. If zones are ignored, all endpoints form one group.
        """
        members: dict[str, list[Endpoint]] = {}
        for endpoint in endpoints:
            members.setdefault(endpoint.zone, []).append(endpoint)
        local = members.pop(self._zone, [])
        if not local or not members or len(endpoints) < self._endpoints_min:
            return (ZoneSplit(1.0, tuple(endpoints)),)
        weight = {zone: sum(endpoint.weight for endpoint in inside) for zone, inside in members.items()}
        local_weight = sum(endpoint.weight for endpoint in local)
        total = local_weight + sum(weight.values())
        demand = self._demand()
        kept = local_weight / total / demand if demand > 0 else 1.0
        if kept > 1 - ROUNDING:
            return (ZoneSplit(1.0, tuple(local)),)
        spare = {zone: max(0.0, weight[zone] / total - self._demand(zone)) for zone in members}
        total_spare = sum(spare.values())
        assert total_spare > 0, "a zone lacks capacity that no other zone has"
        spilled = [ZoneSplit((1 - kept) * spare[zone] / total_spare, tuple(members[zone])) for zone in members if spare[zone] > 0]
        return (ZoneSplit(kept, tuple(local)), *spilled)

    def _demand(self, zone: str | None = None) -> float:
        """Return the fraction of all clients that is in `zone`, by default the local zone."""
        zone = self._zone if zone is None else zone
        if self._clients is None:
            return (zone in self._zones) / max(1, len(self._zones))
        everyone = sum(self._clients.values())
        return self._clients.get(zone, 0.0) / everyone if everyone > 0 else 0.0
