"""Limits the rate of each client's requests to one service, without I/O.

Each client has a token bucket, which is stored as the time at which it will be full again. A full one needs no entry.

A full table forgets one client instead of refusing others, so that the owner of many addresses cannot lock everybody out.
"""

from __future__ import annotations

from collections import OrderedDict
from socket import AF_INET6, inet_ntoa, inet_pton
from typing import Final

from loggos.protocols.service_watch import RequestRate

CLIENTS_MAX: Final = 10_000  # about 2 MiB; beyond that, the client that has been quiet longest gets a full bucket
_EMBEDS_IPV4: Final = (bytes(10) + b"\xff\xff", b"\x00\x64\xff\x9b" + bytes(8))  # ::ffff:0:0/96, and NAT64's 64:ff9b::/96
_NS_PER_S: Final = 1_000_000_000  # times are integers, since rounding would cost a burst its last request


class RateLimit:
    """The token buckets of one service's clients."""

    def __init__(self, rate: RequestRate) -> None:
        self.rate = rate
        self._interval_ns = rate.period_s * _NS_PER_S // rate.requests
        # Each request moves its bucket's time on by one interval. It passes unless that time is further ahead than this.
        self._credit_ns = (rate.burst - 1) * self._interval_ns
        self._full_at_ns: OrderedDict[bytes | int, int] = OrderedDict()  # the longest quiet first

    def wait_s(self, origin: bytes, now_s: float) -> float:
        """Count a request from the address `origin` and return 0, or return how long its client must wait."""
        now_ns = round(now_s * _NS_PER_S)
        buckets = self._full_at_ns
        client = client_of(origin)
        full_at_ns = max(buckets.pop(client, now_ns), now_ns)
        # Forget the clients that have been quiet longest, while there are too many or their buckets are full.
        while buckets and (len(buckets) >= CLIENTS_MAX or next(iter(buckets.values())) <= now_ns):
            buckets.popitem(last=False)
        wait_ns = max(full_at_ns - self._credit_ns - now_ns, 0)
        buckets[client] = full_at_ns if wait_ns else full_at_ns + self._interval_ns
        return wait_ns / _NS_PER_S


def client_of(origin: bytes) -> bytes | int:
    """Return an IPv4 address, or the /64 of an IPv6 address, within which a host may pick any (RFC 8981)."""
    if b":" not in origin:
        return origin
    without_zone, _, _ = origin.partition(b"%")
    packed = inet_pton(AF_INET6, without_zone.decode())
    if packed.startswith(_EMBEDS_IPV4):
        return inet_ntoa(packed[-4:]).encode()
    return int.from_bytes(packed[:8])
