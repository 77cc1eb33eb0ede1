"""Detects that the leader's disk is slower than the disks of the other voters.

If the cluster chooses entries without the leader's disk, they pile up in the leader's memory. But if all disks are slow, another
leader would be no faster, and every election costs each disk more writes. So the lag is measured against what the cluster has
chosen, and `Leader.disk_late_ms` subtracts twice the write time of the other disks.
"""

from __future__ import annotations

from loggos.base.ids import Slot


class DiskLag:
    """Measures for how long (`late_ms`) the leader's disk has lacked a slot that the other voters have already chosen."""

    __slots__ = ("_since_ms", "_slot", "late_ms")

    def __init__(self, now_ms: int) -> None:
        self._slot = Slot(0)  # the chosen prefix when the measurement began
        self._since_ms = now_ms
        self.late_ms = 0

    def update(self, own: Slot, chosen: Slot, now_ms: int) -> None:
        """Update for how long the leader's own disk has lagged behind the committed log, as of the time `now_ms`.

        The disk has all log slots up to `own`, and all slots up to `chosen` are committed. The measurement restarts when the disk
        catches up.
        """
        if own >= self._slot:
            self._slot = chosen
            self._since_ms = now_ms
        self.late_ms = now_ms - self._since_ms if own < self._slot else 0
