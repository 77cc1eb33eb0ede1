"""Writes of one client on their way to the log: gathered into a run over a loop turn, sealed as a command, in flight.

Must not know: requests, replies, the log beyond the size of a command.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from loggos.base.ids import SessionId
from loggos.base.limits import COMMAND_BYTES_MAX, JUTE_FRAME_BYTES_MAX, REQUESTS_PER_COMMAND_MAX
from loggos.coordination.commands import REQUESTS_HEADER, encode_request_chunks

RUN_BYTES_MAX: Final = COMMAND_BYTES_MAX - REQUESTS_HEADER.size
assert RUN_BYTES_MAX >= 4 + JUTE_FRAME_BYTES_MAX, "every legal frame fits a command"


class WriteBatcher:
    """`sealed`: commands that the log has not taken, each with its last sequence and when it came. `in_flight`: of those that it
    has, the last sequence, the size and when they came."""

    __slots__ = ("_chunks", "_size_bytes", "count", "in_flight", "sealed")

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._size_bytes = 0
        self.count = 0  # writes in the run that is being gathered
        self.sealed: deque[tuple[bytes, int, float]] = deque()
        self.in_flight: deque[tuple[int, int, float]] = deque()

    def fits(self, chunk: bytes, count: int) -> bool:
        """Do these writes fit into the run that is being gathered?"""
        return not self.count or (
            self._size_bytes + len(chunk) <= RUN_BYTES_MAX and self.count + count <= REQUESTS_PER_COMMAND_MAX
        )

    def add(self, chunk: bytes, count: int) -> None:
        self._chunks.append(chunk)
        self._size_bytes += len(chunk)
        self.count += count

    def seal(self, session: SessionId, generation: int, last: int, now_s: float) -> int:
        """Close the run that was gathered, whose last write has the sequence `last`: one command, of so many bytes."""
        count = self.count
        command = encode_request_chunks(session, generation, last - count + 1, count, self._chunks)
        self.sealed.append((command, last, now_s))
        self._chunks = []
        self._size_bytes = self.count = 0
        return len(command)

    def propose_sealed(self, propose: Callable[[bytes], bool]) -> bool:
        """Give the log what is sealed. False: it takes no more."""
        while self.sealed:
            command, last, when_s = first = self.sealed.popleft()
            self.in_flight.append((last, len(command), when_s))  # before it is proposed: a log may answer at once
            if not propose(command):
                self.in_flight.pop()
                self.sealed.appendleft(first)
                return False
        return True

    def held_bytes(self) -> int:
        """Commands that are with the log are bounded there, for all clients of the node."""
        return sum([len(command) for command, _, _ in self.sealed]) if self.sealed else 0

    def drop(self) -> None:
        self.sealed.clear()
        self._chunks.clear()
        self._size_bytes = self.count = 0
        self.in_flight.clear()
