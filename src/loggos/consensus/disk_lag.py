"""The pace of a leader's disk beside those of the others: is it they, or is it this one?

A leader is of no use to a cell that goes on without its disk: what is chosen piles up here. But where all disks are slow another
leader would be no faster, and each change costs every disk more writes. So a disk is judged by what the cell has chosen without
it, and given twice the time that the others' disks take themselves.
"""

from __future__ import annotations

from loggos.base.ids import Slot


class DiskLag:
    """For one term. `late_ms`: how long this leader's disk has lacked a slot that the others have made durable."""

    __slots__ = ("_since_ms", "_slot", "late_ms")

    def __init__(self, now_ms: int) -> None:
        self._slot = Slot(0)  # chosen when the race began
        self._since_ms = now_ms
        self.late_ms = 0

    def update(self, own: Slot, chosen: Slot, now_ms: int) -> None:
        """`own`: this disk has everything up to it. A disk that arrives where the others were starts again from there."""
        if own >= self._slot:
            self._slot, self._since_ms = chosen, now_ms
        self.late_ms = now_ms - self._since_ms if own < self._slot else 0
