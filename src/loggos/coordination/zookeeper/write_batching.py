"""Batches the writes that one client sends during an event loop iteration into a log command, and tracks it until applied."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from loggos.base.ids import SessionId
from loggos.base.limits import COMMAND_BYTES_MAX, JUTE_FRAME_BYTES_MAX, REQUESTS_PER_COMMAND_MAX
from loggos.coordination.commands import REQUESTS_HEADER, encode_request_chunks

BATCH_BYTES_MAX: Final = COMMAND_BYTES_MAX - REQUESTS_HEADER.size
assert BATCH_BYTES_MAX >= 4 + JUTE_FRAME_BYTES_MAX, "every legal frame fits a command"


class WriteBatcher:
    """The writes of one connection that have not been applied yet.

    They are collected in a batch, which is then encoded as one log command. `sealed` holds (command, sequence number of its last
    write, time of encoding) for the commands that the log has not accepted yet. `in_flight` holds (sequence number, size in
    bytes, time) for those that the log has accepted.
    """

    __slots__ = ("_chunks", "_size_bytes", "count", "in_flight", "sealed")

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._size_bytes = 0
        self.count = 0  # the writes in the open batch
        self.sealed: deque[tuple[bytes, int, float]] = deque()
        self.in_flight: deque[tuple[int, int, float]] = deque()

    def fits(self, chunk: bytes, count: int) -> bool:
        """Return whether the `count` write requests in `chunk` fit into the batch being collected for one log command."""
        return not self.count or (
            self._size_bytes + len(chunk) <= BATCH_BYTES_MAX and self.count + count <= REQUESTS_PER_COMMAND_MAX
        )

    def add(self, chunk: bytes, count: int) -> None:
        """Add the `count` write requests in `chunk` to the batch that is being collected."""
        self._chunks.append(chunk)
        self._size_bytes += len(chunk)
        self.count += count

    def seal(self, session: SessionId, generation: int, last: int, now_s: float) -> int:
        """Encode the collected writes as one log command, queue it for proposing, and return its size in bytes.

        `last` is the sequence number of the last write, and `generation` is the number of the session's connection.
        """
        count = self.count
        command = encode_request_chunks(session, generation, last - count + 1, count, self._chunks)
        self.sealed.append((command, last, now_s))
        self._chunks = []
        self._size_bytes = self.count = 0
        return len(command)

    def propose_sealed(self, propose: Callable[[bytes], bool]) -> bool:
        """Propose the queued batches of writes to the replicated log, in order. Return False if it does not accept them all."""
        while self.sealed:
            command, last, when_s = first = self.sealed.popleft()
            self.in_flight.append((last, len(command), when_s))  # before proposing, because the log may answer synchronously
            if not propose(command):
                self.in_flight.pop()
                self.sealed.appendleft(first)
                return False
        return True

    def held_bytes(self) -> int:
        """Return the bytes of the batches of writes that wait to be proposed.

        Proposed ones are not counted, because the log bounds them.
        """
        return sum([len(command) for command, _, _ in self.sealed]) if self.sealed else 0

    def drop(self) -> None:
        """Forget a ZooKeeper client's buffered and unanswered write requests, because its connection has closed."""
        self.sealed.clear()
        self._chunks.clear()
        self._size_bytes = self.count = 0
        self.in_flight.clear()
