"""Where voters go among regions: every sensible layout, what a write and a read cost there, and what it survives.

A write is chosen when the leader and enough other voters have it, so it takes the round trip to the nearest of them that make a
majority; a client elsewhere adds its own round trip to the leader. More voters buy availability and never speed; regions buy
survival and cost round trips. Availability is exact. Pure.
Source: Lamport, Paxos Made Simple (2001); Abadi, Consistency Tradeoffs in Modern Distributed Database System Design (2012).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from loggos.planner.advise.requirements import Needs
from loggos.planner.maths.availability import FailureDomain, majority

VOTERS_MAX: Final = 7  # more slow every write and survive what hardly happens
SHOWN_MAX: Final = 4


class VoterLayout(NamedTuple):
    """Voters for each region, in the order of `Needs.regions`, with the leader in `leader`. Latencies in ms of network alone:
    `write_home` for clients in the home region, `write_far` for those in the worst one."""

    voters: tuple[int, ...]
    leader: str
    write_home_ms: float
    write_far_ms: float
    availability: float
    survives: str

    @property
    def total(self) -> int:
        return sum(self.voters)

    def describe(self, regions: Sequence[str]) -> str:
        where = ", ".join(f"{count} in {region}" for region, count in zip(regions, self.voters, strict=True) if count)
        return f"{self.total} voter{'s' if self.total > 1 else ''}: {where}; the leader in {self.leader}"


def ranked_layouts(needs: Needs) -> list[VoterLayout]:
    """All layouts of 1, 3, 5 or 7 voters, best first: those that survive what is asked and are available enough, by the latency
    of a write from home, then by the fewest voters, then by the latency from the worst region."""
    found = []
    shares: dict[tuple[int, ...], float] = {}  # regions are equal: how the voters are split decides, not where the parts are
    for total in range(1, VOTERS_MAX + 1, 2):
        for voters in voter_splits(total, len(needs.regions)):
            split = tuple(sorted(voters, reverse=True))
            if split not in shares:
                shares[split] = majority_availability(needs, split)
            leaders = [region for region, count in zip(needs.regions, voters, strict=True) if count]
            found += [evaluate_layout(needs, voters, leader, shares[split]) for leader in leaders]
    return sorted(found, key=lambda layout: rank_key(needs, layout))


def rank_key(needs: Needs, layout: VoterLayout) -> tuple[int, float, int, float, float, tuple[int, ...]]:
    """Smaller is better. Where no layout survives what is asked, what survives most of it comes first."""
    missing = (
        0 if meets_needs(needs, layout) else 1 + max(0, LOSS_LEVELS.index(needs.survive) - LOSS_LEVELS.index(layout.survives))
    )
    speed = (round(layout.write_home_ms, 6), layout.total, round(layout.write_far_ms, 6))
    return (missing, *speed, -layout.availability, tuple(-count for count in layout.voters))


LOSS_LEVELS: Final = ("nothing", "node", "zone", "region")


def meets_needs(needs: Needs, layout: VoterLayout) -> bool:
    """It survives what is asked for, and is available enough."""
    return LOSS_LEVELS.index(layout.survives) >= LOSS_LEVELS.index(needs.survive) and layout.availability >= needs.availability


def voter_splits(total: int, region_count: int) -> Iterator[tuple[int, ...]]:
    """Every way to put `total` voters into `places` regions."""
    if region_count == 1:
        yield (total,)
        return
    for first in range(total, -1, -1):
        for rest in voter_splits(total - first, region_count - 1):
            yield (first, *rest)


def evaluate_layout(needs: Needs, voters: tuple[int, ...], leader: str, available: float) -> VoterLayout:
    chosen = commit_ms(needs, voters, leader)
    far = max(needs.rtt(region, leader) if region != leader else 0.0 for region in needs.regions)
    home = needs.rtt(needs.home_region, leader) if needs.home_region != leader else 0.0
    return VoterLayout(voters, leader, home + chosen, far + chosen, available, largest_loss_survived(needs, voters))


def commit_ms(needs: Needs, voters: Sequence[int], leader: str) -> float:
    """From the leader to the nearest voters that make a majority with it, and back."""
    trips: list[float] = []
    for region, count in zip(needs.regions, voters, strict=True):
        others = count - (region == leader)
        trips += [needs.rtt(leader, region)] * others
    needed = sum(voters) // 2  # besides the leader
    return sorted(trips)[needed - 1] if needed else 0.0


def split_over_zones(count: int, zones: int) -> list[int]:
    return [count // zones + (zone < count % zones) for zone in range(zones)]


def largest_loss_survived(needs: Needs, voters: Sequence[int]) -> str:
    """The largest single loss after which a majority is left."""
    total = sum(voters)
    left_needed = total // 2 + 1
    if len(needs.regions) > 1 and total - max(voters) >= left_needed:
        return "region"
    fullest = max(max(split_over_zones(count, needs.zones)) for count in voters)
    if needs.zones * len(needs.regions) > 1 and total - fullest >= left_needed:
        return "zone"
    return "node" if total - 1 >= left_needed else "nothing"


def majority_availability(needs: Needs, voters: Sequence[int]) -> float:
    """The share of time in which a majority works."""
    regions = []
    for count in voters:
        zones = [
            FailureDomain(needs.zone_availability, (needs.node_availability,) * size)
            for size in split_over_zones(count, needs.zones)
            if size
        ]
        if zones:
            regions.append(FailureDomain(needs.region_availability, tuple(zones)))
    return majority(regions)


def explain_infeasible(needs: Needs) -> str:
    """What no layout can make up for, and what would help; "": nothing that is known."""
    if needs.survive == "region" and len(needs.regions) < 3:
        named = " and ".join(needs.regions)
        count = "two regions" if len(needs.regions) == 2 else "one region"
        return f"{count} cannot survive the loss of one, for a majority is needed: name a third beside {named}"
    if needs.survive == "zone" and len(needs.regions) * needs.zones < 3:
        return "fewer than 3 zones cannot survive the loss of one, for a majority is needed: name a third (zones = 3)"
    return ""


def select_alternatives(needs: Needs, found: Sequence[VoterLayout]) -> list[VoterLayout]:
    """The best layout, and others that buy something with what they cost: more survival, more availability, less latency."""
    if not found:
        return []
    shown = [found[0]]
    for kind in ("zone", "region"):
        shown += [layout for layout in sorted(found, key=latency_key) if layout.survives == kind][:1]
    found = [layout for layout in found if layout.survives != "nothing"] if needs.survive != "nothing" else found
    shown += sorted(found, key=lambda layout: (-LOSS_LEVELS.index(layout.survives), layout.write_far_ms, layout.total))[:1]
    shown += [layout for layout in sorted(found, key=latency_key) if layout.survives != "nothing"][:1]
    unique = dict.fromkeys(shown)
    return list(unique)[:SHOWN_MAX]


def latency_key(layout: VoterLayout) -> tuple[float, int, float, tuple[int, ...]]:
    return (layout.write_home_ms, layout.total, layout.write_far_ms, tuple(-count for count in layout.voters))
