"""The interface that the simulation needs from a balancer.

`loggos.balance.balancer.Balancer` implements it with filters and guards. `PolicyChooser` implements it for a plain policy.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Protocol

from loggos.balance.types import Endpoint, LoadReport, Policy


class Chooser(Protocol):
    """The interface through which the simulation uses a load balancer: the subset of `Balancer`'s methods that it calls."""

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None: ...

    def set_health(self, name: str, healthy: bool) -> None: ...

    def may_send(self, now_s: float) -> object | None: ...

    def choose(self, now_s: float, key: bytes | None = None, avoid: Collection[str] = ()) -> Endpoint | None: ...

    def started(self, name: str, now_s: float, *, is_repeat: bool = False) -> None: ...

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool | None, report: LoadReport | None = None) -> None: ...

    def probes_wanted(self, now_s: float) -> Sequence[str]: ...

    def probed(self, name: str, now_s: float, report: LoadReport) -> None: ...

    def may_retry(self, now_s: float) -> bool: ...


class PolicyChooser:
    """Lets the simulation use a bare policy as a balancer: every healthy endpoint is eligible, with no limits or retries."""

    __slots__ = ("_among", "_down", "_endpoints", "_policy", "probed", "probes_wanted")

    def __init__(self, policy: Policy) -> None:
        self._policy = policy
        self._endpoints: tuple[Endpoint, ...] = ()
        self._among: tuple[Endpoint, ...] = ()
        self._down: dict[str, None] = {}
        self.probed = policy.probed
        self.probes_wanted = policy.probes_wanted

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:
        self._endpoints = self._among = tuple(endpoints)
        self._policy.update(self._endpoints, now_s)

    def set_health(self, name: str, healthy: bool) -> None:
        if healthy:
            self._down.pop(name, None)
        else:
            self._down[name] = None
        self._among = tuple(endpoint for endpoint in self._endpoints if endpoint.name not in self._down)

    def may_send(self, now_s: float) -> None:
        return None

    def choose(self, now_s: float, key: bytes | None = None, avoid: Collection[str] = ()) -> Endpoint | None:
        return self._policy.pick(now_s, self._among, key)

    def started(self, name: str, now_s: float, *, is_repeat: bool = False) -> None:
        self._policy.started(name, now_s)

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool | None, report: LoadReport | None = None) -> None:
        self._policy.finished(name, now_s, latency_s, bool(ok), report)

    def may_retry(self, now_s: float) -> bool:
        return False
