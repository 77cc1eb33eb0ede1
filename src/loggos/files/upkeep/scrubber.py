"""Reads this node's replicas from time to time, slowly, so that damage is found while other replicas are whole.

How far it is stands in a file (scrub.mark: when the pass began i64, the next block i64, 0 when it is over), so a node that
restarts often still comes to all of them. That file is only a hint.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from contextlib import suppress
from typing import Final

from loggos.base.errors import OutOfSpaceError, StorageError
from loggos.base.ports import File
from loggos.files.limits import SCRUB_MARK_MS
from loggos.files.service import FileService
from loggos.files.store.wire import Failure

logger = logging.getLogger(__name__)

_NAME: Final = "scrub.mark"
_MARK: Final = struct.Struct(">qq")


async def scrub(files: FileService) -> None:
    """For ever."""
    await files.has_joined.wait()
    disk, clock, asked = files.world.disk, files.world.clock, files.nodes.scrub_asked
    every_ms = files.site.section.scrub_hours * 3_600_000
    mark, began_ms, first = None, 0, 0
    with suppress(StorageError, OutOfSpaceError, struct.error):
        mark = await disk.open(_NAME, create=_NAME not in await disk.list(""))
        began_ms, first = _MARK.unpack(await mark.read(0, _MARK.size))
    while True:
        if not first:
            wait_s = min(max(began_ms + every_ms - clock.wall_ms(), 0), every_ms) / 1000 if every_ms else None
            with suppress(TimeoutError):
                await asyncio.wait_for(asked.wait(), wait_s)
            asked.clear()
            began_ms = clock.wall_ms()
        await _one_pass(files, mark, began_ms, first)
        first = 0


async def _one_pass(files: FileService, mark: File | None, began_ms: int, first: int) -> None:
    async def note(block: int) -> float:
        if mark is not None:
            with suppress(StorageError, OutOfSpaceError):
                await mark.write(0, [_MARK.pack(began_ms, block)])
        return files.world.loop.time()

    blocks, damaged = sorted(number for number in files.shelf.held if number >= first), 0
    noted_s = await note(first or 1)
    for number in blocks:
        damaged += await _is_damaged(files, number)
        if files.world.loop.time() - noted_s > SCRUB_MARK_MS / 1000:
            noted_s = await note(number + 1)
    await note(0)
    files.nodes.status.scrub_passes += 1
    if blocks:
        logger.info("%d replicas were scrubbed, %d of them damaged", len(blocks), damaged)


async def _is_damaged(files: FileService, number: int) -> bool:
    block = files.machine.blocks.all.get(number)
    if block is None or files.node not in block.holders:
        return False
    await files.shelf.forget(number)  # a file that is open can be read though it was deleted
    for first, count in files.reader.packets(block, 0, block.length):
        found = await files.reader.replica(files.node, block, first, count, is_once=True)
        if isinstance(found, Failure) or not all(found):
            return await files.reader.tell_damaged(number, files.node) == 1
        files.nodes.status.scrubbed_bytes += count * block.piece
        await asyncio.sleep(count * block.piece / files.site.section.scrub_bytes_per_s)
    return False
