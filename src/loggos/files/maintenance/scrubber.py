"""The block scanner, which verifies this node's replicas at a limited rate, to find corruption while others are intact.

It saves its position in the file scrub.mark, so that a node that restarts often still reaches every replica. The file holds the
start time of the pass (i64) and the next block (i64, or 0 when the pass is complete). It is only a hint.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from contextlib import suppress
from typing import Final

from loggos.base.errors import OutOfSpaceError, StorageError
from loggos.base.interfaces import File
from loggos.base.timeouts import is_set_within
from loggos.files.limits import SCRUB_CHECKPOINT_MS
from loggos.files.service import FileService
from loggos.files.store.transfer_protocol import BlockRequestError

logger = logging.getLogger(__name__)

_NAME: Final = "scrub.mark"
_MARK: Final = struct.Struct(">qq")


async def scrub(files: FileService) -> None:
    """Verify the checksums of all replicas on this node every `scrub_hours`, and when an operator requests it. Runs forever."""
    await files.has_joined.wait()
    disk = files.env.disk
    clock = files.env.clock
    requested = files.peers.scrub_requested
    every_ms = files.context.section.scrub_hours * 3_600_000
    checkpoint = None
    began_ms = 0
    first = 0
    with suppress(StorageError, OutOfSpaceError, struct.error):
        checkpoint = await disk.open(_NAME, create=_NAME not in await disk.list(""))
        began_ms, first = _MARK.unpack(await checkpoint.read(0, _MARK.size))
    while True:
        if not first:
            wait_s = min(max(began_ms + every_ms - clock.wall_ms(), 0), every_ms) / 1000 if every_ms else None
            await is_set_within(requested, wait_s)
            requested.clear()
            began_ms = clock.wall_ms()
        await _one_pass(files, checkpoint, began_ms, first)
        first = 0


async def _one_pass(files: FileService, checkpoint: File | None, began_ms: int, first: int) -> None:
    async def save_position(block: int) -> float:
        if checkpoint is not None:
            with suppress(StorageError, OutOfSpaceError):
                await checkpoint.write(0, [_MARK.pack(began_ms, block)])
        return files.env.loop.time()

    blocks = sorted(block_id for block_id in files.block_store.held if block_id >= first)
    damaged = 0
    saved_s = await save_position(first or 1)
    for block_id in blocks:
        damaged += await _is_damaged(files, block_id)
        if files.env.loop.time() - saved_s > SCRUB_CHECKPOINT_MS / 1000:
            saved_s = await save_position(block_id + 1)
    await save_position(0)
    files.peers.status.scrub_passes += 1
    if blocks:
        logger.info("scrubbed %d replicas, %d of them corrupt", len(blocks), damaged)


async def _is_damaged(files: FileService, block_id: int) -> bool:
    block = files.machine.blocks.all.get(block_id)
    if block is None or files.node not in block.holders:
        return False
    await files.block_store.close_handle(block_id)  # An open file stays readable after it was deleted, which would hide the loss.
    for first, count in files.reader.packets(block, 0, block.length):
        found = await files.reader.read_replica(files.node, block, first, count, bypasses_cache=True)
        if isinstance(found, BlockRequestError) or not all(found):
            return await files.reader.report_corrupt(block_id, files.node) == 1
        files.peers.status.scrubbed_bytes += count * block.piece
        await asyncio.sleep(count * block.piece / files.context.section.scrub_bytes_per_s)
    return False
