"""Moves a fair share of the replicas to a data node that has joined the cluster, or whose drain was cancelled.

The node's record on the log says that it is filling, so it resumes after a restart. Nodes fill one at a time, so that they do not
ask for the same blocks. The reconciler does the copying, and files/blocks/fill_plan.py chooses the blocks.
"""

from __future__ import annotations

import asyncio
from collections import Counter

from loggos.files.blocks import placement
from loggos.files.blocks.fill_plan import SharePlan
from loggos.files.blocks.table_rows import AdminState
from loggos.files.commands import MoveReplica, SetFilling
from loggos.files.context import paced
from loggos.files.limits import MOVES_MAX, SHARE_BLOCKS_PER_MS, SHARE_CHECK_MS
from loggos.files.service import FileService


async def take_share(files: FileService) -> None:
    """Move block replicas from the other data nodes to this one, a batch at a time, until it holds its fair share."""
    blocks = files.machine.blocks
    while blocks.stores[files.node].is_filling:
        await asyncio.sleep((SHARE_CHECK_MS + len(blocks.all) / SHARE_BLOCKS_PER_MS) / 1000)
        if _is_own_turn(files) and await _request_moves(files):
            await files.sender.send(SetFilling(is_filling=False))


def _is_own_turn(files: FileService) -> bool:
    """Return whether this data node may copy its fair share of block replicas from the others at present.

    Nodes do so one at a time, the lowest id with free space first, and only while all data nodes are up.
    """
    stores = [store for store in files.machine.blocks.stores if store.mode is AdminState.SERVICE]
    filling = [store.node for store in stores if store.is_filling and store.accepts_replicas]
    return all(store.is_live for store in stores) and files.node == min(filling, default=0)


async def _request_moves(files: FileService) -> bool:
    """Request the next batch of block moves to this data node, unless moves or repairs are under way.

    Return whether the node already holds its fair share of the replicas.
    """
    blocks = files.machine.blocks
    stores = blocks.stores
    used: Counter[int] = Counter()
    async for block in paced(blocks.all.walk()):
        if not block.length:
            continue
        is_arriving = block.move is not None and block.move[1] == files.node and placement.is_moving(block, stores)
        if is_arriving or placement.replication_target(block, stores, ()) is not None:
            return False
        for node in block.holders:
            used[node] += block.length
    statuses = await files.peers.statuses()
    capacity = {store.node: statuses[store.node].capacity for store in stores if store.is_in_service and store.node in statuses}
    if not capacity.get(files.node) or len(capacity) < sum([store.is_in_service for store in stores]):
        return False
    plan = SharePlan(stores, files.node, used, capacity)
    requests = []
    async for block in paced(blocks.all.walk()):
        if (source := plan.plan_move(block)) is not None:
            requests.append(files.sender.send(MoveReplica(block.id, source, files.node)))
        if len(requests) == MOVES_MAX:
            break
    await asyncio.gather(*requests)
    return not requests and _is_own_turn(files)
