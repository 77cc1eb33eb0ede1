"""Writes a large upload into a sequence of blocks under one lease."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from loggos.base.interfaces import Buffer
from loggos.files.blocks import extents
from loggos.files.limits import BLOCK_BYTES_MAX, REREPLICATION_WAIT_MS, RETRY_MS
from loggos.files.service import FileService
from loggos.files.store.pipeline import WritePipeline


class BlockWriter:
    """Writes the data of one large upload into a sequence of replicated blocks.

    Pass `write` exactly `next_write_size` bytes each time except the last, then call `finish`. Both methods raise FilesError.
    """

    def __init__(self, files: FileService, lease: int, replication: int, block_size: int, uses_reserve: bool = False) -> None:
        self._files = files
        self._lease = lease
        self._replication = replication
        self._block_size = min(block_size, BLOCK_BYTES_MAX)
        self._uses_reserve = uses_reserve
        self._pipeline: WritePipeline | None = None
        self.extents = b""  # the extents of the committed blocks
        self.size = 0

    @property
    def _is_long(self) -> bool:
        return self.size >= self._files.SIZES.streaming_threshold

    @property
    def next_write_size(self) -> int:
        """The number of bytes to pass to the next `write`.

        A long upload writes two packets at a time, which halves its disk syncs.
        """
        most = self._files.SIZES.packet_payload * (2 if self._is_long else 1)
        return min(most, self._block_size - (self._pipeline.length if self._pipeline else 0))

    async def write(self, chunks: Sequence[Buffer], size: int) -> None:
        """Write the upload's next `size` bytes.

        The current block is finalized when it is full or one of its replicas has failed.
        """
        if self._pipeline is None:
            files = self._files
            self._pipeline = await files.pipelines.begin(self._lease, files.SIZES.piece, self._replication, self._uses_reserve)
        expected = self._pipeline.length
        start = await self._pipeline.write(chunks, size, self._is_long)
        assert start == expected, "a short packet was not the last"
        self.size += size
        if not self.next_write_size or not self._pipeline.is_intact:
            await self._end_block(self._pipeline)

    async def _end_block(self, pipeline: WritePipeline) -> None:
        await pipeline.flush()
        if not pipeline.holders:
            raise self._files.pipelines.not_enough_nodes(self._replication)
        await self._files.sender.prepare(pipeline.commit(is_last=True))
        self.extents += extents.pack(pipeline.block, 0, pipeline.length)
        self._pipeline = None

    async def finish(self) -> bytes:
        """Finalize the last block, and wait until every block has its minimum number of replicas.

        Returns the encoded list of the block ranges that were written.
        """
        if self._pipeline is not None:
            await self._end_block(self._pipeline)
        files = self._files
        # A block whose pipeline lost a node was committed with the remaining holders. Returning before it is copied could
        # acknowledge a file that is on a single disk.
        for _ in range(REREPLICATION_WAIT_MS // RETRY_MS):
            files.machine.leases.require(self._lease)
            needed = files.pipelines.min_replicas(self._replication)
            if all(len(files.machine.blocks.all[block].holders) >= needed for block, _, _ in extents.unpack(self.extents)):
                return self.extents
            await asyncio.sleep(RETRY_MS / 1000)
        raise files.pipelines.not_enough_nodes(self._replication)
