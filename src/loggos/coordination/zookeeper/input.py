"""The incoming part of a client's connection: bytes that are no whole request yet, or that cannot be taken now, and why nothing
more is read.

Rules:
- While `is_blocked`, what came is kept whole, and nothing is taken of it.
- The client is read from when no reason against it is left.

Must not know: requests beyond their length, the log, whose input it is.
"""

from __future__ import annotations

import asyncio
from typing import Final, cast

from loggos.coordination.zookeeper.codec import INT32

# why nothing is read from the client
BLOCKED: Final = 1  # what has been read cannot be taken yet
PIPELINE: Final = 2  # too much is unanswered
OUTPUT: Final = 4  # the client does not read
LOG_FULL: Final = 8
BUDGET: Final = 16  # all clients together hold too much, and this one most


class InputBuffer:
    """`held` is what was kept; its first request is whole once `need` bytes are there."""

    __slots__ = ("held", "is_blocked", "needed_bytes", "paused", "transport")

    def __init__(self) -> None:
        self.transport: asyncio.Transport = cast(asyncio.Transport, None)  # until there is one
        self.held = bytearray()
        self.needed_bytes = 0
        self.is_blocked = False
        self.paused = 0  # all reasons that hold

    def keep(self, data: bytes, at: int) -> None:
        """Hold what is left of the input from `at` on."""
        assert not self.held
        self.held += data[at:]
        self.needed_bytes = 4 + INT32.unpack_from(data, at)[0] if len(data) - at >= 4 else 4

    def keep_more(self, data: bytes) -> bool:
        """Is the request that is held still not whole, or may it not be taken?"""
        self.held += data
        return self.is_blocked or len(self.held) < self.needed_bytes

    def release(self) -> bytes:
        data = bytes(self.held)
        self.held.clear()
        return data

    def pause(self, reason: int) -> None:
        """Read nothing from the client until every reason for it is gone."""
        if not self.paused and not self.transport.is_closing():
            self.transport.pause_reading()
        self.paused |= reason

    def resume(self, reason: int) -> bool:
        """A reason is gone. Is the client read from again?"""
        if not self.paused & reason:
            return False
        self.paused &= ~reason
        if self.paused or self.transport.is_closing():
            return False
        self.transport.resume_reading()
        return True

    def is_delayed_by_server(self) -> bool:
        """Is it on our side that what is held is not a whole request yet? Not where the client has brought it about by what it
        holds."""
        return self.is_blocked or bool(self.paused & ~BUDGET)
