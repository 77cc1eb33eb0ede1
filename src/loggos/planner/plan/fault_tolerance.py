"""Computes how many nodes remain after node, zone and region failures, and how often enough of them are up.

Nodes are spread so that zones differ by at most one node, and the worst case loses the largest zones. A failed zone takes down
its nodes, and a failed region its zones; all other failures are independent.

Availability is exact for one k-of-n system. For several systems that must all work it is a close lower bound. Shared zone
failures are treated exactly, and given the working zones, systems on the same nodes are positively correlated (Harris'
inequality).

Sources: planner/maths/availability.py; Harris, A lower bound for the critical probability (1960), lemma 4.1.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np

from loggos.base.errors import InputError
from loggos.base.limits import PLANNER_MEMBERS_MAX
from loggos.planner.maths import availability, checks
from loggos.planner.plan.intent import Survive, Topology
from loggos.planner.types import Floats

ZONES_JOINT_MAX: Final = 14  # up to 2^14 zone states are enumerated; with more zones, availabilities are multiplied


class Losses(NamedTuple):
    """The numbers of nodes, zones and regions that fail at the same time."""

    nodes: int
    zones: int = 0
    regions: int = 0

    def __str__(self) -> str:
        named = ((self.nodes, "node"), (self.zones, "zone"), (self.regions, "region"))
        return " and ".join(f"{count} {what}{'s' if count > 1 else ''}" for count, what in named if count) or "no loss"


class KOfN(NamedTuple):
    """A system that works while `needed` of its `total` identical members are up."""

    needed: int
    total: int


def loss_cases(survive: Survive) -> list[Losses]:
    """Return the worst failures that a cluster must survive: the tolerated node, zone and region losses as separate cases.

    If `survive.together` is set, they form a single case in which all happen at once.
    """
    if survive.together:
        return [Losses(survive.nodes, survive.zones, survive.regions)]
    alone = [Losses(survive.nodes), Losses(0, survive.zones), Losses(0, 0, survive.regions)]
    return [case for case in alone if any(case)] or [Losses(0)]


def spread_over_zones(total: int, site: Topology) -> list[list[int]]:
    """Spread `total` nodes or replicas evenly over the zones of `site`, and return the count per zone of each region."""
    sizes = [[0] * site.zones for _ in range(site.regions)]
    order = [(region, zone) for zone in range(site.zones) for region in range(site.regions)]
    for index, (region, zone) in enumerate(order):
        sizes[region][zone] = total // len(order) + (index < total % len(order))
    return sizes


def survivors(total: int, site: Topology, lost: Losses) -> int:
    """Return how many of `total` nodes or replicas, spread evenly over the zones of `site`, survive the failures `lost` at worst.

    The worst case loses the largest regions, then the largest remaining zones, then single nodes.
    """
    regions = sorted(spread_over_zones(total, site), key=sum, reverse=True)[lost.regions :]
    zones = sorted((size for region in regions for size in region), reverse=True)[lost.zones :]
    return max(0, sum(zones) - lost.nodes)


def min_total(needed: int, site: Topology, survive: Survive) -> int | None:
    """Return the fewest nodes of which `needed` remain after each failure in `survive`, or None if no number is enough."""
    low = needed - 1
    high = max(1, needed)

    def enough(total: int) -> bool:
        return all(survivors(total, site, case) >= needed for case in loss_cases(survive))

    while not enough(high):
        low = high
        high = high * 2
        if high > 64 * PLANNER_MEMBERS_MAX:
            return None
    while high - low > 1:
        middle = (low + high) // 2
        if enough(middle):
            high = middle
        else:
            low = middle
    return high


def utilisation_before_loss(nodes: int, lost: int, utilisation_max: float = 0.8) -> float:
    """Return the highest utilisation at which the remaining nodes stay within `utilisation_max` after `lost` of them fail."""
    checks.count("nodes", nodes)
    if not 0 <= lost < nodes:
        raise InputError(f"{lost} of {nodes} nodes lost: at least one must be left")
    return checks.probability("utilisation_max", utilisation_max) * (nodes - lost) / nodes


def failure_domains(total: int, site: Topology) -> tuple[availability.FailureDomain, ...]:
    """Spread `total` nodes evenly over the zones of `site`, and return them as nested failure domains (regions, zones, nodes)."""
    regions = []
    for sizes in spread_over_zones(total, site):
        zones = availability.zones([size for size in sizes if size], site.node_availability, site.zone_availability)
        if zones:
            regions.append(availability.FailureDomain(site.region_availability, zones))
    return tuple(regions)


def k_of_n_availability(system: KOfN, site: Topology) -> float:
    """Return the fraction of time in which at least `system.needed` of `system.total` nodes, spread over the zones, are up."""
    if system.needed > system.total:
        return 0.0
    return joint_availability([system], site)


def joint_availability(systems: list[KOfN], site: Topology) -> float:
    """Return the fraction of time during which several groups of nodes, which each need k of their n members, all work at once.

    The result is exact for one group, and a lower bound for several.
    """
    if any(system.needed > system.total for system in systems):
        return 0.0
    if site.regions * site.zones > ZONES_JOINT_MAX:
        product = 1.0
        for system in systems:
            product *= availability.k_of_n(system.needed, failure_domains(system.total, site)) if system.needed else 1.0
        return product
    from scipy.special import bdtrc

    states, probabilities = zone_states(site)
    all_work = np.ones(len(states))  # for each combination of working zones
    for system in systems:
        zone_sizes = [size for region in spread_over_zones(system.total, site) for size in region]
        in_working_zones = states @ np.array(zone_sizes, dtype=np.float64)
        works = np.where(in_working_zones >= system.needed, 1.0, 0.0)
        if system.needed:
            trials = np.maximum(in_working_zones, system.needed).astype(np.int64)
            works *= bdtrc(system.needed - 1, trials, site.node_availability)  # the binomial tail: at least `needed` are up
        all_work *= works
    # Adding the smallest terms first preserves precision.
    return 1.0 - float(np.sort((1.0 - all_work) * probabilities).sum())


def zone_states(site: Topology) -> tuple[Floats, Floats]:
    """Return every combination of working (1) and failed (0) zones as a row, and the probability of each."""
    zones = site.regions * site.zones
    patterns = (np.arange(1 << zones)[:, None] >> np.arange(zones)) & 1  # the bits of each row number
    up = site.zone_availability
    down = 1 - site.zone_availability
    probabilities = np.ones(len(patterns))
    for region in range(site.regions):
        zones_up = patterns[:, region * site.zones : (region + 1) * site.zones].sum(axis=1)
        with_region_up = up**zones_up * down ** (site.zones - zones_up) * site.region_availability
        probabilities *= with_region_up + (zones_up == 0) * (1 - site.region_availability)
    assert abs(float(probabilities.sum()) - 1) < 1e-9
    return patterns.astype(np.float64), probabilities
