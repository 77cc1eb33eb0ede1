"""Checks a cluster whose only fault is slow disks. Writes may slow down, and leadership must move to a faster disk if there is
one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from loggos.sim.checkers import Violation
from loggos.sim.environment.hosts import SimHost

if TYPE_CHECKING:
    from loggos.sim.scenarios.cluster import SimCluster


@dataclass(frozen=True, slots=True)
class SlowDiskCheck:
    """The cluster's state when its disks became slow. `alone` means that only the leader's disk did."""

    leader: SimHost
    ballot: int
    index: int
    alone: bool

    def violations(self, cluster: SimCluster) -> list[Violation]:
        """Return what the cluster did wrong. Call it after enough time for several writes."""
        found, now = [], cluster.leader()
        if cluster.recorder.last == self.index:
            found.append("nothing was written while disks were slow")
        if self.alone and now is self.leader:
            found.append(f"{self.leader.name} is still the leader, though only its disk is slow")
        if not self.alone and cluster.ballot_of(self.leader) != self.ballot:
            found.append(f"{self.leader.name} lost leadership while all disks were equally slow")
        return [Violation("pace", what) for what in found]
