"""Sends snapshots to peers that need entries which are not in this node's memory any more.

A snapshot is useful only together with the entries after it. So those are *pinned* in memory (log_tail.py) from before the
snapshot is taken until the receiver has caught up or stalls. Otherwise the receiver could find the entries gone and need another
snapshot, forever.
"""

from __future__ import annotations

import asyncio
from typing import Final

from loggos.base.ids import Incarnation, NodeId, Slot
from loggos.base.limits import PEER_FRAME_BYTES_MAX, SNAPSHOT_CHUNKS_AHEAD, SNAPSHOT_TRANSFER_STALL_MS
from loggos.base.timeouts import is_set_within
from loggos.node.interfaces import ReplicaContext
from loggos.node.snapshots.creator import SnapshotCreator
from loggos.node.wire import CHUNK, SLOT, SNAPSHOT_REFUSED, FrameType, frame
from loggos.storage.snapshots import SnapshotReader, SnapshotStore

SNAPSHOT_TRIES_MAX: Final = 2  # snapshots taken for one transfer until one connects to the log in memory
LOG_PIN_IDLE_MS: Final = 10_000  # the log is unpinned for a snapshot's receiver that fetches nothing for this long


class _Transfer:
    """The state of sending one snapshot to a peer: how many chunks it has acknowledged, and whether the transfer has failed."""

    def __init__(self) -> None:
        self.slot = Slot(0)
        self.acknowledged = 0
        self.progressed = asyncio.Event()
        self.broken = False


class _CatchingUp:
    """A record of the progress of a peer that has installed a snapshot and is fetching the log entries after it."""

    def __init__(self, now: float) -> None:
        self.chosen = Slot(0)
        self.progressed_s = now


