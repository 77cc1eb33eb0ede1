"""Small files share a block, a pack. While one batch of them is being synced the next gathers: one write, one sync and one
message for each holder, and one entry of the log for all of them.

A pack never loses a holder by a write: when one fails the pack ends as it was, and the batch goes into another.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

from loggos.base.machine import Command
from loggos.base.ports import Buffer
from loggos.files.blocks import extents
from loggos.files.commands import Release, Reserve
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import PACK_IDLE_MS, PLACING_MS, ROUND_GAP_MS_MAX
from loggos.files.machine import Result
from loggos.files.rounds import gap_s
from loggos.files.sender import Sender, given
from loggos.files.site import Site, settle
from loggos.files.store.pieces import Sizes
from loggos.files.store.pipeline import Pipeline, Pipelines

Naming = Callable[[bytes], Command]  # the change that gives these extents to a file


class _Small(NamedTuple):
    chunks: Sequence[Buffer]
    size: int
    naming: Naming
    sent: asyncio.Future[asyncio.Future[Result] | Result | None]  # None: a holder has failed


class Packer:
    """For files of one replication."""

    def __init__(self, site: Site, sender: Sender, pipelines: Pipelines, sizes: Sizes, replication: int) -> None:
        self._site, self._sender, self._pipelines, self._sizes, self._replication = site, sender, pipelines, sizes, replication
        self._loop = site.world.loop
        self._queue: deque[_Small] = deque()
        self._has_work = asyncio.Event()
        self._pack: Pipeline | None = None
        self._lease = 0
        self._idle_since_s: float | None = None
        site.world.spawner.spawn(self._run(), "packer")

    async def store(self, chunks: Sequence[Buffer], size: int, naming: Naming) -> int:
        """Make the bytes durable, then the change. Gives what its rule gave; Refusal."""
        until_s, tries = self._loop.time() + PLACING_MS / 1000, 0
        while True:
            self._queue.append(small := _Small(chunks, size, naming, self._loop.create_future()))
            self._has_work.set()
            sent, tries = await small.sent, tries + 1
            result = await sent if isinstance(sent, asyncio.Future) else sent
            is_late = self._loop.time() > until_s
            if result is None and is_late and tries > 2:  # one holder that hangs takes all the time there is
                raise self._pipelines.too_few(self._replication)
            if result is not None and (isinstance(result, int) or result[0] is not Kind.RETRY or is_late or tries > 2):
                return given(result)

    def look(self) -> None:
        """Now and then."""
        if self._idle_since_s is not None and self._lease:
            is_unused = self._loop.time() - self._idle_since_s > PACK_IDLE_MS / 1000
            if is_unused or not self._is_open():
                self._close()

    async def _run(self) -> None:
        while True:
            await self._has_work.wait()
            self._idle_since_s = None
            try:
                await self._write(self._pack if self._pack and self._is_open() else await self._another())
            except Refusal as refusal:
                while self._queue:
                    settle(self._queue.popleft().sent, (refusal.kind, refusal.why))
            if not self._queue:
                self._has_work.clear()
                self._idle_since_s = self._loop.time()

    def _is_open(self) -> bool:
        blocks, pack = self._site.machine.blocks, self._pack
        if pack is None or not pack.is_whole or pack.length >= self._sizes.pack:
            return False
        block = blocks.all.get(pack.block)
        return block is not None and not block.is_sealed and all(blocks.stores[node].takes for node in pack.holders)

    def _close(self) -> None:
        """Behind the changes that name what is in it."""
        if self._lease:
            self._sender.send(Release(self._lease))
        self._pack, self._lease = None, 0

    async def _another(self) -> Pipeline:
        self._close()
        self._lease = await self._sender.prepare(Reserve())
        self._pack = await self._pipelines.begin(self._lease, self._sizes.pack_piece, self._replication)
        return self._pack

    async def _write(self, pack: Pipeline) -> None:
        batch, size, began_s = list[_Small](), 0, self._loop.time()
        while self._queue and size < self._sizes.packet:
            batch.append(self._queue.popleft())
            size += batch[-1].size
        offset = await pack.write([chunk for small in batch for chunk in small.chunks], size)
        await pack.flush()
        committed = self._sender.send(pack.commit(is_last=False)) if pack.is_whole else None
        for small in batch:
            change = small.naming(extents.one(pack.block, offset, small.size))
            settle(small.sent, self._sender.send(change, is_patient=False) if pack.is_whole else None)
            offset += small.size
        if committed is not None and size < self._sizes.packet:
            if len(batch) > 1:  # or the clients fall into three small groups: at the disks, at the log, and on their way
                await asyncio.wait([committed], timeout=2 * ROUND_GAP_MS_MAX / 1000)
            await asyncio.sleep(began_s + gap_s(len(batch) + len(self._queue)) - self._loop.time())
