"""Decides how much of the applied log stays in memory for followers that lag slightly.

The newest LOG_TAIL_BYTES are kept. More is kept while a follower that is receiving a snapshot, or has just received one, needs
the entries after it. Each such follower has its own pin, and the lowest counts. Beyond the limit for pinned bytes the log is
compacted anyway, and the transfer restarts. This module only counts slots and bytes; the engine holds the entries.
"""

from __future__ import annotations

from collections import deque

from loggos.base.ids import NodeId, Slot
from loggos.base.limits import LOG_TAIL_PINNED_BYTES_MAX

ENTRY_OVERHEAD_BYTES = 200  # the size of an entry's Python objects, so that tiny batches count for their real cost


class LogTail:
    """Tracks the sizes of the applied log entries in memory, and which must be kept for followers that are catching up."""

    def __init__(self, bytes_max: int, pinned_bytes_max: int = LOG_TAIL_PINNED_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._pinned_bytes_max = pinned_bytes_max
        self._ends: deque[tuple[Slot, int]] = deque()  # consecutive slots, each with the cumulative bytes up to it
        self._forgotten_bytes = 0
        self._total_bytes = 0
        self._pins: dict[NodeId, Slot] = {}
        self.pinned: Slot | None = None  # the lowest pin: everything above it is kept

    def applied(self, slot: Slot, size_bytes: int) -> None:
        """Record that the entry in `slot`, with `size_bytes` of payload, was applied and is held in memory."""
        self._total_bytes += size_bytes + ENTRY_OVERHEAD_BYTES
        self._ends.append((slot, self._total_bytes))

    def pin(self, node: NodeId, slot: Slot) -> None:
        """Keep all log entries after `slot` in memory for the lagging peer `node`, replacing any earlier such slot for it."""
        self._pins[node] = slot
        self.pinned = min(self._pins.values())

    def unpin(self, node: NodeId) -> None:
        """Stop keeping extra log entries in memory for the peer `node`."""
        self._pins.pop(node, None)
        self.pinned = min(self._pins.values()) if self._pins else None

    def is_retained(self, slot: Slot) -> bool:
        """Return whether the log entries after `slot` fill at most half of the memory limit for recent entries.

        They will then not be dropped soon, so none need to be reserved for a follower that has reached `slot`.
        """
        if not self._ends or slot >= self._ends[-1][0]:
            return True
        position = slot - self._ends[0][0]  # slots are consecutive
        before = self._ends[position][1] if position >= 0 else self._forgotten_bytes
        return position >= -1 and self._total_bytes - before <= self._bytes_max // 2

    def reset(self) -> None:
        """Reset the accounting of the log entries that are kept in memory, because an installed snapshot has replaced them."""
        self._ends.clear()
        self._forgotten_bytes = self._total_bytes

    def drop_oldest(self) -> Slot:
        """Return the slot up to which old log entries should be dropped from memory to respect the size limit, or 0 for none.

        Those entries stop counting towards the limit. Entries that are reserved for a lagging follower are kept.
        """
        forgotten = Slot(0)
        while self._total_bytes - self._forgotten_bytes > self._bytes_max and self._ends:
            slot, end = self._ends[0]
            if self._is_pinned(slot):
                break
            self._ends.popleft()
            self._forgotten_bytes = end
            forgotten = slot
        return forgotten

    def _is_pinned(self, slot: Slot) -> bool:
        within = self._total_bytes - self._forgotten_bytes <= self._pinned_bytes_max
        return self.pinned is not None and slot > self.pinned and within
