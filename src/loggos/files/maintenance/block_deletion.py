"""Decides when this node may delete a replica that the block metadata does not list.

A replica of a block that other nodes still store needs only a short delay, because its readers switch to those nodes. A block
that was dropped stays until no node has pinned it (store/pins.py). Pins are ignored after their time limit, on a full disk, and
for an erasure.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from loggos.files.limits import DELETION_DELAY_MS, PIN_QUERY_BLOCKS_MAX
from loggos.files.service import FileService


@dataclass(slots=True)
class _Replica:
    due_s: float
    is_unpinned: bool = False


class DeletionQueue:
    """This node's replicas that wait to be deleted."""

    def __init__(self, files: FileService) -> None:
        self._files = files
        self._blocks = files.machine.blocks.all
        self.waiting: dict[int, _Replica] = {}
        self._query: asyncio.Task[None] | None = None

    def add(self, block: int, delay_ms: int = DELETION_DELAY_MS) -> None:
        """Queue a replica, unless it is waiting already."""
        self.waiting.setdefault(block, _Replica(self._files.env.loop.time() + delay_ms / 1000))

    def poll(self) -> list[int]:
        """Return the replicas that may be deleted, and ask in the background which of the others are still pinned."""
        files = self._files
        now_s = files.env.loop.time()
        due = []
        maybe_pinned = []
        for block, replica in self.waiting.items():
            ignores_pins = files.block_store.is_full or block in files.erasing or now_s >= replica.due_s + files.PIN_LIMIT_S
            if not (replica.is_unpinned or ignores_pins or block in self._blocks):
                maybe_pinned.append(block)
            elif replica.due_s <= now_s:
                due.append(block)
        if maybe_pinned and (self._query is None or self._query.done()):
            self._query = files.env.spawner.spawn(self._find_unpinned(maybe_pinned), "query-pins")
        return due

    async def _find_unpinned(self, blocks: list[int]) -> None:
        for start in range(0, len(blocks), PIN_QUERY_BLOCKS_MAX):
            for block in await self._files.peers.unpinned(blocks[start : start + PIN_QUERY_BLOCKS_MAX]):
                if block in self.waiting:
                    self.waiting[block].is_unpinned = True
