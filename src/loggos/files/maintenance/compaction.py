"""Rewrites file data to reclaim space and to reduce fragmentation.

- Repacking moves the data out of blocks of which less than half is used, so that those blocks can be deleted. Blocks do not refer
  to their files, so this scans all directory entries, and does so only when there is space to gain.
- Merging replaces the many small appends of a file by one contiguous block range (extent).
- Compaction replaces repacking on a full disk, which accepts no ordinary writes. Each block is rewritten without its unused bytes
  on the nodes that hold it, using part of the disk space that is kept in reserve, so every node gains more space than it spends.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import NamedTuple

from loggos.files.blocks import extents, placement
from loggos.files.blocks.table_rows import Block
from loggos.files.commands import AcquireLease, ReleaseLease, RelocateExtents
from loggos.files.context import paced
from loggos.files.errors import FilesError
from loggos.files.limits import (
    BLOCK_BYTES_MAX,
    COMPACTION_BLOCKS_MAX,
    COMPACTION_MS,
    MERGE_EXTENTS,
    MERGE_GROWTH,
    MERGE_PACKETS_MAX,
    REPACK_BATCH_FILES,
)
from loggos.files.namespace.inodes import File, Leaf, name_of, name_prefix, value_of
from loggos.files.namespace.tree import ResolvedPath
from loggos.files.service import FileService
from loggos.files.store import block_format
from loggos.files.store.block_format import SUM_BYTES, IoSizes
from loggos.files.store.block_writer import BlockWriter
from loggos.files.store.pipeline import WritePipeline

logger = logging.getLogger(__name__)


class _ExtentRun(NamedTuple):
    """Consecutive extents (byte ranges of blocks) of one file, whose data compaction is about to copy to another block.

    The file is identified by its `name` and by `leaf`, the key of the page of directory entries that holds it. `old` holds the
    encoded extents, and `first` is the position of the first of them in the file's list of extents.
    """

    leaf: int
    name: str
    first: int
    old: bytes
    replication: int

    def relocate_to(self, new: bytes) -> RelocateExtents:
        return RelocateExtents(self.leaf, self.name, self.first, self.old, new)


async def merge_appends(files: FileService, resolved: ResolvedPath) -> None:
    """Rewrite a file's most recent appends as one contiguous block range, if there are many and they are small.

    A range that resulted from an earlier merge is merged again only with others of similar size, so no byte is rewritten often.
    """
    file = resolved.node
    name = resolved.names[-1]
    if not isinstance(file, File):
        return
    first = extents.count(file.extents) - MERGE_EXTENTS
    if first >= 0:
        tail = file.extents[first * extents.SIZE :]
        leaf = files.machine.tree.seek(resolved.directories[-1], name_prefix(name)).leaf
        sizes = [size for _, _, size in extents.unpack(tail)]
        is_worthwhile = sum(sizes) < MERGE_PACKETS_MAX * files.SIZES.packet and MERGE_GROWTH * sizes[0] <= sum(sizes)
        if is_worthwhile and leaf is not None and file.id not in files.merging_appends:
            files.merging_appends.add(file.id)
            await _move(files, [_ExtentRun(leaf.key, name, first, tail, file.replication)])
            files.merging_appends.remove(file.id)


async def repack(files: FileService) -> None:
    """Periodically reclaim the space of deleted files by rewriting partly unused blocks. Runs forever.

    Only the live data node with the lowest id does this work.
    """
    period_s = files.context.section.repack_s
    due_s = files.env.loop.time() + period_s
    failed: set[int] = set()  # blocks that are not retried in this period
    while True:
        await asyncio.sleep(min(period_s, COMPACTION_MS / 1000))
        if not files.has_joined.is_set() or not files.is_first_live_node:
            continue
        if full := {store.node for store in files.machine.blocks.stores if store.is_full and store.is_in_service}:
            async with files.repacking:
                await _compact_round(files, full, failed)
        if files.env.loop.time() >= due_s:
            due_s = files.env.loop.time() + period_s
            failed.clear()
            to_repack = {
                block.id async for block in paced(files.machine.blocks.all.walk()) if _needs_repacking(block, files.SIZES)
            }
            if to_repack:
                async with files.repacking:
                    await evacuate(files, to_repack)


async def _compact_round(files: FileService, full: set[int], failed: set[int]) -> None:
    chosen = await _worth_compacting(files, full, failed)
    runs: dict[int, list[_ExtentRun]] = {block.id: [] for block in chosen}
    async for leaf in paced(files.machine.tree.leaves.walk() if chosen else (), every=2):
        for run in _runs_in(leaf, runs):
            runs[next(extents.unpack(run.old))[0]].append(run)
    for block in chosen:
        try:
            await _compact(files, block, runs[block.id])
        except FilesError as error:
            logger.warning("cannot compact block %d, will retry: %s", block.id, error)
            failed.add(block.id)


async def _worth_compacting(files: FileService, full: set[int], failed: set[int]) -> list[Block]:
    """Choose blocks on the `full` nodes to rewrite without their unused bytes, emptiest first and skipping those in `failed`.

    The rewritten copies must together fit into the reserved disk space of the nodes that store them.
    """
    candidates = []
    async for block in paced(files.machine.blocks.all.walk()):
        is_wasteful = not block.lease and block.length - block.used_bytes > files.SIZES.waste
        if is_wasteful and block.id not in failed and full.intersection(block.holders):
            candidates.append(block)
    if not candidates:
        return []
    budget = {node: status.compaction_free for node, status in (await files.peers.statuses()).items()}
    chosen: list[Block] = []
    for block in sorted(candidates, key=lambda each: each.used_bytes / each.length):
        holders = placement.in_service_holders(block, files.machine.blocks.stores)
        size = block_format.count(block.used_bytes, block.piece) * block.piece
        if _has_enough_holders(files, block, holders) and all(size <= budget.get(node, -1) for node in holders):
            chosen.append(block)
            for node in holders:
                budget[node] -= size
        if len(chosen) == COMPACTION_BLOCKS_MAX:
            break
    return chosen


def _has_enough_holders(files: FileService, block: Block, holders: list[int]) -> bool:
    return len(holders) >= files.pipelines.min_replicas(block.target_replication)


async def _compact(files: FileService, block: Block, runs: list[_ExtentRun]) -> None:
    holders = placement.in_service_holders(block, files.machine.blocks.stores)
    if not runs or not _has_enough_holders(files, block, holders):
        return
    lease = await files.sender.prepare(AcquireLease())
    try:
        pipeline = await files.pipelines.begin_in_reserve(lease, block.piece, block.target_replication, holders)
        moved = await _rewrite(files, pipeline, block.piece, runs)
        if not pipeline.is_intact:
            raise files.pipelines.not_enough_nodes(block.target_replication)
        await files.sender.prepare(pipeline.commit(is_last=True))
        await asyncio.gather(*[files.sender.send(run.relocate_to(moved[run.old])) for run in runs])
    finally:
        files.sender.send(ReleaseLease(lease))


async def _rewrite(files: FileService, pipeline: WritePipeline, piece: int, runs: list[_ExtentRun]) -> dict[bytes, bytes]:
    """Copy the block ranges in `runs` back to back into a new block, and return a map from each old range to its new one."""
    step = files.SIZES.packet // piece * (piece - SUM_BYTES)  # whole pieces, so that no padding comes between two writes
    moved: dict[bytes, bytes] = {}
    pending = b""
    for old in dict.fromkeys([run.old for run in runs]):
        size = extents.length(old)
        moved[old] = extents.pack(pipeline.block, pipeline.length + len(pending), size)
        for start in range(0, size, step):
            pending += await _read(files, extents.subrange(old, start, start + step))
            if len(pending) >= step:
                await pipeline.write([pending[:step]], step, bypasses_cache=True)
                pending = pending[step:]
    if pending:
        await pipeline.write([pending], len(pending), bypasses_cache=True)
    await pipeline.flush()
    return moved


def _needs_repacking(block: Block, sizes: IoSizes) -> bool:
    """Return whether to move the files out of a block: it is mostly unused, or holds several files and has no intact replica.

    Moving the files out of a block that cannot be repaired saves those that are not in its corrupt parts.
    """
    unused = block.length - block.used_bytes
    is_shared = block.piece == sizes.pack_piece or unused > 0
    is_mostly_unused = unused > max(block.used_bytes, sizes.waste)
    return not block.lease and (is_mostly_unused if block.holders else is_shared)


async def evacuate(files: FileService, blocks: Collection[int]) -> None:
    """Copy the data that files use out of `blocks`, and point the files at the copies, so that those blocks can be deleted.

    Data that cannot be read or written stays where it is.
    """
    runs = list[_ExtentRun]()
    size = 0
    async for leaf in paced(files.machine.tree.leaves.walk(), every=2):
        for run in _runs_in(leaf, blocks):
            runs.append(run)
            size += extents.length(run.old)
            if len(runs) == REPACK_BATCH_FILES or size >= files.SIZES.packet:
                await _move(files, runs)
                runs = []
                size = 0
    await _move(files, runs)


def _runs_in(leaf: Leaf, blocks: Collection[int]) -> Iterator[_ExtentRun]:
    for entry in leaf.entries:
        file = value_of(entry)
        if isinstance(file, File):
            for number, extent in enumerate(extents.unpack(file.extents)):
                if extent[0] in blocks:
                    yield _ExtentRun(leaf.key, name_of(entry), number, extents.pack(*extent), file.replication)


async def _move(files: FileService, runs: list[_ExtentRun]) -> None:
    """Copy the block ranges in `runs` to new blocks, and point their files at the copies.

    Small ranges are written together. A range that cannot be moved stays where it is.
    """
    small: list[tuple[_ExtentRun, bytes]] = []
    for run in runs:
        with suppress(FilesError):
            if extents.length(run.old) < files.SIZES.packet_payload:
                small.append((run, await _read(files, run.old)))
            else:
                await _move_large(files, run)
    await asyncio.gather(*[_move_small(files, run, data) for run, data in small])


async def _read(files: FileService, content: bytes) -> bytes:
    files.machine.blocks.committed_length(content)
    return b"".join(
        [
            part
            for block_range in files.locate(content)
            async for packet in files.reader.read_range(*block_range)
            for part in packet
        ]
    )


async def _move_small(files: FileService, run: _ExtentRun, data: bytes) -> None:
    with suppress(FilesError):
        await files.packer(run.replication).store([data], len(data), run.relocate_to)


async def _move_large(files: FileService, run: _ExtentRun) -> None:
    lease = await files.sender.prepare(AcquireLease())
    try:
        writer = BlockWriter(files, lease, run.replication, BLOCK_BYTES_MAX)
        while data := await _read(files, extents.subrange(run.old, writer.size, writer.size + writer.next_write_size)):
            await writer.write([data], len(data))
        await files.sender.submit(run.relocate_to(await writer.finish()))
    finally:
        files.sender.send(ReleaseLease(lease))
