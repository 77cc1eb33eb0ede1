"""Decides which machines the records name, without I/O.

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
    outages = {node: each for node, each in state.outages.items() if now_ms - each.last_ms < FORGIVEN_MS}
    for machine in machines:
        if machine.node in state.nodes and not machine.is_serving and not machine.is_leaving:
            earlier = outages.get(machine.node, Outages(0, 0))
            outages[machine.node] = Outages(earlier.count + 1, now_ms)
    nodes = kept | steady or set(serving_since_ms)
    for is_ipv6 in {":" in address for address in state.published}:
        able = {each.node for each in machines if each.node in serving_since_ms and _has_version(each, is_ipv6=is_ipv6)}
        if nodes.isdisjoint(able):
            nodes |= able
    present = {each.node for each in machines}
    known = nodes | present.intersection(state.known) if state.known else present
    return replace(state, nodes=tuple(sorted(nodes)), known=tuple(sorted(known)), outages=outages)


def _has_version(machine: Machine, *, is_ipv6: bool) -> bool:
    return any((":" in address) == is_ipv6 for address in machine.addresses)


def next_return_ms(state: DnsState, serving_since_ms: Mapping[int, int]) -> int | None:
    """Return when the next of the machines that serve will have been steady for long enough, if any is waiting."""
    waiting = {node: since_ms for node, since_ms in serving_since_ms.items() if node not in state.nodes}
    return min((since_ms + hold_ms(state, node) for node, since_ms in waiting.items()), default=None)
