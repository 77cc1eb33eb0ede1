"""Room on the disks of the cell: this node's is looked at once a second, beside the hot path; the others tell theirs by hello.

A leader whose disk has less free than the reserve makes way for a voter with room, and writes on until one has taken over. Where
no voter has room, clients' writes are refused, and whoever asks is told why; what little the cell itself writes (sessions that
come and go) still finds its place, and what is left goes to snapshots, which let the journal shrink. A follower goes on as long
as it can. What a full disk does is the journal's and the persister's affair. Knows no consensus, only who has room.
"""

from __future__ import annotations

import asyncio
from typing import Protocol

from loggos.base.errors import StorageError
from loggos.base.ids import NodeId
from loggos.base.interfaces import Clock, Disk
from loggos.base.limits import DISK_LOW_RESIGN_MS, DISK_SPACE_CHECK_MS


class SpaceOwner(Protocol):
    """Whom the watch tells."""

    def space_changed(self, is_low: bool, free_bytes: int) -> None: ...

    def last_write_found_no_space(self) -> bool:
        """Did the last write find none, whatever the system says is free?"""
        ...

    def reclaim_space(self) -> None: ...

    def yield_leadership(self) -> None: ...


class DiskSpaceMonitor:
    """One per replica. `run` is its only task, spawned once. `votes`: may this node lead?"""

    def __init__(self, disk: Disk, owner: SpaceOwner, clock: Clock, reserve_bytes: int, node: NodeId, *, votes: bool) -> None:
        self._disk, self._owner, self._clock, self.reserve_bytes = disk, owner, clock, reserve_bytes
        self._node, self._votes = node, votes
        self.is_low = False
        self._free_bytes = 0
        self._has_space: dict[NodeId, bool] = {node: True} if votes else {}  # of each voter that is here, by its own word
        self._yields_s = 0.0  # when it makes way next, if it leads

    async def run(self) -> None:
        """Look, for ever."""
        while True:
            try:
                self._update(await self._disk.free_bytes())
            except StorageError:
                pass  # room is unknown; a disk that fails shows itself where it is written
            await asyncio.sleep(DISK_SPACE_CHECK_MS / 1000)

    def _update(self, free_bytes: int) -> None:
        self._free_bytes = free_bytes
        was_low, self.is_low = self.is_low, self.is_below_reserve(free_bytes) or self._owner.last_write_found_no_space()
        if self.is_low != was_low:
            if self._votes:
                self._has_space[self._node] = not self.is_low
            self._owner.space_changed(self.is_low, free_bytes)
            self._yields_s = self._clock.monotonic() + 2 * DISK_SPACE_CHECK_MS / 1000  # the others will have looked, too
        if self.is_low:
            self._owner.reclaim_space()
            if not self.is_cluster_full() and self._clock.monotonic() >= self._yields_s:
                self._yields_s = self._clock.monotonic() + DISK_LOW_RESIGN_MS / 1000
                self._owner.yield_leadership()

    def is_below_reserve(self, free_bytes: int) -> bool:
        return free_bytes < self.reserve_bytes

    @property
    def shortage(self) -> str:
        """For people: what there is too little of."""
        if self.is_low and not self.is_below_reserve(self._free_bytes):
            return f"writes find none, though {self._free_bytes >> 20} MiB are free: see its quota, and its inodes by df -i"
        return f"less than {self.reserve_bytes >> 20} MiB free"

    # --- the cell ------------------------------------------------------------------------------------------------------------

    def update_peer(self, voter: NodeId, has_space: bool) -> None:
        self._has_space[voter] = has_space

    def lost(self, node: NodeId) -> None:
        self._has_space.pop(node, None)

    def is_cluster_full(self) -> bool:
        """Has no voter room, of those that are here?"""
        return bool(self._has_space) and not any(self._has_space.values())
