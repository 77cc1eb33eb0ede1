"""Bringing a feature level that machines wait for (registry.py), where nobody writes: rule 15.

A cell passes to the newest level that all its nodes know with the next write. A machine that is shut until then cannot write. So
where somebody attends to it, the leader proposes a batch without commands; a follower hands it none, and it does the same. A cell
in which nobody does is left alone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from loggos.base.ids import NO_NODE
from loggos.base.limits import LEVEL_REQUEST_MS
from loggos.node.batch import encode_batch
from loggos.node.wire import EPOCH, FrameType, frame

if TYPE_CHECKING:
    from loggos.node.replica import Replica


class FeatureActivator:
    """Of one replica. `tick` while a machine is shut."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._requested_s = float("-inf")

    def tick(self) -> None:
        replica, leader = self._replica, self._replica.leader
        needed = self._needed_levels()
        if not needed or leader == NO_NODE or replica.levels.next(replica.level) < min(needed):
            return
        if leader == replica.node:
            self._propose_empty_batch()
        elif replica.env.clock.monotonic() - self._requested_s >= LEVEL_REQUEST_MS / 1000:
            self._requested_s = replica.env.clock.monotonic()
            replica.mesh.post(leader, frame(FrameType.FORWARD, EPOCH.pack(replica.outbox.epoch)))

    def _needed_levels(self) -> list[int]:
        """The levels that somebody waits for."""
        registry = self._replica.registry
        listeners = ((level, registry.listeners.get(machine)) for machine, level in registry.inactive.items())
        return [level for level, listener in listeners if listener is not None and listener.has_waiters()]

    def _propose_empty_batch(self) -> None:
        replica, engine = self._replica, self._replica.engine
        is_idle = not replica.outbox.queue and not engine.in_flight()
        if is_idle and engine.can_propose() and not replica.writes_stopped and not replica.space.is_low:
            engine.propose(encode_batch(replica.stamp(), ()))
