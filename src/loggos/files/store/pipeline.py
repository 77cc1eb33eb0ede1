"""Writes one block to its replicas.

The node that receives the upload sends each packet in parallel to all nodes that hold a replica, and each of them acknowledges
when the packet is durable.

A node that fails once is dropped from the block, and the block is sealed (finalized) at its current length. The next block uses
another node, and re-replication restores the missing replica. No replica is therefore ever rewound or recovered. This follows the
sealing of extents in "Windows Azure Storage" (SOSP 2011).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import ClassVar

from loggos.base.interfaces import Buffer
from loggos.files.blocks import placement
from loggos.files.blocks.table_rows import AdminState, DataNode
from loggos.files.change_sender import ChangeSender
from loggos.files.commands import AllocateBlock, CommitBlock, SealBlock
from loggos.files.context import BLOCKS, FilesContext, address_of
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import JOIN_WAIT_MS, MIN_REPLICATION, PACKETS_MAX, PIPELINE_PACKETS, PLACEMENT_TIMEOUT_MS, RETRY_MS
from loggos.files.state_machine import REGISTRATION
from loggos.files.store import block_format
from loggos.files.store.peers import BlockPeers
from loggos.files.store.transfer_protocol import DISK_FULL, BlockRequest, BlockRequestError, BlockResponse, FrameType
from loggos.node.membership.nodes import current_nodes


class WritePipeline:
    """Writes one block to all its replicas in parallel.

    `holders` lists the nodes with a replica that have not failed. The semaphore `packet_slots` limits the unacknowledged packets
    of all uploads in this process.
    """

    def __init__(
        self, peers: BlockPeers, packet_slots: asyncio.Semaphore, block: int, piece: int, holders: Sequence[int]
    ) -> None:
        self._peers = peers
        self._packet_slots = packet_slots
        self.block = block
        self._piece = piece
        self.holders = list(holders)
        self.is_intact = True
        self.length = 0
        self.uses_reserve = False
        self._in_flight = 0  # requests that some holder has yet to answer
        self._progress = asyncio.Event()

    async def write(self, chunks: Sequence[Buffer], size: int, bypasses_cache: bool = False) -> int:
        """Append the buffers `chunks`, `size` bytes in all, to every replica of a block, and return their offset in the block.

        The data starts at the next boundary of a checksum chunk, and is durable after `flush`. With `bypasses_cache`, the data
        nodes need not keep it in their page cache.
        """
        await self.flush(PIPELINE_PACKETS - 1)
        first = block_format.count(self.length, self._piece)
        start = first * (self._piece - block_format.SUM_BYTES)
        self.length = start + size
        framed = block_format.encode(self.block, self._piece, first, chunks, self._peers.allocate_buffer)
        await self.call(
            BlockRequest(FrameType.WRITE, self.block, first * self._piece, 0, (framed,), bypasses_cache, self.uses_reserve)
        )
        return start

    async def call(self, request: BlockRequest) -> None:
        """Send a request to every node that has a replica of this block, without waiting for the responses."""
        await self._packet_slots.acquire()
        if not (waiting := list(self.holders)):
            self._packet_slots.release()
            return
        self._in_flight += 1
        for node in tuple(waiting):
            self._peers.call(node, request, partial(self._answered, waiting, node))

    def _answered(self, waiting: list[int], node: int, answer: BlockResponse) -> None:
        if isinstance(answer, BlockRequestError) and node in self.holders:
            self.drop_holder(node)
        waiting.remove(node)
        if not waiting:
            self._in_flight -= 1
            self._packet_slots.release()
            self._progress.set()

    def drop_holder(self, node: int) -> None:
        """Remove a failed node from the pipeline."""
        self.holders.remove(node)
        self.is_intact = False

    async def flush(self, in_flight_max: int = 0) -> None:
        """Wait until the data nodes that store a block's replicas have answered all but `in_flight_max` of the writes to it."""
        while self._in_flight > in_flight_max:
            self._progress.clear()
            await self._progress.wait()

    def commit(self, is_last: bool) -> CommitBlock:
        """Return the metadata command that records how many bytes of the block being written are durable, and on which nodes.

        Call `flush` first. With `is_last`, the command also closes the block to further writes.
        """
        return CommitBlock(self.block, self.length, tuple(self.holders), is_last)


