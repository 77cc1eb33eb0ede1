"""The circuit breaker: an endpoint that fails too often gets no requests for a while, and then a few trial requests.

    CLOSED     → OPEN       at least `share` of the last `window` requests failed, and there were at least `requests_min`
    OPEN       → HALF_OPEN  at the first `allows` after `open_s`, which doubles with each reopening up to `longest_s`
    HALF_OPEN  → CLOSED     all `trials` requests succeeded
    HALF_OPEN  → OPEN       one of them failed

While half open, at most `trials` requests are allowed. A request that was sent before the breaker opened is not a trial, because
it does not reflect the server's current state. An abandoned trial frees its slot.

Sources: Nygard, "Release It!", chapter 5; the states are those of resilience4j's CircuitBreaker.
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from math import inf

from loggos.balance.policies.validation import check_above, check_at_least, check_between, check_integer


class BreakerState(Enum):
    """The state of a circuit breaker."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half open"


class Breaker:
    """A circuit breaker for one endpoint. `Breakers` creates one for each endpoint of a pool.

    - `window`, `share` and `requests_min`: the breaker opens when at least the fraction `share` of the last `window` requests
      failed, provided that there were at least `requests_min`.
    - `open_s` and `longest_s`: it stays open for `open_s` seconds. The time doubles with each reopening, up to `longest_s`.
    - `trials`: it then lets this many requests through, and closes if all of them succeed.

    Raises `ConfigError` if an argument is out of range.
    """

    def __init__(
        self,
        *,
        window: int = 20,
        requests_min: int = 10,
        share: float = 0.5,
        open_s: float = 5.0,
        longest_s: float = 60.0,
        trials: int = 3,
    ) -> None:
        check_integer("window", window, 1)
        check_integer("requests_min", requests_min, 1, window)
        check_above("share", share, 0)
        check_between("share", share, 0, 1)
        check_above("open_s", open_s, 0)
        check_at_least("longest_s", longest_s, open_s)
        check_integer("trials", trials, 1)
        self._requests_min = requests_min
        self._share = share
        self._trials = trials
        self._open_s = open_s
        self._longest_s = longest_s
        self._results: deque[bool] = deque(maxlen=window)
        self._failures = 0
        self._openings = 0  # since the breaker was last closed
        self._trial_from_s = inf  # requests sent after this time are trials
        self._trials_started = self._trials_passed = 0
        self.state = BreakerState.CLOSED
        self.opens_until_s = -inf  # while OPEN: when trials may start

    def allows(self, now_s: float) -> bool:
        """Return whether a request may be sent. An open breaker becomes half open once its time has passed."""
        if self.state is BreakerState.OPEN and now_s >= self.opens_until_s:
            self.state = BreakerState.HALF_OPEN
            self._trials_started = self._trials_passed = 0
        if self.state is BreakerState.HALF_OPEN:
            return self._trials_started < self._trials
        return self.state is BreakerState.CLOSED

    def started(self, now_s: float) -> bool:
        """Record that a request was sent. Return True if the result of `allows` may have changed."""
        if self.state is not BreakerState.HALF_OPEN:
            return False
        self._trials_started += 1
        return True

    def finished(self, now_s: float, latency_s: float, ok: bool | None) -> bool:
        """Record that a request ended after `latency_s`. Return True if the result of `allows` may have changed.

        `ok` is whether it succeeded, or None if it was abandoned.
        """
        if self.state is BreakerState.CLOSED:
            return ok is not None and self._count(now_s, ok)
        if self.state is BreakerState.OPEN or now_s - latency_s < self._trial_from_s:
            return False
        if ok is None:
            self._trials_started -= 1
        elif not ok:
            self._open(now_s)
        else:
            self._trials_passed += 1
            if self._trials_passed >= self._trials:
                self._close()
        return True

    def _count(self, now_s: float, ok: bool) -> bool:
        results = self._results
        if len(results) == results.maxlen:
            self._failures -= not results[0]
        results.append(ok)
        self._failures += not ok
        if ok or len(results) < self._requests_min or self._failures < self._share * len(results):
            return False
        self._open(now_s)
        return True

    def _open(self, now_s: float) -> None:
        stays_s = min(self._open_s * 2**self._openings, self._longest_s)
        self._openings = min(self._openings + 1, 64)
        self.state = BreakerState.OPEN
        self.opens_until_s = now_s + stays_s
        # No request is sent while the breaker is open. So the middle of that period separates earlier requests from trials,
        # even if their computed send times have rounding errors.
        self._trial_from_s = now_s + stays_s / 2

    def _close(self) -> None:
        self.state = BreakerState.CLOSED
        self._openings = 0
        self._results.clear()
        self._failures = 0
