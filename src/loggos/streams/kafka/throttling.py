"""Clients are held to their quotas: what they ask for is answered, with the time that they are to wait, and until that has passed
nothing more is taken from them (KIP-219). So a client that does not heed the time waits, too."""

from __future__ import annotations

from typing import Final

from loggos.base.interfaces import Clock
from loggos.streams.kafka.apis import Response
from loggos.streams.kafka.connection import RawRequest
from loggos.streams.quotas.rules import ClientIdentity, Quotas, QuotaType
from loggos.streams.quotas.throttle import QuotaThrottle

ANONYMOUS: Final = "ANONYMOUS"  # every user, as Kafka calls them where nobody has to say who they are
MUTATIONS: Final = "changes"  # in an answer: how many partitions were made or dropped; it is not sent


class RequestThrottler:
    """Of one broker."""

    def __init__(self, quotas: Quotas, clock: Clock) -> None:
        self._throttle, self._clock = QuotaThrottle(quotas), clock

    @property
    def is_needed(self) -> bool:
        return self._throttle.is_needed

    def charge_response(self, api: str, request: RawRequest, response: Response, size: int) -> int:
        """It gets an answer of so many bytes. Gives for how many milliseconds it is held from now on."""
        if api == "Produce":
            return self._charge(request, QuotaType.PRODUCED, len(request.body))
        if api == "Fetch":
            return self._charge(request, QuotaType.CONSUMED, size)
        if api == "ApiVersions":  # with which each connection begins
            return self._charge(request, QuotaType.CONNECTIONS, 1)
        changes = response.get(MUTATIONS, 0) if response is not None else 0
        return self._charge(request, QuotaType.CHANGES, changes) if changes else 0

    def charge_time(self, request: RawRequest, began_s: float) -> None:
        """The processor was busy with it since then."""
        self._charge(request, QuotaType.TIME, 100 * (self._clock.monotonic() - began_s))

    def _charge(self, request: RawRequest, limit: QuotaType, amount: float) -> int:
        connection = request.connection
        client = ClientIdentity(ANONYMOUS, request.client, connection.host)
        wait_ms = self._throttle.charge(limit, client, amount, self._clock.monotonic())
        if wait_ms:
            connection.throttle(wait_ms)
        return wait_ms
