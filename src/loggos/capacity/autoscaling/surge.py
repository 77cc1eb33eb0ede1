"""Recognises a *surge*: a service gets more requests than its replicas can answer. This module does no I/O.

The autoscaler uses a surge to compute the needed replicas in one step: the arrivals divided by what a *full* replica serves, one
that is never idle. Requests pass through the *proxies*, load balancers that queue them while all replicas are busy.

A *reading* is a `Load` with the proxies' counts of the last READING_S. It has an *excess* if requests waited in the queues, and
clearly more arrived than were answered.

A surge begins somewhere within the first reading that has an excess, so that reading understates the arrivals and what a full
replica serves. The following readings show both. A mere burst has an excess in one reading at most: the next works it off.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from loggos.capacity.autoscaling.loads import BAD_MIN, Load, total

READING_S: Final = 5.0
READINGS_MAX: Final = 12  # If too few requests end within one reading, up to this many readings are added up.
# In a surge, requests wait at least this long on average. Two bursts in a row may both have an excess, but their requests wait
# less.
MEAN_WAIT_S_MIN: Final = 0.5
# The autoscaler sizes replicas to run at this share of their capacity. The rest absorbs bursts, the backlog, and the random error
# of one reading.
UTILISATION: Final = 0.7
FACTOR_MAX: Final = 15  # One rise multiplies the replicas by at most this, which at UTILISATION is enough for ten times the load.


class Surge(NamedTuple):
    """A load during which `replicas` were full throughout."""

    load: Load
    replicas: int

    @property
    def arrived_per_s(self) -> float:
        """The rate that the visitors want."""
        return self.load.arrived / self.load.seconds

    @property
    def replica_per_s(self) -> float:
        """What a full replica served."""
        return self.load.served_per_s / self.replicas


class SurgeWatch:
    """Follows one service's readings."""

    def __init__(self) -> None:
        self._full: deque[Load] = deque(maxlen=READINGS_MAX)  # the latest readings throughout which the replicas were full
        self._had_excess = False
        self._replicas = 0

    def observe(self, load: Load, replicas: int) -> Surge | None:
        """Record a reading at whose end `replicas` served, and return the surge that it shows, if any."""
        # The replicas were full throughout if the excess began before this reading, and their number has not changed.
        is_full = self._had_excess and load.has_excess and replicas == self._replicas > 0
        self._had_excess = load.has_excess
        self._replicas = replicas
        if not is_full:
            self._full.clear()
            return None
        self._full.append(load)
        # BAD_MIN is the smallest number of requests that is not put down to chance.
        whole = load if load.served >= BAD_MIN else total(self._full)
        # The mean length of the queue times the duration is the total time that requests have waited.
        have_waited = whole.waiting * whole.seconds >= MEAN_WAIT_S_MIN * whole.arrived
        # Replicas that hang, or fail more requests than they serve, do not show their capacity. A proxy's refusals are not their
        # errors.
        is_working = whole.served >= max(BAD_MIN, whole.errors - whole.refused)
        return Surge(whole, replicas) if have_waited and is_working else None
