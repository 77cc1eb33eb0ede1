"""The free space at which each writer of a disk stops (docs/decisions/disks.md).

As a disk fills, the writers that only add data stop first, and those that let space be freed stop last. The thresholds are the
*rungs* of a ladder, and all follow from the size of the volume. Between the *reserve*, at which bulk data stops, and the
replicated log's own threshold, each rung has a fixed share of the distance. So their order is the same on every volume.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from loggos.base.limits import BULK_RESERVE_BYTES, BULK_RESERVE_DIVISOR, DISK_RESERVE_BYTES, RESERVE_VOLUME_SHARE

WARNING_DIVISOR: Final = 10  # the capacity plan counts a disk as full from nine tenths
MARGIN_DIVISOR: Final = 8  # of the reserve


class DiskLadder(NamedTuple):
    """Free bytes, in descending order. Below each threshold, the writers that it names are stopped."""

    warning: int  # No writer stops yet, but the disk is reported as nearly full.
    reserve: int  # records of topics, and blocks of files
    databases: int  # a database's further write transactions
    tasks: int  # further tasks, apart from sessions on a database. A deployment may be the remedy, so this comes late
    unpacking: int  # code, builds and images of the tasks that the node has taken
    transactions: int  # a database's running writes and temporary files. Their work is lost, so they get time to finish
    freeing: int  # the writes that let space be freed: archiving WAL, and compacting blocks
    log: int  # clients' writes to the replicated log. Deletions and sessions continue

    @classmethod
    def of(cls, volume_bytes: int) -> DiskLadder:
        """Return the thresholds for a volume of this size."""
        reserve = min(BULK_RESERVE_BYTES, volume_bytes // BULK_RESERVE_DIVISOR)
        log = min(DISK_RESERVE_BYTES, volume_bytes // RESERVE_VOLUME_SHARE)

        def rung(sixtieths: int) -> int:
            """Return the threshold that is this many sixtieths of the way from the log's threshold up to the reserve."""
            return log + (reserve - log) * sixtieths // 60

        return cls(
            warning=max(volume_bytes // WARNING_DIVISOR, reserve * 3 // 2),
            reserve=reserve,
            databases=rung(45),
            tasks=rung(16),
            unpacking=rung(12),
            transactions=rung(8),
            freeing=rung(2),
            log=log,
        )

    @property
    def margin(self) -> int:
        """The bytes that a stopped writer needs above its threshold to resume, so that it does not flap."""
        return self.reserve // MARGIN_DIVISOR

    @property
    def ballast(self) -> int:
        """The size of the file that a node deletes when another program has filled its disk. It lets the log take writes."""
        return min(2 * self.log, self.reserve // 2)
