"""Reads blocks and verifies every checksum chunk, which the code calls a piece.

A piece that fails its checksum is read from the next replica, which may itself be corrupt in other pieces. The node that finds a
corrupt replica reports it to the replicated log.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from typing import cast

from loggos.base.interfaces import Buffer
from loggos.files.blocks.placement import nearest_first
from loggos.files.blocks.table_rows import Block
from loggos.files.change_sender import ChangeSender
from loggos.files.commands import ReportCorrupt
from loggos.files.context import FilesContext
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import CONCURRENT_SCANS_MAX, SCANS_REMEMBERED
from loggos.files.state_machine import ChangeResult
from loggos.files.store import block_format
from loggos.files.store.block_store import BlockStore
from loggos.files.store.peers import BlockPeers
from loggos.files.store.transfer_protocol import BlockRequest, BlockRequestError, FrameType

logger = logging.getLogger(__name__)


def _trim(found: list[memoryview], first: int, start: int, end: int) -> list[memoryview]:
    payload = len(found[0])
    found[-1] = found[-1][: end - (first + len(found) - 1) * payload]
    found[0] = found[0][max(start - first * payload, 0) :]
    return found


class BlockReader:
    """Reads block ranges from the nearest intact replicas."""

    def __init__(
        self, context: FilesContext, sender: ChangeSender, peers: BlockPeers, block_store: BlockStore, sizes: block_format.IoSizes
    ) -> None:
        self._blocks = context.machine.blocks
        self._sender = sender
        self._peers = peers
        self._block_store = block_store
        self._sizes = sizes
        self._reports: dict[ReportCorrupt, asyncio.Future[ChangeResult]] = {}
        self._scanned: dict[tuple[int, int], None] = {}  # the block and start of recent long reads
        self._scans = 0  # long reads in progress

    def packets(self, block: Block, start: int, end: int, size: int = 0) -> list[tuple[int, int]]:
        """Split a block's byte range into packets of `size` bytes, or of the default size if that is 0.

        Returns, for each packet, the index of its first checksum chunk and its number of chunks.
        """
        last = block_format.count(end, block.piece)
        step = max((size or self._sizes.packet) // block.piece, 1)
        return [(first, min(step, last - first)) for first in range(start // (block.piece - block_format.SUM_BYTES), last, step)]

    def read_range(self, block: Block, start: int, end: int) -> AsyncIterator[list[memoryview]]:
        """Yield a block's byte range packet by packet. Raises FilesError if a checksum chunk is intact on no replica.

        A long range enters the page cache only on its second read, so that a single scan of large files evicts nothing.
        """
        if (
            end - start <= self._sizes.streaming_threshold
            or (block.id, start) in self._scanned
            or self._scans >= CONCURRENT_SCANS_MAX
        ):
            return self._through_cache(block, start, end)
        self._scanned[block.id, start] = None
        if len(self._scanned) > SCANS_REMEMBERED:
            del self._scanned[next(iter(self._scanned))]
        return self._scan(block, start, end)

    async def _through_cache(self, block: Block, start: int, end: int) -> AsyncIterator[list[memoryview]]:
        for first, count in self.packets(block, start, end):
            yield _trim(await self.read(self._blocks.all.get(block.id) or block, first, count), first, start, end)

    async def _scan(self, block: Block, start: int, end: int) -> AsyncIterator[list[memoryview]]:
        """Yield a long byte range of a block from one replica, bypassing the page cache and reading ahead of the client.

        After the first error, the rest is read in the normal way, from any replica.
        """
        strides = self.packets(block, start, end, self._sizes.stride)
        node = next(iter(self._sources(block)), self._peers.own_id)
        calls = [
            BlockRequest(FrameType.READ, block.id, first * block.piece, count * block.piece, bypasses_cache=True)
            for first, count in strides
        ]
        responses = (self._peers.request(node, call) for call in calls)
        next_response = next(responses)
        self._scans += 1
        try:
            for first, count in strides:
                stored, next_response = await next_response, next(responses, next_response)
                if isinstance(stored, BlockRequestError):
                    break
                chunks = self._verify_and_report(node, block, first, count, stored)
                if not all(chunks):
                    break
                packet = _trim(cast("list[memoryview]", chunks), first, start, end)
                yield packet
                start += sum(map(len, packet))
        finally:
            self._scans -= 1
        if start < end:
            async for packet in self._through_cache(block, start, end):
                yield packet

    def read_cached(self, block: Block, start: int, end: int) -> list[memoryview] | None:
        """Return a short byte range of a block without waiting if it is intact in this node's page cache, or else None."""
        first = start // (block.piece - block_format.SUM_BYTES)
        count = block_format.count(end, block.piece) - first
        if count * block.piece > self._sizes.packet or self._peers.own_id not in block.holders:
            return None
        stored = self._block_store.read_cached(block.id, first * block.piece, count * block.piece)
        found = self.verify(block, first, count, stored) if stored else [None]
        return _trim(cast("list[memoryview]", found), first, start, end) if all(found) else None

    async def read_for_copy(self, block: Block) -> AsyncIterator[list[Buffer]]:
        """Yield a whole block packet by packet, with checksums as stored on disk, for storing as another replica."""
        for first, count in self.packets(block, 0, block.length):
            found = await self.read(block, first, count, bypasses_cache=True)
            yield [block_format.encode(block.id, block.piece, first, found, self._peers.allocate_buffer)]

    async def read(self, block: Block, first: int, count: int, bypasses_cache: bool = False) -> list[memoryview]:
        """Return the data of `count` checksum chunks of a block from index `first` on, combining replicas if necessary.

        Raises FilesError if a chunk is intact on no replica.
        """
        found: list[memoryview | None] = [None] * count
        reasons: list[str] = []
        for node in self._sources(block):
            got = await self.read_replica(node, block, first, count, bypasses_cache)
            if not isinstance(got, BlockRequestError):
                found = [one or other for one, other in zip(found, got, strict=True)] if reasons else got
                if all(found):
                    return cast(list[memoryview], found)
            reasons.append(f"node {node}: {got if isinstance(got, BlockRequestError) else 'damaged or lost'}")
        raise FilesError(ErrorKind.BLOCK_MISSING, f"Could not obtain block: blk_{block.id} ({'; '.join(reasons)})")

    def _sources(self, block: Block) -> list[int]:
        peers = self._peers
        stores = self._blocks.stores
        nodes = nearest_first((*block.holders, *block.damaged), stores, stores[peers.own_id].rack)
        nodes = sorted(nodes, key=lambda node: (peers.is_excluded(node), node in block.damaged, node != peers.own_id))
        if block.id not in self._blocks.all:  # A pinned block may have moved before it was dropped.
            nodes += [store.node for store in stores if store.is_live and store.node not in nodes]
        return nodes

    async def read_replica(
        self, node: int, block: Block, first: int, count: int, bypasses_cache: bool
    ) -> list[memoryview | None] | BlockRequestError:
        """Read `count` checksum chunks of a block from one node, from index `first` on.

        Returns the data of each chunk, with None for a corrupt one. If the request fails, its error is returned instead.
        """
        where = block.id, first * block.piece, count * block.piece
        cached = self._block_store.read_cached(*where) if node == self._peers.own_id and not bypasses_cache else None
        stored = cached or await self._peers.request(node, BlockRequest(FrameType.READ, *where, bypasses_cache=bypasses_cache))
        return stored if isinstance(stored, BlockRequestError) else self._verify_and_report(node, block, first, count, stored)

    def _verify_and_report(self, node: int, block: Block, first: int, count: int, stored: Buffer) -> list[memoryview | None]:
        found = self.verify(block, first, count, stored)
        if not all(found) and node in block.holders and block.id in self._blocks.all:
            self.report_corrupt(block.id, node)
        return found

    def verify(self, block: Block, first: int, count: int, stored: Buffer) -> list[memoryview | None]:
        """Verify `count` checksum chunks of a block, from the chunk number `first` on, in the bytes `stored` read from a replica.

        Return the data of each chunk, or None for a corrupt one.
        """
        return block_format.verify(block.id, block.piece, first, count, stored)

    def report_corrupt(self, block: int, node: int) -> asyncio.Future[ChangeResult]:
        """Report a corrupt or missing replica to the log. Concurrent reports of one replica share the returned future."""
        change = ReportCorrupt(block, node)

        def on_reported(done: asyncio.Future[ChangeResult]) -> None:
            del self._reports[change]
            if not done.cancelled() and done.result() == 1:
                self._peers.status.damage_found += 1
                logger.warning(
                    "block %d is corrupt or missing on node %d and will be re-replicated: check that disk", block, node
                )

        if change not in self._reports:
            self._reports[change] = self._sender.send(change)
            self._reports[change].add_done_callback(on_reported)
        return self._reports[change]