class SnapshotSender:
    """The component that streams this node's snapshots to peers that lag too far behind, at most one per peer at a time."""

    def __init__(self, replica: ReplicaContext, store: SnapshotStore, creator: SnapshotCreator) -> None:
        self._replica = replica
        self._store = store
        self._creator = creator
        self._transfers: dict[NodeId, _Transfer] = {}
        self._catching_up: dict[NodeId, _CatchingUp] = {}
        self._stopped = False

    def send(self, node: NodeId) -> None:
        """Start sending a snapshot to `node`, unless a transfer to it is in progress."""
        if node not in self._transfers and not self._stopped:
            self._transfers[node] = _Transfer()
            self._replica.env.spawner.spawn(self._send(node, self._transfers[node]), f"send-snapshot-{node}")

    def tick(self) -> None:
        """Stop keeping log entries in memory for the peers that have caught up after their snapshot, or have stalled."""
        if self._catching_up:
            self._unpin_caught_up(self._now())

    def peer_lost(self, node: NodeId) -> None:
        """Abort the sending of a snapshot to the peer `node`, which has disconnected."""
        transfer = self._transfers.get(node)
        if transfer is not None:
            transfer.broken = True
            transfer.progressed.set()

    def stop(self) -> None:
        """Stop sending snapshots to peers: start no further transfers, and make those in progress fail."""
        self._stopped = True

    def on_ack(self, node: NodeId, incarnation: Incarnation, body: bytes) -> None:
        """Record how many snapshot chunks a peer has stored, or that it has rejected the snapshot."""
        transfer = self._transfers.get(node)
        slot, taken = CHUNK.unpack_from(body)
        if transfer is None or slot != transfer.slot:
            return
        if taken == SNAPSHOT_REFUSED:
            transfer.broken = True
        else:
            transfer.acknowledged = max(transfer.acknowledged, taken)
        transfer.progressed.set()

    def _now(self) -> float:
        return self._replica.env.clock.monotonic()

    # --- one transfer --------------------------------------------------------------------------------------------------------

    async def _send(self, node: NodeId, transfer: _Transfer) -> None:
        slot = Slot(0)
        ok = False
        self._catching_up.pop(node, None)
        try:
            reader = await self._usable_snapshot(node)
            if reader is not None:
                slot = reader.slot
                ok = await self._stream(node, transfer, reader)
        finally:
            del self._transfers[node]
            if ok:
                self._catching_up[node] = _CatchingUp(self._now())
            else:
                self._replica.tail.unpin(node)
            if not self._stopped:
                self._replica.log("snapshot sent" if ok else "snapshot not sent", peer=node, slot=slot)
                self._replica.engine.snapshot_sent(node, slot, ok)
                self._replica.schedule()

    async def _usable_snapshot(self, node: NodeId) -> SnapshotReader | None:
        """Return a snapshot to send to the lagging peer `node`, taking one if necessary.

        All log entries after the snapshot must still be in memory, and they are kept there until the peer has fetched them.
        Return None if the disk is full, or if more was written meanwhile than may be kept in memory.
        """
        self._pin_log(node)
        for tries in range(SNAPSHOT_TRIES_MAX + 1):
            reader = await self._store.latest()
            if reader is not None and reader.slot + 1 >= self._replica.engine.status().first:
                self._replica.tail.pin(node, reader.slot)
                return reader
            if self._stopped or tries == SNAPSHOT_TRIES_MAX:
                break
            await self._creator.begin()  # this may be a snapshot that started before the log was pinned
        return None

    async def _stream(self, node: NodeId, transfer: _Transfer, reader: SnapshotReader) -> bool:
        slot = reader.slot
        mesh = self._replica.mesh
        transfer.slot = slot
        mesh.post(node, frame(FrameType.SNAPSHOT_BEGIN, SLOT.pack(slot), reader.meta))
        number = 0
        async for chunk in reader.chunks():
            if len(chunk) + 64 > PEER_FRAME_BYTES_MAX or not await self._wait_for_window(node, transfer, number):
                return False
            mesh.post(node, frame(FrameType.SNAPSHOT_CHUNK, CHUNK.pack(slot, number), chunk))
            mesh.flush()
            number += 1
        mesh.post(node, frame(FrameType.SNAPSHOT_END, CHUNK.pack(slot, number)))
        mesh.flush()
        return await self._wait_for_acks(transfer, number + 1)

    async def _wait_for_window(self, node: NodeId, transfer: _Transfer, number: int) -> bool:
        if not await self._wait_for_acks(transfer, number - SNAPSHOT_CHUNKS_AHEAD):
            return False
        link = self._replica.mesh.links.get(node)  # None if the peer has left the cluster
        return link is not None and await link.drained()

    async def _wait_for_acks(self, transfer: _Transfer, wanted: int) -> bool:
        """Wait until a peer has acknowledged `wanted` chunks of a snapshot. Return False if the `transfer` breaks or stalls."""
        while transfer.acknowledged < wanted and not transfer.broken and not self._stopped:
            transfer.progressed.clear()
            if not await is_set_within(transfer.progressed, SNAPSHOT_TRANSFER_STALL_MS / 1000):
                return False
        return not transfer.broken and not self._stopped

    # --- pinning the log --------------------------------------------------------------------------------------------------------

    def _pin_log(self, node: NodeId) -> None:
        """Keep all log entries that are in memory from being compacted, while a snapshot for `node` is found or taken."""
        self._replica.tail.pin(node, Slot(self._replica.engine.status().first - 1))

    def _unpin_caught_up(self, now: float) -> None:
        """Stop reserving log entries in memory for each peer that got a snapshot and has since nearly caught up, or has stalled.

        Stalled means that its commit index has not advanced for LOG_PIN_IDLE_MS.
        """
        tail = self._replica.tail
        for node, peer in list(self._catching_up.items()):
            chosen = self._replica.engine.peer_chosen(node)
            if chosen > peer.chosen:
                peer.chosen = chosen
                peer.progressed_s = now
            if tail.is_retained(chosen) or now - peer.progressed_s > LOG_PIN_IDLE_MS / 1000:
                del self._catching_up[node]
                tail.unpin(node)
