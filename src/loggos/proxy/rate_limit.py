"""Limits the rate of each client's requests to one service, without I/O.

Each client has a token bucket, which is stored as the time at which it will be full again. A full bucket needs no entry.

When the table of clients is at its limit, the reverse proxy forgets one client instead of refusing further clients. So an
attacker with many addresses cannot lock everybody out.
"""

from __future__ import annotations

from collections import OrderedDict
from socket import AF_INET6, inet_ntoa, inet_pton
from typing import Final

from loggos.protocols.service_watch import RequestRate

CLIENTS_MAX: Final = 10_000  # about 2 MiB; beyond that, the client that has been quiet longest gets a full bucket
# The prefixes of IPv6 addresses whose last 4 bytes are an IPv4 address: ::ffff:0:0/96, and NAT64's 64:ff9b::/96.
_EMBEDS_IPV4: Final = (bytes(10) + b"\xff\xff", b"\x00\x64\xff\x9b" + bytes(8))
_NS_PER_S: Final = 1_000_000_000  # times are integers, since rounding would cost a burst its last request


class RateLimit:
    """The token buckets of one service's clients."""

    def __init__(self, rate: RequestRate) -> None:
        self.rate = rate
        self._interval_ns = rate.period_s * _NS_PER_S // rate.requests  # the time in which a bucket gains one token
        # Each request moves its bucket's time on by one interval. A request passes unless that time is further ahead than this.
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
    """Return the key that identifies the client with the IP address `origin`.

    The key is an IPv4 address as text, or the /64 prefix of an IPv6 address as a number, because a host may pick any address
    within its /64 (RFC 8981).
    """
    if b":" not in origin:
        return origin
    without_zone, _, _ = origin.partition(b"%")
    packed = inet_pton(AF_INET6, without_zone.decode())
    if packed.startswith(_EMBEDS_IPV4):
        return inet_ntoa(packed[-4:]).encode()
    return int.from_bytes(packed[:8])
