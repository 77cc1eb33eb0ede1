"""Stores many small files in one shared block, which is called a pack.

While one batch of files is being synced, the next accumulates. A batch costs one write, one sync and one message per replica, and
its namespace changes share one entry of the replicated log.

A write never removes a replica from a pack. If a replica's node fails, the pack is closed at its committed length and the batch
is written to another pack.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

from loggos.base.interfaces import Buffer
from loggos.base.state_machine import Command
from loggos.files.batching import batch_gap_s
from loggos.files.blocks import extents
from loggos.files.change_sender import ChangeSender, unwrap_result
from loggos.files.commands import AcquireLease, ReleaseLease
from loggos.files.context import FilesContext, resolve_future
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import BATCH_GAP_MS_MAX, PACK_IDLE_MS, PLACEMENT_TIMEOUT_MS
from loggos.files.state_machine import ChangeResult
from loggos.files.store.block_format import IoSizes
from loggos.files.store.pipeline import PipelineFactory, WritePipeline

ChangeFactory = Callable[[bytes], Command]  # builds the change that gives the written extents to a file


class _SmallFile(NamedTuple):
    chunks: Sequence[Buffer]
    size: int
    make_change: ChangeFactory
    sent: asyncio.Future[asyncio.Future[ChangeResult] | ChangeResult | None]  # None if a holder has failed


class SmallFilePacker:
    """Writes small files of one replication factor together into shared blocks, which are called packs."""

    def __init__(
        self, context: FilesContext, sender: ChangeSender, pipelines: PipelineFactory, sizes: IoSizes, replication: int
    ) -> None:
        self._context = context
        self._sender = sender
        self._pipelines = pipelines
        self._sizes = sizes
        self._replication = replication
        self._loop = context.env.loop
        self._queue: deque[_SmallFile] = deque()
        self._has_work = asyncio.Event()
        self._pack: WritePipeline | None = None
        self._lease = 0
        self._retired = 0  # the lease of a pack that must take no further batch
        self._idle_since_s: float | None = None
        context.env.spawner.spawn(self._run(), "packer")

    async def store(self, chunks: Sequence[Buffer], size: int, make_change: ChangeFactory) -> int:
        """Write a small file's bytes durably to a shared block, then apply the namespace change that refers to them.

        `make_change` builds that change from the block range that was written. Returns the change's result, or raises FilesError.
        """
        until_s = self._loop.time() + PLACEMENT_TIMEOUT_MS / 1000
        tries = 0
        while True:
            small = _SmallFile(chunks, size, make_change, self._loop.create_future())
            self._queue.append(small)
            self._has_work.set()
            sent = await small.sent
            tries += 1
            result = await sent if isinstance(sent, asyncio.Future) else sent
            is_late = self._loop.time() > until_s
            # A single hung holder can use up the whole timeout, so try at least three times.
            if result is None and is_late and tries > 2:
                raise self._pipelines.not_enough_nodes(self._replication)
            is_retriable = isinstance(result, tuple) and result[0] is ErrorKind.RETRY and not is_late and tries <= 2
            if result is not None and not is_retriable:
                return unwrap_result(result)

    def close_if_idle(self) -> None:
        """Finalize the block that collects small files if it has been idle for too long or cannot take more.

        Called periodically.
        """
        if self._idle_since_s is not None and self._lease:
            is_unused = self._loop.time() - self._idle_since_s > PACK_IDLE_MS / 1000
            if is_unused or not self._is_open():
                self._close()

    def retire(self) -> None:
        """Close the block that currently collects small files, once any running write has ended. Later files go into another."""
        self._retired = self._lease
        self.close_if_idle()

    async def _run(self) -> None:
        while True:
            await self._has_work.wait()
            self._idle_since_s = None
            try:
                await self._write(self._pack if self._pack and self._is_open() else await self._open_pack())
            except FilesError as error:
                while self._queue:
                    resolve_future(self._queue.popleft().sent, (error.kind, error.reason))
            if not self._queue:
                self._has_work.clear()
                self._idle_since_s = self._loop.time()

    def _is_open(self) -> bool:
        blocks = self._context.machine.blocks
        pack = self._pack
        if pack is None or not pack.is_intact or pack.length >= self._sizes.pack or self._lease == self._retired:
            return False
        block = blocks.all.get(pack.block)
        return block is not None and not block.is_sealed and all(blocks.stores[node].accepts_replicas for node in pack.holders)

    def _close(self) -> None:
        """Stop adding small files to the current block, and release its lease after the queued changes that refer to it."""
        if self._lease:
            self._sender.send(ReleaseLease(self._lease))
        self._pack = None
        self._lease = 0

    async def _open_pack(self) -> WritePipeline:
        self._close()
        self._lease = await self._sender.prepare(AcquireLease())
        self._pack = await self._pipelines.begin(self._lease, self._sizes.pack_piece, self._replication)
        return self._pack

    async def _write(self, pack: WritePipeline) -> None:
        batch = list[_SmallFile]()
        size = 0
        began_s = self._loop.time()
        while self._queue and size < self._sizes.packet:
            batch.append(self._queue.popleft())
            size += batch[-1].size
        offset = await pack.write([chunk for small in batch for chunk in small.chunks], size)
        await pack.flush()
        committed = self._sender.send(pack.commit(is_last=False)) if pack.is_intact else None
        for small in batch:
            change = small.make_change(extents.pack(pack.block, offset, small.size))
            resolve_future(small.sent, self._sender.send(change, waits_forever=False) if pack.is_intact else None)
            offset += small.size
        if committed is not None and size < self._sizes.packet:
            # Without this wait, clients split into three small batches: at the disks, at the log, and in transit.
            if len(batch) > 1:
                await asyncio.wait([committed], timeout=2 * BATCH_GAP_MS_MAX / 1000)
            await asyncio.sleep(began_s + batch_gap_s(len(batch) + len(self._queue)) - self._loop.time())
