"""Making snapshots: when the journal has grown, when the disk runs out of room, when somebody asks.

The state is fixed when its first chunk is taken, with what consensus knew at the same slot; the rest is walked while the log goes
on. Only then may the journal forget what the older kept snapshot covers.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from loggos.base.errors import OutOfSpaceError
from loggos.base.limits import SNAPSHOT_JITTER_STEPS, SNAPSHOT_LOW_DIVISOR
from loggos.node.snapshots.meta import SnapshotMeta, make_meta
from loggos.storage.journal import Journal
from loggos.storage.snapshots import SnapshotStore

if TYPE_CHECKING:
    from loggos.node.replica import Replica


class SnapshotCreator:
    """Makes one at a time. `journal_bytes`: after so much of it, or as much as the last snapshot had, the next one is due; or
    somewhat earlier, as each node draws it anew. The journals of all nodes grow alike, and their disks should not be busy with
    snapshots at the same time, nor one disk with those of all."""

    def __init__(self, replica: Replica, journal: Journal, store: SnapshotStore, journal_bytes: int) -> None:
        self._replica, self._journal, self._store, self._every_bytes = replica, journal, store, journal_bytes
        self._task: asyncio.Task[None] | None = None
        self._mark = journal.bytes_written  # at the newest snapshot
        self._last_bytes = 0  # of the newest snapshot
        self._due_share = self._draw_share()
        self._is_wanted = False  # however little has been written since
        self._stopped = False

    def resume(self, journal_bytes: int, snapshot_bytes: int) -> None:
        """What was found at the start: the journal behind the newest snapshot, and that snapshot's size. A node that is restarted
        often must not forget each time how much its journal has grown."""
        self._mark -= journal_bytes
        self._last_bytes = snapshot_bytes

    def tick(self) -> None:
        if self._task is None and (self._is_wanted or self._grown() > self._due_bytes()):
            self.begin()

    def _due_bytes(self) -> float:
        return self._due_share * max(self._every_bytes, self._last_bytes)

    def _draw_share(self) -> float:
        """At least half."""
        return 1 - self._replica.env.entropy.below(SNAPSHOT_JITTER_STEPS) / (2 * SNAPSHOT_JITTER_STEPS)

    def request(self) -> None:
        """One of the state as it is now, or later; soon."""
        self._is_wanted = True

    def reclaim_space(self) -> None:
        """The disk is nearly full: a snapshot lets the journal shrink, if it has grown by enough since the last."""
        if self._task is None and not self._stopped and self._grown() > self._every_bytes // SNAPSHOT_LOW_DIVISOR:
            self.begin()

    def _grown(self) -> int:
        return self._journal.bytes_written - self._mark

    async def wait_until_idle(self) -> None:
        """Return once no snapshot of this node is being made."""
        while self._task is not None:
            await asyncio.wait([self._task])

    def stop(self) -> None:
        self._stopped = True

    def begin(self) -> asyncio.Task[None]:
        """Make one now; the one under way, if there is one."""
        if self._task is None:
            self._is_wanted = False
            self._task = self._replica.env.spawner.spawn(self._make(), "snapshot")
        return self._task

    async def _make(self) -> None:
        try:
            await self._write_snapshot()
        except OutOfSpaceError as error:
            self._replica.log("no snapshot", why=str(error))
        finally:
            self._mark, self._due_share = self._journal.bytes_written, self._draw_share()
            self._task = None

    def make_meta(self) -> SnapshotMeta:
        """Where this node stands now."""
        state = self._replica.engine.applied_state()
        registry = self._replica.registry
        return make_meta(registry.slot, registry.index, state.origin_applied, state.membership)

    async def _write_snapshot(self) -> None:
        registry = self._replica.registry
        if not registry.has_state:
            return  # one from a peer is the newest, and just being installed
        chunks = registry.snapshot()
        head = next(chunks)  # the state is fixed here, with what consensus knew at the same slot
        slot, meta = registry.slot, self.make_meta()
        restores, written = registry.restores, len(head)
        writer = await self._store.begin(slot)
        await writer.add(head)
        for chunk in chunks:
            await writer.add(chunk)
            written += len(chunk)
            if registry.restores != restores or self._stopped:  # the state was replaced under the walk
                await writer.abort()
                return
        await writer.commit(meta.encode())
        self._last_bytes = written
        self._replica.metrics.count("snapshots_made")
        self._replica.log("snapshot", slot=slot, bytes=written)
        await self._truncate_journal()

    async def _truncate_journal(self) -> None:
        """The journal from the older kept snapshot on stays, so that either can be started from."""
        oldest = self._store.oldest_slot()
        if oldest is not None:
            await self._journal.remove_before(oldest)
