"""Raises the feature level of a cluster without writes, when a service needs a higher one (safety rule 15).

A cluster normally moves to the newest level that all nodes support with its next write. But a state machine that needs that level
is inactive until then, and cannot write. So if a service is waiting for such a state machine, the leader proposes an empty batch.
A follower triggers that by forwarding an empty proposal. Without a waiting service, nothing is proposed.
"""

from __future__ import annotations

from typing import Final, Protocol

from loggos.base.ids import NO_NODE, Stamps
from loggos.node.batch import encode_batch
from loggos.node.disk_space import DiskSpaceMonitor
from loggos.node.feature_levels import ClusterLevels
from loggos.node.interfaces import ReplicaContext
from loggos.node.wire import EPOCH, FrameType, frame

LEVEL_REQUEST_MS: Final = 1_000  # how often a follower asks the leader to activate a feature level that it needs


class ActivatorOwner(ReplicaContext, Protocol):
    """The interface that `FeatureActivator` needs from `Replica` to raise the cluster's feature level with an empty log entry."""

    levels: ClusterLevels
    space: DiskSpaceMonitor
    writes_stopped: str

    @property
    def level(self) -> int:
        """The feature level that is in effect in the cluster."""

    def next_stamps(self) -> Stamps:
        """Return the timestamps and the feature level that the leader writes into its next log entry."""


class FeatureActivator:
    """Raises an idle cluster's feature level by having an empty log entry proposed, if a service is waiting for that level."""

    def __init__(self, replica: ActivatorOwner) -> None:
        self._replica = replica
        self._requested_s = float("-inf")

    def tick(self) -> None:
        """Cause an empty log entry to be written if a service on this node waits for a feature level that all nodes support.

        A feature level is like Kafka's metadata version. It rises only with a log entry, which an idle cluster would not write.
        """
        if needed := self._needed_levels():
            self.request(min(needed))

    def request(self, level: int) -> None:
        """Cause an empty log entry to be written if all nodes support `level`, which is not active yet."""
        replica = self._replica
        leader = self._replica.leader
        if leader == NO_NODE or replica.levels.next(replica.level) < level:
            return
        if leader == replica.node:
            self._propose_empty_batch()
        elif replica.env.clock.monotonic() - self._requested_s >= LEVEL_REQUEST_MS / 1000:
            self._requested_s = replica.env.clock.monotonic()
            replica.mesh.post(leader, frame(FrameType.FORWARD, EPOCH.pack(replica.outbox.epoch)))

    def _needed_levels(self) -> list[int]:
        """Return the feature levels that are not active yet and that a service on this node is waiting for."""
        registry = self._replica.registry
        inactive = ((level, registry.listeners.of[machine]) for machine, level in registry.inactive.items())
        return [level for level, callbacks in inactive if any(has_waiters() for has_waiters in callbacks.has_waiters)]

    def _propose_empty_batch(self) -> None:
        replica = self._replica
        engine = self._replica.engine
        is_idle = not replica.outbox.queue and not engine.in_flight()
        if is_idle and engine.can_propose() and not replica.writes_stopped and not replica.space.is_low:
            engine.propose(encode_batch(replica.next_stamps(), ()))