class PipelineFactory:
    """Creates the write pipeline of each block: it chooses data nodes for the replicas, and allocates the block on them."""

    PIPELINE: ClassVar[type[WritePipeline]] = WritePipeline

    def __init__(self, context: FilesContext, sender: ChangeSender, peers: BlockPeers) -> None:
        self._context = context
        self._sender = sender
        self._peers = peers
        self._stores = context.machine.blocks.stores
        self._packet_slots = asyncio.Semaphore(PACKETS_MAX)
        self._first_write_s = 0.0

    def min_replicas(self, replication: int) -> int:
        """Return the number of durable replicas that a write needs before it is acknowledged.

        Nodes that are down still count as part of the cluster, until an operator takes them out of service.
        """
        node_count = sum([store.mode is AdminState.SERVICE for store in self._stores])
        node_count += sum([node not in self._stores for node in self._joining()])
        return max(min(MIN_REPLICATION, replication, node_count), 1)

    def _joining(self) -> list[int]:
        """Return the ids of the data nodes that are starting up and will soon accept block replicas.

        For a short time after this process's first block write, every voting member of the cluster that has never been a data
        node counts too, because the whole cluster may be starting.
        """
        context = self._context
        stores = self._stores
        registrations = [
            registration
            for registration in context.members.registrations
            if registration.kind == REGISTRATION and not registration.is_fenced and address_of(context, registration.node, BLOCKS)
        ]
        found = [
            registration.node
            for registration in registrations
            if registration.node not in stores or stores[registration.node].epoch != registration.epoch
        ]
        now_s = context.env.loop.time()
        self._first_write_s = self._first_write_s or now_s
        if now_s - self._first_write_s < JOIN_WAIT_MS / 1000:
            voters = [info.node for info in current_nodes(context.config, context.members) if info.is_voter]
            found += [node for node in voters if node not in stores and node not in found]
        return found

    def lacks_space(self, replication: int) -> bool:
        """Return whether too few nodes take ordinary writes, and some node's disk is full."""
        return len(self._available()) < self.min_replicas(replication) and bool(self._full())

    def _available(self) -> list[DataNode]:
        return [store for store in self._stores if store.accepts_replicas and not self._peers.is_excluded(store.node)]

    def _full(self) -> list[DataNode]:
        reasons = self._unavailable_reasons()
        return [store for store in self._stores if store.is_in_service and reasons.get(store.node) == DISK_FULL]

    async def begin(self, lease: int, piece: int, replication: int, uses_reserve: bool = False) -> WritePipeline:
        """Allocate a block under `lease`, create its file on the nodes chosen for it, and return its write pipeline.

        `piece` is the size of its checksum chunks in bytes. With `uses_reserve`, full nodes are used if too few others are left.
        Raises FilesError if too few nodes are available.
        """
        loop = self._context.env.loop
        began_s = loop.time()
        failed: set[int] = set()  # the nodes that have refused a block of this call
        while True:
            waited_ms = (loop.time() - began_s) * 1000
            available = self._available()
            if uses_reserve and len(available) < self.min_replicas(replication):
                available += [store for store in self._full() if store.node not in failed]
            # Waiting briefly for a starting node is cheaper than re-replicating the block afterwards.
            awaits_join = len(available) < replication and waited_ms < JOIN_WAIT_MS and self._joining()
            has_enough_nodes = len(available) >= self.min_replicas(replication)
            if has_enough_nodes and not awaits_join and waited_ms < 4 * PLACEMENT_TIMEOUT_MS:
                holders = placement.choose_nodes(
                    available, replication, self._context.machine.ids.last, preferred=(self._peers.own_id,)
                )
                block = await self._sender.prepare(AllocateBlock(lease, piece, replication, tuple(holders)))
                # A drain that began meanwhile may have been found complete without this block.
                if not any(self._stores[node].mode is AdminState.DECOMMISSION for node in holders):
                    pipeline = self.PIPELINE(self._peers, self._packet_slots, block, piece, holders)
                    pipeline.uses_reserve = uses_reserve
                    await pipeline.call(BlockRequest(FrameType.CREATE, block, uses_reserve=uses_reserve))
                    await pipeline.flush()
                    if pipeline.is_intact:
                        return pipeline
                    failed.update(node for node in holders if node not in pipeline.holders)
                self._sender.send(SealBlock(block))  # an open block would hold up a drain until its lease ends
            elif waited_ms >= PLACEMENT_TIMEOUT_MS or self._is_out_of_space(replication):
                raise self.not_enough_nodes(replication)
            else:
                await asyncio.sleep(RETRY_MS / 1000)

    async def begin_in_reserve(self, lease: int, piece: int, replication: int, holders: Sequence[int]) -> WritePipeline:
        """Allocate a block for compaction on exactly the nodes `holders`, in the space that full disks keep in reserve.

        Returns its write pipeline, whose `is_intact` is false if a node has failed. Raises FilesError if the allocation fails.
        """
        block = await self._sender.prepare(AllocateBlock(lease, piece, replication, tuple(holders)))
        pipeline = self.PIPELINE(self._peers, self._packet_slots, block, piece, holders)
        pipeline.uses_reserve = True
        await pipeline.call(BlockRequest(FrameType.CREATE, block, uses_reserve=True))
        await pipeline.flush()
        return pipeline

    def _is_out_of_space(self, replication: int) -> bool:
        reasons = self._unavailable_reasons()
        full = [reasons.get(store.node) == DISK_FULL for store in self._stores if store.mode is AdminState.SERVICE]
        return True in full and full.count(False) < self.min_replicas(replication)

    def _unavailable_reasons(self) -> dict[int, str]:
        reason = {node: failure for node, failure in self._peers.failures.items() if self._peers.is_excluded(node)}
        reason |= {store.node: DISK_FULL for store in self._stores if store.is_full}
        reason |= {store.node: "it is down" for store in self._stores if not store.is_live}
        reason |= {
            store.node: f"it is in {store.mode.name.lower()}" for store in self._stores if store.mode is not AdminState.SERVICE
        }
        return {node: text for node, text in reason.items() if node not in self._stores or not self._stores[node].is_removed}

    def not_enough_nodes(self, replication: int) -> FilesError:
        """Return the error for a write that reached too few nodes, with the reason for each unavailable node."""
        details = "".join([f"; node {node}: {reason}" for node, reason in sorted(self._unavailable_reasons().items())])
        what = f"The file could not be written to {self.min_replicas(replication)} node(s), and nothing of it is kept{details}"
        if self._is_out_of_space(replication):
            return FilesError(ErrorKind.IO, f"{what}. No space left: delete files, or add disks")
        return FilesError(ErrorKind.RETRY, f"{what}. Retry when these nodes are available")
