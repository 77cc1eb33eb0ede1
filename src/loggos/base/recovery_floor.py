"""Where counters continue after `loggos recover`, so that no number is issued twice.

The recovered copy does not show what was issued after it was taken, by the lost nodes or by an earlier recovery of the same copy.
So each counter jumps to a value derived from the wall clock, which rises faster than any cluster counts
(docs/decisions/0026-recovery.md).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from loggos.base.limits import RECOVERY_INDEX_GAP

ORIGIN_MS: Final = 1_577_836_800_000  # 2020-01-01 UTC
IDS_PER_MS: Final = 4_096  # ids stay below 2**53, and so exact in JSON, until 2089
PRODUCER_IDS_PER_MS: Final = 64  # producer ids stay below 2**47 until 2089
PRODUCER_ID_GAP: Final = 1 << 32
EPOCH_GAP: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class RecoveryFloor:
    """The values at which counters continue after a recovery at `wall_ms`.

    A counter that is already ahead of the clock, which means that a clock was wrong, is raised by a fixed gap instead.
    """

    wall_ms: int

    def next_id(self, last: int) -> int:
        """Return the new value of a 64-bit counter: the log index, or file and block ids."""
        floor = (self.wall_ms - ORIGIN_MS) * IDS_PER_MS
        return floor if floor > last else last + RECOVERY_INDEX_GAP

    def next_producer_id(self, last: int) -> int:
        """Return the next producer id. It has 47 bits, because it shares a signed 64-bit number with its 16-bit epoch."""
        floor = (self.wall_ms - ORIGIN_MS) * PRODUCER_IDS_PER_MS
        return floor if floor > last else last + PRODUCER_ID_GAP

    def next_epoch(self, last: int) -> int:
        """Return the new value of a partition's 32-bit epoch. One per second lasts until 2088."""
        floor = (self.wall_ms - ORIGIN_MS) // 1000
        return floor if floor > last else last + EPOCH_GAP
