"""`Gate` decides for one service of the reverse proxy whether a request is sent, waits or is refused.

A *replica* is one running copy of a service, to which the proxy forwards requests. A *place* is the capacity for one more
unanswered request under a concurrency limit. `now_s` is always the time of a monotonic clock.

A request needs a place at a replica, and one within the latency limits of the service and of its *page*, which is the first
segment of its path. A latency limit (latency_limit.py) caps the unanswered requests once a queue has shown inside the replicas.
A limit is *proven* if it rests on measured responses, and not only on the suspicion of a flood.
The limits leave out *quick* pages, whose responses all come at once. Such pages pass no bottleneck and would hide one, and
counting them would cost the most CPU.

Requests without a place wait in a `FairQueue`. `Overload` decides when that serves the newest first, and when it refuses.

The caller's duties:

1. It sends a request at once if `is_open` and its replica is not full, and otherwise calls `hold`.
2. It calls `sent`, and later `answered_quickly` or `dropped`, for each request. `leave` removes one that is waiting.
3. Whenever a place may have become free, it sends what `take` returns, until that is None. So no waiting request could be sent,
   and an arriving request that finds a free place does not take it from a waiting request.
4. It calls `tick` many times a second while `needs_ticks`, and refuses the requests that this returns.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable
from math import inf
from typing import Final, Generic, NamedTuple

from loggos.proxy.admission.backlog_detector import READING_S
from loggos.proxy.admission.fair_queue import Entry, FairQueue, Request
from loggos.proxy.admission.latency_limit import LatencyLimit
from loggos.proxy.admission.overload import Overload

QUICK_S: Final = 0.03  # A response within this time is quick.
QUICK_AFTER_S: Final = 1.0  # A page is quick once all its responses have been quick for this long,
QUICK_AFTER_RESPONSES: Final = 250  # or this many in a row, so that a busy proxy's own short pauses cost little.
PAGES_MAX: Final = 64  # Pages beyond this number share a single `Page`.
PAGE_MEMORY_S: Final = 60.0  # An unused page is remembered for at least this long.
SWEEP_S: Final = PAGE_MEMORY_S / 4  # the least time between two searches for unused pages
# A page goes last in the queue for this long after a download by a slow client. The page's next turn then comes, however busy the
# other pages are.
YIELD_S: Final = 1.0
# Matches a path's first segment, with any "/api" and "/v2" before it.
_PAGE: Final = re.compile(rb"(?:/(?:api|v[0-9]{1,2})(?=/)){0,2}/?[^/?]{0,40}")


class Page(LatencyLimit):
    """The latency limit of the requests whose paths have the same first segment, and whether their responses are quick."""

    def __init__(self, now_s: float) -> None:
        super().__init__(now_s)
        self.is_quick = False
        self._slow_s = -inf  # when the last response came that was not quick
        self._quick_responses = 0  # the quick responses since `_slow_s`
        # When a replica last finished a response of which a slow client had much left to read. The caller sets this.
        self.downloaded_s = -inf

    def note_latency(self, latency_s: float, now_s: float) -> None:
        """Update `is_quick`."""
        self._quick_responses += 1
        if latency_s >= QUICK_S:
            self._slow_s = now_s
            self._quick_responses = 0
        has_been_quick = now_s - self._slow_s > QUICK_AFTER_S or self._quick_responses >= QUICK_AFTER_RESPONSES
        self.is_quick = has_been_quick and not self.is_limited


class Lane(NamedTuple):
    """What a waiting request needs: a place in `page`, and one at any of `replicas`, or at any replica if that is empty."""

    page: Page
    replicas: tuple[str, ...]


class Gate(Generic[Request]):
    """The queue of one service, which holds at most `length_max` requests, and its latency limits."""

    def __init__(self, length_max: int, now_s: float) -> None:
        self.queue: FairQueue[Request, Lane] = FairQueue()
        self.overload = Overload()
        self.finds_limits = True  # False if the user has set the concurrency, so that the latency limits do not apply
        self._length_max = length_max
        self._whole = LatencyLimit(now_s)  # the limit of the whole service
        self._arrivals = self._whole.detector.arrivals
        self._responses = self._whole.detector.responses
        self._pages: dict[bytes, Page] = {}
        self._other_pages = Page(now_s)
        self._swept_s = now_s
        self._latest_passed_s = -inf  # the latest arrival among the requests that have been sent

    def page(self, target: bytes, now_s: float) -> Page:
        """Count a request's arrival, and return its page. "/api" and a version do not count as its first segment."""
        found = _PAGE.match(target)
        assert found is not None
        page = self._pages.get(found[0]) or self._add_page(found[0], now_s)
        arrivals = page.detector.arrivals
        if now_s >= arrivals.read_s + READING_S:
            page.detector.read_rates(now_s)
            self._whole.detector.read_rates(now_s)
        arrivals.count += 1
        self._arrivals.count += 1
        return page

    def _add_page(self, name: bytes, now_s: float) -> Page:
        """Create and return a page. If PAGES_MAX are in use even after forgetting the unused ones, return the shared page."""
        if len(self._pages) >= PAGES_MAX and now_s - self._swept_s > SWEEP_S:
            self._swept_s = now_s
            recent_s = now_s - PAGE_MEMORY_S
            pages = self._pages.items()
            self._pages = {key: page for key, page in pages if page.detector.arrivals.read_s > recent_s or page.is_limited}
        if len(self._pages) >= PAGES_MAX:
            return self._other_pages
        return self._pages.setdefault(name, Page(now_s))

    def _limits(self) -> list[LatencyLimit]:
        """Return the latency limits that are in force."""
        return [each for each in (self._whole, self._other_pages, *self._pages.values()) if each.is_limited]

    def scale(self, factor: float) -> None:
        """Multiply the latency limits, because replicas were added."""
        for limit in self._limits():
            limit.scale(factor)

    # --- requests at replicas ---------------------------------------------------------------------------------------------------

    def is_limited(self, page: Page) -> bool:
        """Return whether a latency limit applies to a page."""
        return page.is_limited or self._whole.is_limited

    def is_open(self, page: Page) -> bool:
        """Return whether the latency limits have a place for a request."""
        return page.is_quick or not self.finds_limits or not (page.is_full or self._whole.is_full)

    def sent(self, request: Request, page: Page, now_s: float) -> None:
        """Count a request that was sent. The caller leaves out quick pages, and uploads, whose latency depends on the client."""
        page.sent(request, now_s)
        self._whole.sent(request, now_s)

    def answered(self, request: Request, page: Page, latency_s: float, now_s: float, is_explained: bool) -> None:
        """Note that a request's response has begun.

        `is_explained` means that the request has waited for a replica's worker. The replica's own limit handles that wait, so the
        latency is no evidence of a queue behind the workers.
        """
        if is_explained:
            page.detector.excuse()
            self._whole.detector.excuse()
        # Under a limit, the latency includes waiting inside the replica. `Overload` takes 0 as a latency that it must ignore.
        self.overload.answered(0.0 if self.is_limited(page) else latency_s, now_s)
        page.note_latency(latency_s, now_s)
        was_proven = page.is_proven
        page.answered(request, now_s)
        self._whole.answered(request, now_s)
        # The page's bottleneck may be shared by the other pages, so the service may need a limit too.
        if page.is_proven and not was_proven:
            self._whole.join(page, now_s)

    def answered_quickly(self, request: Request, page: Page, latency_s: float, now_s: float) -> bool:
        """Count any response, and return whether it is a quick response of a quick page. If not, the caller must call `answered`.
        """
        page.detector.responses.count += 1
        self._responses.count += 1
        if page.is_quick and latency_s < QUICK_S and request not in page.requests:
            self.overload.answered(latency_s, now_s)
            return True
        return False

    def dropped(self, request: Request, page: Page, waited_s: float, now_s: float) -> None:
        """Note that a request has ended without a response."""
        if waited_s >= QUICK_S:
            page.note_latency(waited_s, now_s)
        page.dropped(request, now_s)
        self._whole.dropped(request, now_s)

    # --- the queue --------------------------------------------------------------------------------------------------------------

    def hold(self, request: Request, client: Hashable, lane: Lane, now_s: float) -> Request | None:
        """Add a request to the queue. If the queue was full, return the request that was removed for it, which must be refused.
        """
        displaced = None
        if len(self.queue.entries) >= self._length_max:
            displaced = self.queue.oldest_of(client)
            self.queue.remove(displaced)
        self.queue.add(Entry(request, client, lane, now_s), newest_first=self.overload.serves_newest)
        self.overload.arrived += 1
        return None if displaced is None else displaced.request

    def leave(self, request: Request, waited_s: float, now_s: float) -> None:
        """Note that a request which has been held has ended without a response, and remove it if it is still waiting."""
        if request in self.queue.entries:
            self.queue.remove(self.queue.entries[request])
        self.overload.left(waited_s, now_s)

    def take(self, has_place: Callable[[tuple[str, ...]], bool], now_s: float) -> Entry[Request, Lane] | None:
        """Remove and return the next request to send. `has_place` says whether a lane's replicas can take one."""
        lanes = {lane: None for lane in self.queue.lanes if self.is_open(lane.page) and has_place(lane.replicas)}
        if not lanes:
            return None
        entry = self.queue.take(self._preferred(lanes, now_s), newest_first=self.overload.serves_newest)
        self.overload.passed += 1
        self._latest_passed_s = max(self._latest_passed_s, entry.since_s)
        return entry

    def _preferred(self, lanes: dict[Lane, None], now_s: float) -> dict[Lane, None]:
        """Return the lanes without those that go last, unless that would leave none.

        A page of slow downloads goes last, since its clients wait for their own networks anyway.
        In an overload, the slowest page goes last while it has most of the requests at the replicas, so that others get places.
        """
        without_downloads = {lane: None for lane in lanes if now_s > lane.page.downloaded_s + YIELD_S}
        if without_downloads:
            lanes = without_downloads
        slowest = max((lane.page for lane in lanes), key=lambda page: page.detector.latency_s)
        has_most = not slowest.is_quick and 2 * len(slowest.requests) > len(self._whole.requests)
        if has_most and self.overload.serves_newest:
            without_slowest = {lane: None for lane in lanes if lane.page is not slowest}
            if without_slowest:
                return without_slowest
        return lanes

    @property
    def needs_ticks(self) -> bool:
        """Whether `tick` has work to do: a request waits, or an overload or a latency limit is in force and must be ended in
        time.
        """
        return bool(self.queue.entries) or self.overload.serves_newest or bool(self._limits())

    def tick(self, now_s: float, wall_s: float) -> list[Request]:
        """Let time pass, and remove and return the requests to refuse. A request that is still next in line is not refused.

        `wall_s` is the wall clock, by which the proxies of all nodes test their latency limits at the same moments.
        """
        for limit in self._limits():
            limit.tick(now_s, wall_s)
        oldest = next(iter(self.queue.entries.values()), None)
        has_bottleneck = any(limit.is_proven for limit in self._limits())
        oldest_wait_s = now_s - oldest.since_s if oldest else 0.0
        self.overload.tick(now_s, len(self.queue.entries), len(self._whole.requests), oldest_wait_s, has_bottleneck)
        if not self.overload.refuses:
            return []
        # A request is refused only if it has waited for too long, and a later one has been sent before it.
        arrived_before_s = min(now_s - self.overload.patience_s, self._latest_passed_s)
        refused = list(self.queue.since(arrived_before_s))
        for entry in refused:
            self.queue.remove(entry)
            self.overload.refused(now_s)
        return [entry.request for entry in refused]
