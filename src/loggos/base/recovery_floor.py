"""Computes the values at which id and epoch counters continue after disaster recovery, so that no number is issued twice.

`loggos recover` rebuilds a cluster from one node's data. That data does not show which numbers were issued later, by the lost
nodes or by an earlier recovery from the same data. So each counter jumps to a value derived from the wall clock, which rises
faster than any cluster counts (docs/decisions/members.md).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

# the fallback jump of the index in a recovery, which must exceed what the lost nodes may have issued. At 50,000 operations per
# second it lasts 11 years; session ids allow for 2,000 such jumps
RECOVERY_INDEX_GAP: Final = 1 << 44
ORIGIN_MS: Final = 1_577_836_800_000  # 2020-01-01 UTC
IDS_PER_MS: Final = 4_096  # ids stay below 2**53, and so exact in JSON, until 2089
PRODUCER_IDS_PER_MS: Final = 64  # producer ids stay below 2**47 until 2089
PRODUCER_ID_GAP: Final = 1 << 32
EPOCH_GAP: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class RecoveryFloor:
    """The values at which id and epoch counters continue after a disaster recovery at the wall-clock time `wall_ms`.

    They are derived from that time, so they exceed any number that the lost nodes have issued. A counter that is already higher,
    which means that a clock was wrong, is raised by a fixed gap instead.
    """

    wall_ms: int

    def next_id(self, last: int) -> int:
        """Return the value at which a 64-bit counter (log index, file or block id) continues. `last` is its recovered value."""
        floor = (self.wall_ms - ORIGIN_MS) * IDS_PER_MS
        return floor if floor > last else last + RECOVERY_INDEX_GAP

    def next_producer_id(self, last: int) -> int:
        """Return the first Kafka producer id to issue after a recovery. `last` is the recovered value of that counter.

        The id has 47 bits, because it shares a signed 64-bit number with its 16-bit epoch.
        """
        floor = (self.wall_ms - ORIGIN_MS) * PRODUCER_IDS_PER_MS
        return floor if floor > last else last + PRODUCER_ID_GAP

    def next_epoch(self, last: int) -> int:
        """Return the value at which a Kafka partition's 32-bit epoch continues after a recovery. `last` is its recovered value.

        The result is normally the number of seconds since 2020, which fits until 2088.
        """
        floor = (self.wall_ms - ORIGIN_MS) // 1000
        return floor if floor > last else last + EPOCH_GAP
