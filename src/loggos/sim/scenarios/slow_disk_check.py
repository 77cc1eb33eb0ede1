"""What slow disks may do to a cell in which nothing else is wrong: make its writes slow, and move the lead to a faster disk."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from loggos.sim.checkers import Violation
from loggos.sim.environment.hosts import SimHost

if TYPE_CHECKING:
    from loggos.sim.scenarios.cluster import SimCluster


@dataclass(frozen=True, slots=True)
class SlowDiskCheck:
    """The cell when its disks became slow. `alone`: only its leader's did."""

    leader: SimHost
    ballot: int
    index: int
    alone: bool

    def violations(self, cluster: SimCluster) -> list[Violation]:
        """After a time that is enough for several writes."""
        found, now = [], cluster.leader()
        if cluster.recorder.last == self.index:
            found.append("nothing was written while disks were slow")
        if self.alone and now is self.leader:
            found.append(f"{self.leader.name} leads on, though its disk alone is slow")
        if not self.alone and cluster.ballot_of(self.leader) != self.ballot:
            found.append(f"{self.leader.name} lost the lead while all disks were equally slow")
        return [Violation("pace", what) for what in found]
