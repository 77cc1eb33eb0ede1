"""The stage *admit*: a request waits here until a replica can work on it. admission/ decides, and this file acts.

Only a visitor's first attempt waits. A retry has had its turn, and is counted at its replica without waiting. TCP connections,
the agent's probes and requests to buckets are not counted at all.

A request needs a *place* within two limits. Each replica's own limit follows from *pings*, which are empty connections that
measure the wait for a worker. The service's `Gate` has the queue, and limits that follow from latencies. In the queue, a request
waits in a *lane*, which names its *page* (the first segment of its path) and the replicas that it may go to.
"""

from __future__ import annotations

import asyncio
from functools import partial
from math import inf
from time import monotonic, time
from typing import TYPE_CHECKING, Final

from loggos.protocols.service_watch import NO_CONCURRENCY_LIMIT
from loggos.proxy.admission.gate import Gate, Lane, Page
from loggos.proxy.admission.replica_limit import PAUSE_S, Ping
from loggos.proxy.pings import ping_delay_s
from loggos.proxy.rate_limit import client_of
from loggos.proxy.shift import Shifter

if TYPE_CHECKING:
    from loggos.proxy.exchange import Exchange
    from loggos.proxy.routing import Service
    from loggos.proxy.settings import Settings
    from loggos.proxy.upstream import Upstream

TICK_S: Final = 0.05
RETRY_AFTER: Final = b"Retry-After: 5\r\n"
OVERLOADED: Final = "the service has more requests than its replicas can serve: try again in a few seconds"


