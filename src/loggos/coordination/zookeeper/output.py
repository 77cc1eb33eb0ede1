"""The outgoing part of a client's connection: one queue, sent in one write per loop turn, and what the client has not read of it.

Rules:
- What is queued leaves in the order in which it was queued: replies, events, everything.
- How much is unread is asked only of a client that was slow to read, so that it costs the others nothing.

Must not know: requests, the log, whose output it is.
"""

from __future__ import annotations

import asyncio
from typing import cast

from loggos.base.limits import CLIENT_OUTPUT_BYTES_MAX, CLIENT_OUTPUT_PAUSE_BYTES
from loggos.coordination.metrics import Counters


class OutputQueue:
    """`frames` is the queue, of `size_bytes` as far as they were counted; append to it what is small and sent at once."""

    __slots__ = ("_counters", "frames", "is_congested", "has_backlog", "sent", "size_bytes", "transport")

    def __init__(self, counters: Counters) -> None:
        self._counters = counters
        self.transport: asyncio.Transport = cast(asyncio.Transport, None)  # until there is one
        self.frames: list[bytes] = []
        self.size_bytes = 0
        self.sent = 0
        self.has_backlog = False  # more than CLIENT_OUTPUT_COUNT_BYTES are
        self.is_congested = False  # more than CLIENT_OUTPUT_PAUSE_BYTES are

    def add(self, frame: bytes) -> None:
        self.frames.append(frame)
        self.size_bytes += len(frame)

    def send(self) -> None:
        """All that is queued, in one write."""
        frames, counters = self.frames, self._counters
        data = frames[0] if len(frames) == 1 else b"".join(frames)
        self.sent += len(frames)
        counters.packets_sent += len(frames)
        counters.bytes_sent += len(data)
        frames.clear()
        self.size_bytes = 0
        self.transport.write(data)

    def send_now(self, frame: bytes) -> None:
        """One frame, at once, where nothing is queued."""
        counters = self._counters
        self.sent += 1
        counters.packets_sent += 1
        counters.bytes_sent += len(frame)
        self.transport.write(frame)

    def unread_bytes(self) -> int:
        return self.transport.get_write_buffer_size() if self.has_backlog else 0

    def update_backlog(self) -> bool:
        """More is unread than before: is it more than any client may leave?"""
        self.has_backlog = True
        size = self.unread_bytes()
        if self.is_congested and size > CLIENT_OUTPUT_BYTES_MAX:
            return True
        if size > CLIENT_OUTPUT_PAUSE_BYTES:
            self.is_congested = True
        return False

    def clear_backlog(self) -> None:
        self.has_backlog = self.is_congested = False
