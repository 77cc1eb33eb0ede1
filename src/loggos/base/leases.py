"""Leases: who must be heard from again by when, in cell time (rule 14). Sessions have them, and parts of the cell.

Rules for whoever judges by them:
- Only the leader does: it hears of all touches. A node that becomes leader gives everybody a full fresh lease.
- A lease ends in cell time less the time in which the judge's own process stood still and could hear nobody (`LeaseClock`), so
  that neither a wall clock's jump nor a pause of the leader ends one.
- Deadlines lie in buckets: a touch moves a holder to another bucket, a tick looks at due buckets only.

Pure: knows neither sessions nor parts.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Generic, Protocol, TypeVar

from loggos.base.limits import HEARTBEAT_MS, LOOP_STALL_MS, SESSION_BUCKET_MS

Holder = TypeVar("Holder")


class HasTimeout(Protocol):
    """Who has a lease."""

    @property
    def timeout_ms(self) -> int: ...


class ClusterClock(Protocol):
    """Where the cell's clock is read: the Log port."""

    @property
    def cluster_ms(self) -> int: ...


class LeaseClock:
    """Cell time as far as it may count against somebody. `tick` every HEARTBEAT_MS with the monotonic clock."""

    def __init__(self, log: ClusterClock) -> None:
        self._log = log
        self._stalled_ms = 0
        self._last_tick_ms: int | None = None
        self.stalls = 0

    def now_ms(self) -> int:
        return self._log.cluster_ms - self._stalled_ms

    def tick(self, monotonic_ms: int) -> None:
        """One that comes much too late means that this process stood still."""
        if self._last_tick_ms is not None and monotonic_ms - self._last_tick_ms > LOOP_STALL_MS:
            self._stalled_ms += monotonic_ms - self._last_tick_ms - HEARTBEAT_MS
            self.stalls += 1
        self._last_tick_ms = monotonic_ms


class Leases(Generic[Holder]):
    """Deadlines in buckets of `bucket_ms`, rounded up: never early."""

    def __init__(self, bucket_ms: int = SESSION_BUCKET_MS) -> None:
        self._bucket_ms = bucket_ms
        self._buckets: dict[int, dict[Holder, None]] = {}
        self._bucket_of: dict[Holder, int] = {}

    def __len__(self) -> int:
        return len(self._bucket_of)

    def grant(self, holder: Holder, timeout_ms: int, now_ms: int) -> None:
        """It lives for `timeout_ms` from now, at least."""
        bucket = (now_ms + timeout_ms) // self._bucket_ms + 1
        old = self._bucket_of.get(holder)
        if old == bucket:
            return
        if old is not None:
            self._remove_from_bucket(holder, old)
        self._bucket_of[holder] = bucket
        holders = self._buckets.get(bucket)
        if holders is None:
            self._buckets[bucket] = {holder: None}
        else:
            holders[holder] = None

    def grant_all(self, holders: Mapping[Holder, HasTimeout], now_ms: int) -> None:
        """A full lease for each of these, and for no other."""
        buckets: dict[int, dict[Holder, None]] = {}
        bucket_of: dict[Holder, int] = {}
        for holder, state in holders.items():
            bucket = bucket_of[holder] = (now_ms + state.timeout_ms) // self._bucket_ms + 1
            members = buckets.get(bucket)
            if members is None:
                members = buckets[bucket] = {}
            members[holder] = None
        self._buckets, self._bucket_of = buckets, bucket_of

    def drop(self, holder: Holder) -> None:
        bucket = self._bucket_of.pop(holder, None)
        if bucket is not None:
            self._remove_from_bucket(holder, bucket)

    def _remove_from_bucket(self, holder: Holder, bucket: int) -> None:
        holders = self._buckets[bucket]
        del holders[holder]
        if not holders:
            del self._buckets[bucket]

    def pop_expired(self, now_ms: int, count_max: int) -> list[Holder]:
        """Up to `count_max` whose lease ended, the oldest first; they are no longer held here."""
        current = now_ms // self._bucket_ms
        found: list[Holder] = []
        while self._buckets and len(found) < count_max:
            bucket = min(self._buckets)
            if bucket > current:
                break
            for holder in list(self._buckets[bucket])[: count_max - len(found)]:
                found.append(holder)
                self.drop(holder)
        return found

    def deadline_ms(self, holder: Holder) -> int | None:
        """When its lease ends, for people."""
        bucket = self._bucket_of.get(holder)
        return None if bucket is None else bucket * self._bucket_ms
