"""Slow start: the weight of a new or recovered endpoint grows gradually to its full value.

The weights change in steps, so that the policies' cached tables stay valid in between.

Source: Envoy, "Slow start mode" (slow_start_window, aggression, min_weight_percent).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import inf

from loggos.balance.filters.filter import Filter
from loggos.balance.policies.validation import check_above, check_between, check_integer
from loggos.balance.types import Endpoint


class SlowStart(Filter):
    """Ramps up the weight of a new or recovered endpoint. Pass it as `Pool(slow_start=SlowStart(30.0))`.

    - `window_s`: the seconds until the endpoint has its full weight.
    - `aggression`: the weight is multiplied by (age / window_s) ** (1 / aggression). 1 is linear, and more starts faster.
    - `least`: the smallest fraction of the full weight.
    - `steps`: the number of steps in which the weight grows.

    The pool's initial endpoints start at full weight. Slow start has no effect on policies that ignore weights or that hash into
    a table. Raises `ConfigError` if an argument is out of range.
    """

    def __init__(self, window_s: float, *, aggression: float = 1.0, least: float = 0.1, steps: int = 20) -> None:
        check_above("window_s", window_s, 0)
        check_above("aggression", aggression, 0)
        check_above("least", least, 0)
        check_between("least", least, 0, 1)
        check_integer("steps", steps, 1)
        self._window_s = window_s
        self._power = 1 / aggression
        self._least = least
        self._step_s = window_s / steps
        self._since_s: dict[str, float] = {}  # since when each endpoint has been eligible
        self._changes_at_s = inf

    def apply(self, endpoints: Sequence[Endpoint], now_s: float) -> tuple[Endpoint, ...]:
        joined_s = now_s if self._since_s else -inf
        self._since_s = {endpoint.name: self._since_s.get(endpoint.name, joined_s) for endpoint in endpoints}
        young = any(now_s - since_s < self._window_s for since_s in self._since_s.values())
        self._changes_at_s = now_s + self._step_s if young else inf
        return tuple(self._ramped(endpoint, now_s) for endpoint in endpoints)

    def changes_at_s(self) -> float:
        return self._changes_at_s

    def _ramped(self, endpoint: Endpoint, now_s: float) -> Endpoint:
        grown = max(0.0, now_s - self._since_s[endpoint.name]) / self._window_s
        if grown >= 1:
            return endpoint
        return replace(endpoint, weight=endpoint.weight * max(self._least, grown**self._power))
