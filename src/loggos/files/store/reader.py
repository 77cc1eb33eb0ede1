"""Reading blocks: every piece is verified, and one that fails is taken from the next replica, which may be damaged elsewhere.
Whoever finds damage tells the log."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from typing import cast

from loggos.base.ports import Buffer
from loggos.files.blocks.records import Block
from loggos.files.commands import Damaged
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import SCANS_KEPT, SCANS_TOGETHER
from loggos.files.machine import Result
from loggos.files.sender import Sender
from loggos.files.site import Site
from loggos.files.store import pieces
from loggos.files.store.nodes import Nodes
from loggos.files.store.shelf import Shelf
from loggos.files.store.wire import Call, Failure, Type

logger = logging.getLogger(__name__)


def _within(found: list[memoryview], first: int, start: int, end: int) -> list[memoryview]:
    payload = len(found[0])
    found[-1] = found[-1][: end - (first + len(found) - 1) * payload]
    found[0] = found[0][max(start - first * payload, 0) :]
    return found


class Reader:
    def __init__(self, site: Site, sender: Sender, nodes: Nodes, shelf: Shelf, sizes: pieces.Sizes) -> None:
        self._blocks, self._sender, self._nodes, self._shelf, self._sizes = site.machine.blocks, sender, nodes, shelf, sizes
        self._told: dict[Damaged, asyncio.Future[Result]] = {}
        self._scanned: dict[tuple[int, int], None] = {}  # block and start of the last long ranges
        self._scans = 0  # that run

    def packets(self, block: Block, start: int, end: int, size: int = 0) -> list[tuple[int, int]]:
        """That hold this range: the first piece and the count of each."""
        last, step = pieces.count(end, block.piece), max((size or self._sizes.packet) // block.piece, 1)
        return [(first, min(step, last - first)) for first in range(start // (block.piece - pieces.SUM_BYTES), last, step)]

    def range(self, block: Block, start: int, end: int) -> AsyncIterator[list[memoryview]]:
        """Packet by packet. Refusal: no replica has one of its pieces.

        A long one comes into the page cache when it is read for the second time, so one pass over large files pushes nothing out.
        """
        if end - start <= self._sizes.long or (block.id, start) in self._scanned or self._scans >= SCANS_TOGETHER:
            return self._through_cache(block, start, end)
        self._scanned[block.id, start] = None
        if len(self._scanned) > SCANS_KEPT:
            del self._scanned[next(iter(self._scanned))]
        return self._scan(block, start, end)

    async def _through_cache(self, block: Block, start: int, end: int) -> AsyncIterator[list[memoryview]]:
        for first, count in self.packets(block, start, end):
            yield _within(await self.read(self._blocks.all.get(block.id) or block, first, count), first, start, end)

    async def _scan(self, block: Block, start: int, end: int) -> AsyncIterator[list[memoryview]]:
        """From the disk of one replica, a stride ahead of the client. From its first fault on, the other way."""
        strides, node = self.packets(block, start, end, self._sizes.stride), next(iter(self._sources(block)), self._nodes.own)
        calls = [Call(Type.READ, block.id, first * block.piece, count * block.piece, is_once=True) for first, count in strides]
        asked = (self._nodes.ask(node, call) for call in calls)
        ahead = next(asked)
        self._scans += 1
        try:
            for first, count in strides:
                stored, ahead = await ahead, next(asked, ahead)
                if isinstance(stored, Failure) or not all(found := self._judged(node, block, first, count, stored)):
                    break
                yield (packet := _within(cast("list[memoryview]", found), first, start, end))
                start += sum(map(len, packet))
        finally:
            self._scans -= 1
        if start < end:
            async for packet in self._through_cache(block, start, end):
                yield packet

    def at_once(self, block: Block, start: int, end: int) -> list[memoryview] | None:
        """A short range, if this node's memory has it whole."""
        first = start // (block.piece - pieces.SUM_BYTES)
        count = pieces.count(end, block.piece) - first
        if count * block.piece > self._sizes.packet or self._nodes.own not in block.holders:
            return None
        stored = self._shelf.read_cached(block.id, first * block.piece, count * block.piece)
        found = self.verified(block, first, count, stored) if stored else [None]
        return _within(cast("list[memoryview]", found), first, start, end) if all(found) else None

    async def copy(self, block: Block) -> AsyncIterator[list[Buffer]]:
        """All of it, as it belongs on a disk."""
        for first, count in self.packets(block, 0, block.length):
            found = await self.read(block, first, count, is_once=True)
            yield [pieces.framed(block.id, block.piece, first, found, self._nodes.place)]

    async def read(self, block: Block, first: int, count: int, is_once: bool = False) -> list[memoryview]:
        found: list[memoryview | None] = [None] * count
        why: list[str] = []
        for node in self._sources(block):
            got = await self.replica(node, block, first, count, is_once)
            if not isinstance(got, Failure):
                found = [one or other for one, other in zip(found, got, strict=True)] if why else got
                if all(found):
                    return cast(list[memoryview], found)
            why.append(f"node {node}: {got if isinstance(got, Failure) else 'damaged or lost'}")
        raise Refusal(Kind.BLOCK_MISSING, f"Could not obtain block: blk_{block.id} ({'; '.join(why)})")

    def _sources(self, block: Block) -> list[int]:
        nodes, stores = self._nodes, self._blocks.stores
        rack = stores[nodes.own].rack
        order = lambda node: (nodes.is_shunned(node), node in block.damaged, node != nodes.own, stores[node].rack != rack)
        return sorted((*block.holders, *block.damaged), key=order)

    async def replica(self, node: int, block: Block, first: int, count: int, is_once: bool) -> list[memoryview | None] | Failure:
        """What one node has of these pieces."""
        where = block.id, first * block.piece, count * block.piece
        cached = self._shelf.read_cached(*where) if node == self._nodes.own and not is_once else None
        stored = cached or await self._nodes.ask(node, Call(Type.READ, *where, is_once=is_once))
        return stored if isinstance(stored, Failure) else self._judged(node, block, first, count, stored)

    def _judged(self, node: int, block: Block, first: int, count: int, stored: Buffer) -> list[memoryview | None]:
        found = self.verified(block, first, count, stored)
        if not all(found) and node in block.holders:
            self.tell_damaged(block.id, node)
        return found

    def verified(self, block: Block, first: int, count: int, stored: Buffer) -> list[memoryview | None]:
        return pieces.verified(block.id, block.piece, first, count, stored)

    def tell_damaged(self, block: int, node: int) -> asyncio.Future[Result]:
        change = Damaged(block, node)

        def told(done: asyncio.Future[Result]) -> None:
            del self._told[change]
            if not done.cancelled() and done.result() == 1:
                self._nodes.status.damage_found += 1
                logger.warning("block %d is damaged or lost on node %d, and is copied again: check that disk", block, node)

        if change not in self._told:
            self._told[change] = self._sender.send(change)
            self._told[change].add_done_callback(told)
        return self._told[change]
