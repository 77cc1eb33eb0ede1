"""Activates a feature level that an inactive state machine needs, in a cluster without writes (safety rule 15).

A cluster normally moves to the newest common level with its next write, but an inactive state machine cannot write. So if a
service is waiting for such a state machine, the leader proposes an empty batch. A follower triggers that by forwarding an empty
proposal. Without a waiting service, nothing is proposed.
"""

from __future__ import annotations

from typing import Protocol

from loggos.base.ids import NO_NODE, NodeId, Stamps
from loggos.base.limits import LEVEL_REQUEST_MS
from loggos.node.batch import encode_batch
from loggos.node.disk_space import DiskSpaceMonitor
from loggos.node.feature_levels import ClusterLevels
from loggos.node.interfaces import ReplicaContext
from loggos.node.outbox import Outbox
from loggos.node.wire import EPOCH, FrameType, frame


class ActivatorOwner(ReplicaContext, Protocol):
    """What the activator needs from its replica."""

    levels: ClusterLevels
    outbox: Outbox
    space: DiskSpaceMonitor
    writes_stopped: str

    @property
    def leader(self) -> NodeId:
        """The leader that accepts proposals, or 0."""

    @property
    def level(self) -> int:
        """The active feature level."""

    def next_stamps(self) -> Stamps:
        """Return the stamps for the next batch."""


class FeatureActivator:
    """Triggers the move to a higher feature level for one replica."""

    def __init__(self, replica: ActivatorOwner) -> None:
        self._replica = replica
        self._requested_s = float("-inf")

    def tick(self) -> None:
        """Propose or request an empty batch if that would activate a needed level. Call it while a state machine is inactive."""
        replica = self._replica
        leader = self._replica.leader
        needed = self._needed_levels()
        if not needed or leader == NO_NODE or replica.levels.next(replica.level) < min(needed):
            return
        if leader == replica.node:
            self._propose_empty_batch()
        elif replica.env.clock.monotonic() - self._requested_s >= LEVEL_REQUEST_MS / 1000:
            self._requested_s = replica.env.clock.monotonic()
            replica.mesh.post(leader, frame(FrameType.FORWARD, EPOCH.pack(replica.outbox.epoch)))

    def _needed_levels(self) -> list[int]:
        """Return the levels of the inactive state machines that have waiters."""
        registry = self._replica.registry
        listeners = ((level, registry.listeners.get(machine)) for machine, level in registry.inactive.items())
        return [level for level, listener in listeners if listener is not None and listener.has_waiters()]

    def _propose_empty_batch(self) -> None:
        replica = self._replica
        engine = self._replica.engine
        is_idle = not replica.outbox.queue and not engine.in_flight()
        if is_idle and engine.can_propose() and not replica.writes_stopped and not replica.space.is_low:
            engine.propose(encode_batch(replica.next_stamps(), ()))
