"""Subsetting: each client uses only a few of many endpoints, so that connections do not grow as clients × endpoints.

- `deterministic_subset` is for clients numbered 0, 1, 2 and so on. The endpoints are shuffled and cut into subsets for
  consecutive clients, and shuffled again when these run out. So all are used almost equally. A change of endpoints reshuffles
  many subsets.
- `rendezvous_subset` needs no numbering. Adding or removing an endpoint changes at most one member of a subset, but the number of
  clients per endpoint varies at random.

Source: Beyer et al., "Site Reliability Engineering", chapter 20, "A subset selection algorithm: deterministic subsetting".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from loggos.balance.policies.hashing import mix, stable_hash
from loggos.balance.policies.rendezvous import score
from loggos.balance.policies.validation import check_integer
from loggos.balance.policies.views import ViewCache
from loggos.balance.types import Endpoint, Policy, Report

Subset = Callable[[Sequence[Endpoint]], tuple[Endpoint, ...]]


def deterministic_subset(endpoints: Sequence[Endpoint], client: int, size: int) -> tuple[Endpoint, ...]:
    """Return the subset of `size` endpoints that the client number `client` should use, or all if there are no more.

    Clients numbered 0, 1, 2 and so on use the endpoints almost equally, provided that all pass the same set of `endpoints`.
    """
    check_integer("client", client, 0)
    check_integer("size", size, 1)
    if size >= len(endpoints):
        return tuple(endpoints)
    subsets = len(endpoints) // size
    turn, index = divmod(client, subsets)
    seed = stable_hash(f"round {turn}".encode())
    shuffled = sorted(endpoints, key=lambda endpoint: (mix(seed, stable_hash(endpoint.name.encode())), endpoint.name))
    return tuple(shuffled[index * size : (index + 1) * size])


def rendezvous_subset(endpoints: Sequence[Endpoint], client: str, size: int) -> tuple[Endpoint, ...]:
    """Return the subset of `size` endpoints that `client` should use, chosen by rendezvous hashing of its name.

    They keep their original order. If there are no more than `size`, all are returned.
    """
    check_integer("size", size, 1)
    if size >= len(endpoints):
        return tuple(endpoints)
    seed = stable_hash(client.encode())
    ranks = [score(mix(seed, stable_hash(endpoint.name.encode())), endpoint.weight) for endpoint in endpoints]
    chosen = sorted(range(len(endpoints)), key=lambda index: (-ranks[index], endpoints[index].name))[:size]
    return tuple(endpoints[index] for index in sorted(chosen))


class Subsetting(Policy):
    """Restricts `policy` to the endpoints that the function `subset` selects.

    If none of those is eligible, it picks among all eligible ones.
    """

    def __init__(self, policy: Policy, subset: Subset) -> None:
        self._policy = policy
        self._subset = subset
        self._names: dict[str, None] = {}
        self._narrowed = ViewCache(self._narrow)

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:
        self._names = dict.fromkeys(endpoint.name for endpoint in self._subset(endpoints))
        self._narrowed.clear()
        self._policy.update(endpoints, now_s)

    def pick(self, now_s: float, among: Sequence[Endpoint], key: bytes | None = None) -> Endpoint | None:
        return self._policy.pick(now_s, self._narrowed.of(among), key)

    def started(self, name: str, now_s: float) -> None:
        self._policy.started(name, now_s)

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool, report: Report | None = None) -> None:
        self._policy.finished(name, now_s, latency_s, ok, report)

    def probes_wanted(self, now_s: float) -> Sequence[str]:
        return [name for name in self._policy.probes_wanted(now_s) if name in self._names]

    def probed(self, name: str, now_s: float, report: Report) -> None:
        self._policy.probed(name, now_s, report)

    def _narrow(self, among: Sequence[Endpoint]) -> tuple[Endpoint, ...]:
        return tuple(endpoint for endpoint in among if endpoint.name in self._names) or tuple(among)
