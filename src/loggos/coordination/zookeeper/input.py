"""The input side of a client connection: buffered bytes, and the reasons for which reading is paused (backpressure).

Bytes are buffered while their request is incomplete, and while `is_blocked` is set. Reading resumes when no reason is left.
"""

from __future__ import annotations

import asyncio
from typing import Final, cast

from loggos.coordination.zookeeper.codec import INT32

# The reasons to pause reading, as bits.
BLOCKED: Final = 1  # the buffered input cannot be processed yet
PIPELINE: Final = 2  # too many requests are unanswered
OUTPUT: Final = 4  # the client does not read its replies
LOG_FULL: Final = 8
BUDGET: Final = 16  # the node's memory budget is exceeded, and this connection is among the heaviest
STOPPING: Final = 32  # the node is stopping


class InputBuffer:
    """The bytes received from one ZooKeeper client that have not been processed yet, and the pausing of reads from its socket.

    The first request in `held` is complete once `held` has `needed_bytes` bytes.
    """

    __slots__ = ("held", "is_blocked", "needed_bytes", "paused", "transport")

    def __init__(self) -> None:
        self.transport: asyncio.Transport = cast(asyncio.Transport, None)  # set by connection_made
        self.held = bytearray()
        self.needed_bytes = 0
        self.is_blocked = False
        self.paused = 0  # the bits of all current reasons

    def store(self, data: bytes, at: int) -> None:
        """Put `data` from offset `at` on into the buffer, which must be empty."""
        assert not self.held
        self.held += data[at:]
        self.needed_bytes = 4 + INT32.unpack_from(data, at)[0] if len(data) - at >= 4 else 4

    def append(self, data: bytes) -> bool:
        """Append bytes received from a ZooKeeper client to its input buffer.

        Return True if nothing can be processed yet, because the first request is incomplete or the client is under backpressure.
        """
        self.held += data
        return self.is_blocked or len(self.held) < self.needed_bytes

    def release(self) -> bytes:
        """Return the buffered bytes and empty the buffer."""
        data = bytes(self.held)
        self.held.clear()
        return data

    def pause(self, reason: int) -> None:
        """Stop reading from the socket, and record `reason` (a bit flag). Reading resumes once every reason is cleared."""
        if not self.paused and not self.transport.is_closing():
            self.transport.pause_reading()
        self.paused |= reason

    def resume(self, reason: int) -> bool:
        """Clear one `reason` (a bit flag) for which reading from a client's socket is paused.

        If no other reason remains, resume reading and return True.
        """
        if not self.paused & reason:
            return False
        self.paused &= ~reason
        if self.paused or self.transport.is_closing():
            return False
        self.transport.resume_reading()
        return True

    def is_delayed_by_server(self) -> bool:
        """Return whether the buffered request is waiting because of the server's backpressure, rather than for a slow client.

        Only a slow client is timed out. One that is throttled for using too much memory counts as slow, so that its memory is
        freed.
        """
        return self.is_blocked or bool(self.paused & ~BUDGET)
