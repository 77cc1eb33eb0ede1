"""Operations for whoever runs the cluster. But for GETSTATUS they are our own: Hadoop has commands for them, and no WebHDFS."""

from __future__ import annotations

import math
from collections import Counter
from typing import NamedTuple

import msgspec

from loggos.files.blocks import extents, placement
from loggos.files.blocks.records import Block, Mode
from loggos.files.commands import Move, SetMode
from loggos.files.limits import FSCK_LISTED_MAX, MOVES_MAX
from loggos.files.namespace import checks, walks
from loggos.files.namespace.records import Folder, usage
from loggos.files.site import WEBHDFS, address_of, paced
from loggos.files.store import wire
from loggos.files.webhdfs.call import EMPTY, SHORT_MAX, Call, Operations, invalid, json, outside
from loggos.files.webhdfs.http import Reply


class _Census(NamedTuple):
    """By node. `needed`: blocks that have too few replicas without it."""

    blocks: Counter[int]
    used: Counter[int]
    needed: Counter[int]
    moving: list[Block]


async def _census(call: Call) -> _Census:
    await call.files.current()
    census, stores = _Census(Counter(), Counter(), Counter(), []), call.machine.blocks.stores
    async for block in paced(call.machine.blocks.all.walk()):
        serving = placement.serving(block, stores)
        for node in (*block.holders, *block.damaged):  # what is whole of a damaged replica may be the last copy
            census.blocks[node] += 1
            census.used[node] += block.length
            census.needed[node] += len(serving) - (node in serving) < block.wanted
        if placement.is_moving(block, stores):
            census.moving.append(block)
    return census


async def fs_status(call: Call) -> Reply:
    census, statuses = await _census(call), await call.files.nodes.statuses()
    free, capacity = sum([each.free for each in statuses.values()]), sum([each.capacity for each in statuses.values()])
    return json({"FsStatus": {"used": sum([census.used[node] for node in statuses]), "remaining": free, "capacity": capacity}})


async def nodes(call: Call) -> Reply:
    census, statuses, found = await _census(call), await call.files.nodes.statuses(), []
    for node in sorted(call.machine.blocks.stores.keys()):
        store = call.machine.blocks.stores[node]
        who = {"node": node, "webhdfs": address_of(call.files.site, node, WEBHDFS), "rack": store.rack, "live": store.is_live}
        holds = {"blocks": census.blocks[node], "used": census.used[node], "needed": census.needed[node]}
        found.append({**who, "mode": store.mode.name.lower(), **holds, **msgspec.to_builtins(statuses.get(node, wire.Status()))})
    return json({"Nodes": found})


async def fsck(call: Call) -> Reply:
    """By what the log knows; the scrubber and readers keep that true. A block is missing when no live node has all of it."""
    top, blocks = await call.node(), call.machine.blocks
    live, lacking = dict[int, int](), set[int]()  # replicas, by block; the blocks that have too few for these files
    counts = {"damagedReplicas": 0, "missingFiles": 0}
    missing: list[dict[str, object]] = []
    async for path, node in paced(walks.below(call.machine.tree, call.path, top)):
        if isinstance(node, Folder):
            checks.access(call.by, node, path, checks.READ | checks.EXECUTE)
            continue
        own = dict.fromkeys([number for number, _, _ in extents.each(node.extents) if number in blocks.all])
        for block in [blocks.all[number] for number in own if number not in live]:
            live[block.id] = len(placement.readable(block, blocks.stores))
            counts["damagedReplicas"] += len(block.damaged)
        lacking.update([number for number in own if 0 < live[number] < node.replication])
        if lost := [{"path": path, "block": number} for number in own if not live[number]]:
            counts["missingFiles"] += 1
            missing += lost[: FSCK_LISTED_MAX - len(missing)]
    sums = usage(top)
    sizes = {"files": sums.files, "folders": sums.folders, "bytes": sums.length, "blocks": len(live)}
    return json({"Fsck": {"healthy": not missing, **sizes, "underReplicated": len(lacking), **counts, "missing": missing}})


async def set_node(call: Call) -> Reply:
    checks.superuser(call.by, "setNode")
    if (mode := Mode.__members__.get(call.required("mode").upper())) is None:
        raise outside("mode", call.text("mode"), "|".join(Mode.__members__).lower())
    call.required("node")
    await call.files.sender.do(SetMode(call.number("node", 0, 1, SHORT_MAX), mode))
    return EMPTY


async def scrub(call: Call) -> Reply:
    checks.superuser(call.by, "scrub")
    await call.files.current()
    for node in [store.node for store in call.machine.blocks.stores if store.is_live]:
        await call.files.nodes.ask(node, wire.Call(wire.Type.SCRUB))
    return EMPTY


def _threshold(call: Call) -> float:
    try:
        percent = float(call.text("threshold") or 10)
    except ValueError:
        percent = math.nan
    if not 0 <= percent <= 100:
        raise invalid("threshold", f'"{call.text("threshold")}" is no percentage from 0 to 100.')
    return percent / 100


async def balance(call: Call) -> Reply:
    """Begins further moves once those under way are done."""
    checks.superuser(call.by, "balance")
    threshold, stores = _threshold(call), call.machine.blocks.stores
    census, statuses = await _census(call), await call.files.nodes.statuses()
    capacity = {node: status.capacity for node, status in statuses.items() if stores[node].serves and status.capacity}
    plan, moving = placement.Balance(stores, {node: census.used[node] for node in capacity}, capacity, threshold), census.moving
    async for block in paced(() if moving else call.machine.blocks.all.walk()):
        is_settled = len(moving) < MOVES_MAX and block.length and len(placement.serving(block, stores)) == block.wanted
        if is_settled and (move := plan.move(block)):
            await call.files.sender.do(Move(block.id, *move))
            moving.append(block)
    return json({"Balance": {"moving": len(moving), "bytes": sum([block.length for block in moving])}})


OPERATIONS: Operations = {
    ("GET", "GETSTATUS"): fs_status,
    ("GET", "GETNODES"): nodes,
    ("GET", "FSCK"): fsck,
    ("PUT", "SETNODE"): set_node,
    ("PUT", "SCRUB"): scrub,
    ("PUT", "BALANCE"): balance,
}
