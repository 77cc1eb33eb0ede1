"""Enforces client quotas (KIP-219).

A request that exceeds a quota is served, and its response carries the throttle time. The connection takes no further request
during that time, so a client that ignores the field is throttled too.
"""

from __future__ import annotations

from typing import Final

from loggos.base.interfaces import Clock
from loggos.streams.kafka.apis import Response
from loggos.streams.kafka.connection import RawRequest
from loggos.streams.quotas.commands import ClientIdentity, Quotas, QuotaType
from loggos.streams.quotas.throttle import QuotaThrottle

MUTATIONS: Final = "changes"  # a response key that is not sent: the number of partitions created or deleted


class RequestThrottler:
    """The component that counts Kafka requests against their clients' quotas on one broker, and computes throttle times."""

    def __init__(self, quotas: Quotas, clock: Clock) -> None:
        self._throttle = QuotaThrottle(quotas)
        self._clock = clock

    def charge_response(self, api: str, request: RawRequest, response: Response, size: int) -> int:
        """Charge a request with a response of `size` bytes to its client's quota. Return the throttle time in milliseconds."""
        if api == "Produce":
            return self._charge(request, QuotaType.PRODUCED, len(request.body))
        if api == "Fetch":
            return self._charge(request, QuotaType.CONSUMED, size)
        if api == "ApiVersions":  # every connection starts with this request
            return self._charge(request, QuotaType.CONNECTIONS, 1)
        changes = response.get(MUTATIONS, 0) if response is not None else 0
        return self._charge(request, QuotaType.CHANGES, changes) if changes else 0

    def charge_time(self, request: RawRequest, began_s: float) -> None:
        """Charge the time spent on a request since the monotonic time `began_s` to its client's request_percentage quota."""
        self._charge(request, QuotaType.TIME, 100 * (self._clock.monotonic() - began_s))

    def _charge(self, request: RawRequest, limit: QuotaType, amount: float) -> int:
        connection = request.connection
        client = ClientIdentity(connection.user, request.client, connection.host)
        wait_ms = self._throttle.charge(limit, client, amount, self._clock.monotonic())
        if wait_ms:
            connection.throttle(wait_ms)
        return wait_ms
