"""Broken drivers: the cluster's clock, barriers, snapshots beside the log. Safety rules 8, 9, 14, 18, 19."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from loggos.base.ids import Index, Slot
from loggos.base.limits import BARRIER_TIMEOUT_MS
from loggos.node.persister import Persister
from loggos.node.read_barriers import BarrierQueue
from loggos.node.replica import DISK_ANSWER_TIMEOUT_MS, Replica
from loggos.node.snapshots.creator import SnapshotCreator
from loggos.node.snapshots.manager import SnapshotManager
from loggos.node.snapshots.meta import SnapshotMeta
from loggos.node.snapshots.sender import SnapshotSender
from loggos.node.state_machine_registry import CHUNK_HEAD, StateMachineRegistry
from loggos.storage.journal import Journal
from loggos.storage.snapshots import SnapshotStore
from tests.sim.planted.bug import LOST, STALE, Bug, member


class StateAfterHead(StateMachineRegistry):
    """A snapshot names the slot it was asked at, and holds the state of when it got around to it: what lies between is applied
    twice after a restart."""

    def snapshot(self) -> Iterator[bytes]:
        yield self.snapshot_head()
        for machine_id, machine in self.machines.items():
            for chunk in machine.snapshot():
                yield CHUNK_HEAD.pack(machine_id) + chunk


class ImpatientBarriers(BarrierQueue):
    def complete_applied(self, applied: Slot, index: Index) -> None:
        super().complete_applied(Slot(1 << 62), index)


class AnswersBeforeApplying(Replica):
    """A barrier is answered when it is granted, whatever this node has applied."""

    def make_barriers(self) -> BarrierQueue:
        return ImpatientBarriers(BARRIER_TIMEOUT_MS / 1000, self.env.entropy.below(1 << 48))


class WallClockReplica(Replica):
    """The cluster's clock is the leader's wall clock."""

    @property
    def cluster_ms(self) -> int:
        return self.env.clock.wall_ms()


class KeepsOldestPromise(Persister):
    """Of the Readys that leave for the disk together the first says what was promised, not the last."""

    def _start_next(self) -> None:
        write = self._pending[0]
        write.hard_state = next((ready.hard_state for ready in write.readys if ready.hard_state is not None), None)
        write.readys = [msgspec.structs.replace(each, hard_state=each.hard_state and write.hard_state) for each in write.readys]
        super()._start_next()


class ForgetsPromises(Replica):
    def make_persister(self, journal: Journal) -> Persister:
        return KeepsOldestPromise(journal, self, self.env.clock)


class LateMeta(NamedTuple):
    make: Callable[[], SnapshotMeta]

    def encode(self) -> bytes:
        return self.make().encode()


class LateMaker(SnapshotCreator):
    def make_meta(self) -> Any:
        return LateMeta(super().make_meta)


class LateKeeper(SnapshotManager):
    def __init__(self, replica: Replica, journal: Journal, store: SnapshotStore, journal_bytes: int) -> None:
        super().__init__(replica, journal, store, journal_bytes)
        self.creator = LateMaker(replica, journal, store, journal_bytes)
        self.sender = SnapshotSender(replica, store, self.creator)


class PlacesSnapshotsLate(Replica):
    """A snapshot's place is where the log stands when its walk ends."""

    def make_snapshot_manager(self, journal: Journal, snapshots: SnapshotStore, journal_bytes: int) -> SnapshotManager:
        return LateKeeper(self, journal, snapshots, journal_bytes)


class DisksJudgedByTheClock(Replica):
    """A leader gives up when its disk takes long, however long those of the others take."""

    def check_disk(self) -> None:
        if self.persister.busy_seconds() * 1000 > DISK_ANSWER_TIMEOUT_MS:
            self.engine.step_down("the disk does not answer")


class DisksNotJudged(Replica):
    """A leader stays whatever its disk does."""

    def check_disk(self) -> None:
        return


BUGS = (
    Bug(
        "double-apply-after-restart",
        "a snapshot's state is later than the slot it names",
        9,
        member(registry=StateAfterHead),
        LOST,
    ),
    Bug(
        "oldest-promise-kept",
        "of promises that are written together the oldest is kept",
        2,
        member(replica=ForgetsPromises),
        LOST,
    ),
    Bug(
        "snapshot-placed-late",
        "a snapshot says that it holds what was applied while it was made",
        19,
        member(replica=PlacesSnapshotsLate),
        LOST,
    ),
    Bug(
        "barrier-before-applied",
        "a barrier is answered before its slot is applied here",
        8,
        member(replica=AnswersBeforeApplying),
        STALE,
    ),
    Bug(
        "wall-clock-expires",
        "deadlines are in wall time: one jump expires everything",
        14,
        member(replica=WallClockReplica),
        ("expiry",),
    ),
    Bug(
        "disks-judged-by-the-clock",
        "leaders step down where all disks are equally slow",
        10,
        member(replica=DisksJudgedByTheClock),
        ("pace",),
    ),
    Bug(
        "slow-leader-stays",
        "a leader stays though its disk alone is slow",
        10,
        member(replica=DisksNotJudged),
        ("pace",),
    ),
)
