"""Decides which machines the cluster's DNS records *name*, that is, whose addresses they hold. This module does no I/O.

A machine that stops serving is withdrawn at once. It returns after it has served steadily for a while, which is longer after
each outage, so that a flapping machine stays out. If that would leave none for one IP version, all that serve it are named.
If none serves, the records stay as they are.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from loggos.operations.dns_plan import DnsState, Machine, Outages

STEADY_MS: Final = 5_000  # before a machine without an outage is named
NEWCOMER_MS: Final = 120_000  # for one that has joined, because replicas are replaced before they trust its proxy's headers
FIRST_HOLD_MS: Final = 30_000  # after one outage; it doubles with each further one
HOLD_MS_MAX: Final = 16 * 60_000
FORGIVEN_MS: Final = 3_600_000  # after its last outage, a machine's count starts again


def hold_ms(state: DnsState, node: int) -> int:
    """Return for how long a machine must serve before it is named."""
    if node not in state.known:
        return NEWCOMER_MS
    if (outages := state.outages.get(node)) is None:
        return STEADY_MS
    doublings = min(outages.count - 1, HOLD_MS_MAX.bit_length())
    return min(FIRST_HOLD_MS << doublings, HOLD_MS_MAX)


def steer(state: DnsState, machines: Sequence[Machine], serving_since_ms: Mapping[int, int], now_ms: int) -> DnsState:
    """Return the state with the nodes to name. `serving_since_ms` has the machines that serve and have an address."""
    if not serving_since_ms:
        return state
    kept = {node for node in state.nodes if node in serving_since_ms}
    steady = {node for node, since_ms in serving_since_ms.items() if now_ms - since_ms >= hold_ms(state, node)}
    nodes = kept | steady
    if not nodes:
        nodes = set(serving_since_ms)
    published_versions = {_ip_version(address) for address in state.published}
    for version in sorted(published_versions):
        able = {each.node for each in machines if each.node in serving_since_ms and version in map(_ip_version, each.addresses)}
        if nodes.isdisjoint(able):
            nodes |= able
    present = {machine.node for machine in machines}
    # The machines that are there from the start count as known. A later one is a newcomer until it has been named.
    known = nodes | present.intersection(state.known) if state.known else present
    outages = _count_outages(state, machines, now_ms)
    return replace(state, nodes=tuple(sorted(nodes)), known=tuple(sorted(known)), outages=outages)


def _count_outages(state: DnsState, machines: Sequence[Machine], now_ms: int) -> dict[int, Outages]:
    """Return the outages that are not forgiven yet, with one more for each named machine that has stopped without notice."""
    outages = {node: recent for node, recent in state.outages.items() if now_ms - recent.last_ms < FORGIVEN_MS}
    for machine in machines:
        if machine.node in state.nodes and not machine.is_serving and not machine.is_leaving:
            earlier = outages.get(machine.node, Outages(count=0, last_ms=0))
            outages[machine.node] = Outages(count=earlier.count + 1, last_ms=now_ms)
    return outages


def _ip_version(address: str) -> int:
    return 6 if ":" in address else 4


def next_return_ms(state: DnsState, serving_since_ms: Mapping[int, int]) -> int | None:
    """Return when the next of the machines that serve will have been steady for long enough, if any is waiting."""
    waiting = {node: since_ms for node, since_ms in serving_since_ms.items() if node not in state.nodes}
    return min((since_ms + hold_ms(state, node) for node, since_ms in waiting.items()), default=None)
