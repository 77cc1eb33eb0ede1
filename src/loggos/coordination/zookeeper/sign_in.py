"""Recognises a sign-in among a client's auth requests, and limits the sessions that are opened without one.

A client signs in with the digest auth "user:secret". Applications also send digests of their own, for their znodes' ACLs. kazoo
sends all of them in any order and the Java client in reverse, so the position of a digest says nothing about its purpose.
"""

from __future__ import annotations

import re
from collections import Counter, OrderedDict
from typing import Final, NamedTuple

from loggos.base.errors import FrameError
from loggos.coordination.acl import DIGEST
from loggos.coordination.zookeeper.codec import Reader
from loggos.coordination.zookeeper.reads import BODY_AT
from loggos.security.credentials import SECRET_BYTES
from loggos.security.state_machine import NODE_USER, UsersStateMachine

# Sessions that one node has opened within the longest session timeout, and whose client has not signed in.
UNCLAIMED_SESSIONS_MAX: Final = 8_192
UNCLAIMED_SESSIONS_PER_ADDRESS_MAX: Final = 1_024
_GENERATED_SECRET: Final = re.compile(rb"[0-9a-f]{%d}" % (2 * SECRET_BYTES))


class Credentials(NamedTuple):
    """The user name and the password of a digest auth request."""

    user: str
    secret: bytes

    def __repr__(self) -> str:
        return "Credentials(...)"

    def is_sign_in(self, users: UsersStateMachine) -> bool:
        """Return whether these digest credentials are a sign-in to the cluster, rather than an application's own ACL identity.

        They are if they name one of `users`, or if the password has the format that the cluster generates. The second case keeps
        a removed or misspelt user from passing as an anonymous application.
        """
        return self.user in users.users or self.user == NODE_USER or _GENERATED_SECRET.fullmatch(self.secret) is not None


def read_credentials(frame: bytes) -> Credentials | None:
    """Return the credentials in an auth request, or None if it is malformed or its scheme is not digest."""
    reader = Reader(frame, BODY_AT)
    try:
        reader.int32()
        scheme, text = reader.buffer(), reader.buffer()
    except FrameError:
        return None
    user, _, secret = text.partition(b":")
    return Credentials(user.decode("utf-8", "replace"), secret) if scheme == DIGEST else None


class UnclaimedSessions:
    """Limits the connect requests that a node proposes to the log for clients that never sign in.

    A client gets its session before it can send credentials. Each request takes a ticket, which is returned at sign-in, or else
    after `lifetime_s`, when the session has expired. Closing the connection does not return it, so this also limits the rate.
    """

    def __init__(
        self, lifetime_s: float, total_max: int = UNCLAIMED_SESSIONS_MAX, address_max: int = UNCLAIMED_SESSIONS_PER_ADDRESS_MAX
    ) -> None:
        self._lifetime_s = lifetime_s
        self._total_max = total_max
        self._address_max = address_max
        self._tickets: OrderedDict[int, tuple[str, float]] = OrderedDict()  # the address and the end time, the oldest first
        self._by_address: Counter[str] = Counter()
        self._last_ticket = 0

    def take(self, address: str, now_s: float) -> int | None:
        """Reserve a slot for a session that a client at the IP `address` opens before signing in, and return the slot's number.

        Returns None if there are too many such sessions, in total or from that address.
        """
        while self._tickets:
            oldest, (_, until_s) = next(iter(self._tickets.items()))
            if until_s > now_s:
                break
            self.give_back(oldest)
        if len(self._tickets) >= self._total_max or self._by_address[address] >= self._address_max:
            return None
        self._last_ticket += 1
        self._tickets[self._last_ticket] = (address, now_s + self._lifetime_s)
        self._by_address[address] += 1
        return self._last_ticket

    def give_back(self, ticket: int | None) -> None:
        """Release the `ticket` that counts a connect request against the limit on sessions that have not signed in.

        None and an expired ticket are ignored.
        """
        if ticket is not None and ticket in self._tickets:
            address, _ = self._tickets.pop(ticket)
            self._by_address[address] -= 1
            if not self._by_address[address]:
                del self._by_address[address]