class Admission:
    """The queue and the limits of one service. `concurrency` is as in its listing."""

    def __init__(self, service: Service, settings: Settings) -> None:
        # Half of the connections stay free for other services, and for the clients that the queue serves first.
        self.gate: Gate[Exchange] = Gate(max(settings.connections_max // 2, 1), monotonic())
        self.concurrency = 0
        self.is_on = True
        self._service = service
        self._timer: asyncio.TimerHandle | None = None
        self._is_scheduled = False  # a place may be free for a waiting request
        self._replica_count = 0

    def configure(self, concurrency: int) -> None:
        """Take up the service's setting. `update` must follow."""
        self.concurrency = concurrency
        self.is_on = concurrency != NO_CONCURRENCY_LIMIT

    def update(self) -> None:
        """Take up a change of the service's replicas or of `concurrency`."""
        replicas = self._service.replicas.values()
        # A replica that has just been added starts from the limit of one that has been measured.
        known = next((replica.limit for replica in replicas if replica.limit.closes_pings), None)
        for replica in replicas:
            replica.limit.configure(self.concurrency if self.is_on else inf)
            if known is not None and replica.limit.closes_pings is None:
                replica.limit.begin_like(known)
        self.gate.finds_limits = not self.concurrency
        count = len(self._service.usable)
        if count > self._replica_count > 0:
            self.gate.scale(count / self._replica_count)
        self._replica_count = count
        self._schedule()

    # --- arriving and waiting ---------------------------------------------------------------------------------------------------

    def admit(self, exchange: Exchange, replica: Upstream, now_s: float) -> None:
        """Send a request to the replica that was chosen for it, or let it wait for whichever replica is free first."""
        sender = exchange.sender
        page = sender.page = self.gate.page(exchange.request.target, now_s)
        # While a dispatch is scheduled, a free place belongs to the requests that wait already.
        replica_has_place = not (self._is_scheduled or replica.limit.is_full)
        has_place = replica_has_place and (page.is_quick or self.gate.is_open(page))
        if has_place or self._is_measured(replica, now_s):
            sender.send_to(replica, now_s)
            return
        sender.is_queued = True
        sender.queued_s = now_s
        self._service.meter.queued(now_s)
        lane = Lane(page, sender.candidates(replica))
        displaced = self.gate.hold(exchange, client_of(exchange.client.origin), lane, now_s)
        if displaced is not None:
            self.refuse(displaced)
        self._schedule()

    def _is_measured(self, replica: Upstream, now_s: float) -> bool:
        """Return whether a measurement loads the replica on purpose. It has a limit of its own."""
        balancer = self._service.balancer
        return isinstance(balancer, Shifter) and balancer.steers_to(replica.address, now_s)

    def is_full(self, replica: Upstream) -> bool:
        """Return whether requests wait which a replica could serve, but cannot take."""
        lanes = [lane for lane in self.gate.queue.lanes if not lane.replicas or replica.address in lane.replicas]
        return any(replica.limit.is_full or not self.gate.is_open(lane.page) for lane in lanes)

    def refuse(self, exchange: Exchange) -> None:
        """End a request that has waited for too long."""
        self._service.meter.refused += 1
        exchange.fail(503, OVERLOADED, RETRY_AFTER)

    def gave_up(self, exchange: Exchange, now_s: float) -> None:
        """Note the end of a request that has been held, and has got no response."""
        waited_s = now_s - exchange.sender.queued_s
        self.gate.leave(exchange, waited_s, now_s)
        if exchange.sender.is_queued:
            self._service.meter.dequeued(now_s, waited_s)

    def hand_over(self) -> None:
        """Send all waiting requests to the last replicas, which are about to drain. In an overload they could not serve them."""
        if not self.gate.overload.serves_newest:
            for exchange in list(self.gate.queue.entries):
                self.gate.leave(exchange, 0, monotonic())
                self._release(exchange, avoided=())

    # --- places that become free ------------------------------------------------------------------------------------------------

    def _schedule(self) -> None:
        """Dispatch in a later callback, since the caller may be closing the connection of the next request."""
        if self.gate.queue.entries and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._dispatch)

    def _dispatch(self) -> None:
        """Send waiting requests for as long as there are places, and ping the replicas if some must keep waiting."""
        while entry := self.gate.take(self._has_place, monotonic()):
            free = [each.address for each in self._candidates(entry.lane.replicas) if not each.limit.is_full]
            avoided = tuple(address for address in self._service.usable if address not in free)
            self._release(entry.request, avoided)
        self._is_scheduled = False
        if self.gate.queue.entries:
            for replica in self._candidates(addresses=()):
                self._ping_if_due(replica, monotonic())
        self._keep_ticking()

    def _release(self, exchange: Exchange, avoided: tuple[str, ...]) -> None:
        now_s = monotonic()
        self._service.meter.dequeued(now_s, now_s - exchange.sender.queued_s)
        exchange.sender.continue_after_queue(now_s, avoided)

    def _candidates(self, addresses: tuple[str, ...]) -> list[Upstream]:
        """Return the replicas for a lane: its own while any of them can be reached, or else all."""
        usable = [self._service.replicas[address] for address in self._service.usable]
        reachable = [each for each in usable if not each.is_ejected] or usable
        return [each for each in reachable if each.address in addresses] or reachable

    def _has_place(self, addresses: tuple[str, ...]) -> bool:
        """Return whether a lane's request can leave the queue. Without any replica, it leaves with an error."""
        candidates = self._candidates(addresses)
        return not candidates or not all(each.limit.is_full for each in candidates)

    def _keep_ticking(self) -> None:
        if self._timer is None and self.gate.needs_ticks:
            self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def _tick(self) -> None:
        self._timer = None
        for exchange in self.gate.tick(monotonic(), time()):
            self.refuse(exchange)
        self._dispatch()

    # --- attempts ---------------------------------------------------------------------------------------------------------------

    def attempt_began(self, exchange: Exchange, replica: Upstream, page: Page, now_s: float) -> None:
        """Count an attempt of an admitted request."""
        if replica.limit.sent(exchange, now_s):
            self._ping_if_due(replica, now_s)
        if not page.is_quick and exchange.body is None:  # the latency of an upload depends on its client
            self.gate.sent(exchange, page, now_s)

    def answered_slowly(self, exchange: Exchange, replica: Upstream, page: Page, now_s: float) -> None:
        """Note the head of a response for which the gate's `answered_quickly` has returned False."""
        latency_s = now_s - exchange.sender.attempt_s
        self.gate.answered(exchange, page, latency_s, now_s, replica.limit.explains(latency_s, now_s))
        self._schedule()

    def stream_began(self, exchange: Exchange, replica: Upstream) -> None:
        """Free the place of a WebSocket or an event stream."""
        replica.limit.ended(exchange, is_answered=True)
        self._schedule()

    def download_buffered(self, exchange: Exchange, now_s: float) -> None:
        """Note that a replica has ended a response that is far ahead of its client."""
        sender = exchange.sender
        if self.gate.queue.entries and sender.page is not None and sender.replica is not None:
            sender.page.downloaded_s = now_s
            sender.replica.limit.expect_slow_requests(now_s)

    def attempt_ended(self, exchange: Exchange, replica: Upstream, page: Page, now_s: float) -> None:
        """Free the place of an attempt."""
        replica.limit.ended(exchange, is_answered=exchange.response is not None)
        if exchange.response is None:
            self.gate.dropped(exchange, page, now_s - exchange.sender.attempt_s, now_s)
        if self.gate.queue.entries:
            self._schedule()
        elif not page.is_quick and self.gate.is_limited(page):
            self._keep_ticking()

    # --- pings ------------------------------------------------------------------------------------------------------------------

    def _ping_if_due(self, replica: Upstream, now_s: float) -> None:
        ping = replica.limit.next_ping(now_s) if replica.is_published else None
        if ping is not None:
            task = replica.spawn(self._ping(replica, ping))
            replica.pings.add(task)
            task.add_done_callback(partial(self._ping_ended, replica, ping))

    async def _ping(self, replica: Upstream, ping: Ping) -> None:
        try:
            delay_s = await ping_delay_s(replica.address)
        except OSError:
            await asyncio.sleep(PAUSE_S)
        else:
            replica.limit.ping_returned(ping, monotonic(), delay_s, is_overloaded=self.gate.overload.serves_newest)

    def _ping_ended(self, replica: Upstream, ping: Ping, task: asyncio.Task[None]) -> None:
        """Forget a ping, also one that has failed or was cancelled."""
        replica.pings.discard(task)
        replica.limit.forget(ping)
        self._schedule()
