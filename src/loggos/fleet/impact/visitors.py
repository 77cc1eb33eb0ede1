"""What a scenario does to new visitors, who go where the DNS records of a route's host send them."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from loggos.fleet.impact.inputs import Entrance
from loggos.fleet.impact.results import Effect


def visitor_effects(
    entrances: Sequence[Entrance], absent: Collection[int], *, has_quorum: bool, is_removal: bool
) -> Iterator[Effect]:
    """Yield the fate of each host that resolves to the cluster's machines."""
    for entrance in entrances:
        if not any(entrance.nodes):
            continue
        share = dead_share(entrance, absent)
        if not share:
            yield Effect("visitors", entrance.host, "serves")
        elif not entrance.failover_s:
            yield Effect("visitors", entrance.host, "unreachable", misdirected(entrance, share))
        elif not has_quorum:
            why = f"{_meet(share)}, and the records are not changed without a quorum"
            yield Effect("visitors", entrance.host, "unreachable", why)
        elif set(entrance.spare_nodes).issubset(absent):
            why = f"{_meet(share)}, and no other machine has a public address"
            yield Effect("visitors", entrance.host, "unreachable", why)
        elif is_removal:
            yield Effect("visitors", entrance.host, "serves", "the machine's address is withdrawn first")
        else:
            yield Effect("visitors", entrance.host, "pauses", misdirected(entrance, share))


def dead_share(entrance: Entrance, absent: Collection[int]) -> float:
    """Return the share of new visitors who first try an absent node. Clients spread evenly over the addresses."""
    return sum(node in absent for node in entrance.nodes) / len(entrance.nodes)


def misdirected(entrance: Entrance, share: float) -> str:
    """Return a clause that says how many visitors are sent to a machine that has died, and for how long."""
    if entrance.failover_s:
        condition = " and no record of its own hides the wildcard" if entrance.needs_wildcard else ""
        return f"{_meet(share)} for about {entrance.failover_s} s, if the DNS provider responds{condition}"
    return f"{_meet(share)} until you change its DNS records and their TTL passes: [proxy.dns] changes them for you"


def _meet(share: float) -> str:
    return f"{100 * share:.0f} % of new visitors meet a dead machine"


def unknown_entrances(entrances: Sequence[Entrance]) -> Iterator[str]:
    """Yield a clause for each host whose visitors cannot be followed to the machines."""
    for entrance in entrances:
        if entrance.error:
            yield f"it is not known where the visitors of {entrance.host} go: {entrance.error}"
        elif foreign := entrance.foreign_addresses:
            yield (
                f"{entrance.host} resolves to {foreign[0]}, which is no node's known address, "
                "so it is not known whether its visitors avoid a dead machine"
            )
