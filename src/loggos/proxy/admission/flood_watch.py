"""Lets the reverse proxy suspect a queue inside a replica (one running copy of a service) before responses can prove the queue.

The proof takes several responses. Meanwhile a *flood* of requests adds many seconds of work that cannot be taken back. A flood is
suspected if requests suddenly come much faster, and several are overdue although the replica keeps answering. While the suspicion
lasts, the proxy sends no more requests than the replica has already. A suspicion is brief and rare, so it costs a healthy service
little.

Times are compared with the *highest usual latency*: a maximum of the recent latencies that slowly fades.
"""

from __future__ import annotations

from math import inf
from typing import Final

RATE_FACTOR: Final = 3.0  # A flood has this many times the usual rate of requests.
OVERDUE_FACTOR: Final = 1.1  # A request is overdue after this many times the highest usual latency.
OVERDUE_MIN: Final = 4  # A suspicion needs at least this many overdue requests.
# A full replica keeps answering. A silence of this many times the highest usual latency means slower requests, not a flood.
SILENCE_FACTOR: Final = 4.0
SUSPICION_S: Final = 1.2  # the longest that a suspicion lasts
PAUSE_S: Final = 20.0  # the least time between the starts of two suspicions
MEMORY: Final = 0.9  # the share of the highest usual latency that is kept at each reading


class FloodWatch:
    """Follows the latencies of one service, or of a group of its paths, and holds the state of the suspicion."""

    def __init__(self) -> None:
        self._highest_s = 0.0  # the highest usual latency, as of the last reading
        self._recent_s = 0.0  # the highest latency since that reading
        self._answered_s = -inf  # when the last response came
        self._began_s = -inf  # when the last suspicion began
        self._silence_s = 0.0  # the time without a response that ends that suspicion

    def answered(self, latency_s: float, now_s: float) -> None:
        """Record a response."""
        self._answered_s = now_s
        self._recent_s = max(self._recent_s, latency_s)

    def read(self) -> None:
        """Take a *reading*: fold the latencies since the last reading into the highest usual latency. Call it about once a
        second.
        """
        if self._recent_s:
            self._highest_s = max(MEMORY * self._highest_s, self._recent_s)
            self._recent_s = 0.0

    @property
    def overdue_s(self) -> float:
        """The age from which a request is overdue."""
        return OVERDUE_FACTOR * self._highest_s

    def may_suspect(self, now_s: float) -> bool:
        """Return whether the replica is answering, and the last suspicion is long past."""
        return now_s - self._answered_s < SILENCE_FACTOR * self._highest_s and now_s > self._began_s + PAUSE_S

    def judge(self, backlog: int, overdue: int, usual: float, now_s: float) -> bool:
        """Return whether a suspicion begins.

        `backlog` counts the requests that wait in the replica, and `overdue` those of them that are overdue. `usual` is what the
        backlog would be at the usual rate of requests.
        """
        # OVERDUE_MIN is added so that a few requests to a nearly idle service are no flood.
        if overdue < OVERDUE_MIN or backlog < RATE_FACTOR * usual + OVERDUE_MIN:
            return False
        self._began_s = now_s
        self._silence_s = SILENCE_FACTOR * self._highest_s
        return True

    def suspects(self, now_s: float) -> bool:
        """Return whether a suspicion lasts."""
        return now_s < self._began_s + SUSPICION_S and now_s - self._answered_s < self._silence_s
