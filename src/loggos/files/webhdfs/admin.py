"""The administrative operations. All except GETSTATUS are extensions: Hadoop offers them as commands, but not through WebHDFS."""

from __future__ import annotations

import math
from collections import Counter
from typing import NamedTuple

import msgspec

from loggos.files.blocks import extents, placement
from loggos.files.blocks.table_rows import AdminState, Block
from loggos.files.commands import MoveReplica, SetMode
from loggos.files.context import WEBHDFS, address_of, paced
from loggos.files.http import HttpResponse
from loggos.files.limits import FSCK_LISTED_MAX, MOVES_MAX
from loggos.files.namespace import checks, traversal
from loggos.files.namespace.inodes import Directory, usage
from loggos.files.store import transfer_protocol
from loggos.files.webhdfs.call import EMPTY, SHORT_MAX, Operations, WebHdfsCall, invalid_parameter, json, outside_domain


class _BlockCounts(NamedTuple):
    """Per-node totals for the admin report: the number of blocks, their bytes, and the blocks that depend on each node.

    `needed` counts the blocks that would be under-replicated without the node. `moving` lists the blocks that are being moved.
    """

    blocks: Counter[int]
    used: Counter[int]
    needed: Counter[int]
    moving: list[Block]


async def _count_blocks(call: WebHdfsCall) -> _BlockCounts:
    await call.files.read_barrier()
    counts = _BlockCounts(Counter(), Counter(), Counter(), [])
    stores = call.machine.blocks.stores
    async for block in paced(call.machine.blocks.all.walk()):
        serving = placement.in_service_holders(block, stores)
        for node in (*block.holders, *block.damaged):  # The intact pieces of a corrupt replica may be the last copy.
            counts.blocks[node] += 1
            counts.used[node] += block.length
            counts.needed[node] += len(serving) - (node in serving) < block.target_replication
        if placement.is_moving(block, stores):
            counts.moving.append(block)
    return counts


async def fs_status(call: WebHdfsCall) -> HttpResponse:
    """GETSTATUS: return the capacity, used bytes and free bytes of the nodes that respond."""
    counts = await _count_blocks(call)
    statuses = await call.files.peers.statuses()
    free = sum([each.free for each in statuses.values()])
    capacity = sum([each.capacity for each in statuses.values()])
    return json({"FsStatus": {"used": sum([counts.used[node] for node in statuses]), "remaining": free, "capacity": capacity}})


async def nodes(call: WebHdfsCall) -> HttpResponse:
    """GETNODES: return the state and usage of every data node."""
    counts = await _count_blocks(call)
    statuses = await call.files.peers.statuses()
    found = []
    for node in sorted([store.node for store in call.machine.blocks.stores if not store.is_removed]):
        store = call.machine.blocks.stores[node]
        config = call.files.context.config
        address = address_of(call.files.context, node, WEBHDFS)
        is_local = bool(config.inner_host) and node == config.id and call.request.headers["host"] == config.seen_locally(address)
        identity = {
            "node": node,
            "webhdfs": address,
            **({"inner": config.seen_locally(address)} if is_local else {}),  # for a client on its machine, behind NAT
            "rack": store.rack,
            "live": store.is_live,
        }
        block_counts = {"blocks": counts.blocks[node], "used": counts.used[node], "needed": counts.needed[node]}
        found.append(
            {
                **identity,
                "mode": store.mode.name.lower(),
                **block_counts,
                **msgspec.to_builtins(statuses.get(node, transfer_protocol.DataNodeStatus())),
            }
        )
    return json({"Nodes": found})


async def fsck(call: WebHdfsCall) -> HttpResponse:
    """FSCK: report the under-replicated blocks of a subtree, and the missing ones, of which no live node has an intact replica.

    This reads only the metadata on the log, which the block scanner and readers keep accurate by reporting corrupt replicas.
    With `affected`, it also lists the first files that have each kind of unhealthy block.
    """
    top = await call.require_inode()
    blocks = call.machine.blocks
    live: dict[int, int] = {}  # the number of live replicas, by block id
    under_replicated: set[int] = set()  # the blocks that have too few replicas for a file in this subtree
    counts = {"damagedReplicas": 0, "missingFiles": 0}
    missing: list[dict[str, object]] = []
    affected: dict[str, list[str]] = {"missing": [], "corrupt": [], "underReplicated": []} if call.flag("affected") else {}
    async for path, node in paced(traversal.descendants(call.machine.tree, call.path, top)):
        if isinstance(node, Directory):
            checks.check_access(call.by, node, path, checks.READ | checks.EXECUTE)
            continue
        own = dict.fromkeys([number for number, _, _ in extents.unpack(node.extents) if number in blocks.all])
        for block in [blocks.all[number] for number in own if number not in live]:
            live[block.id] = len(placement.live_holders(block, blocks.stores))
            counts["damagedReplicas"] += len(block.damaged)
        under_replicated.update([number for number in own if 0 < live[number] < node.replication])
        if lost := [{"path": path, "block": number} for number in own if not live[number]]:
            counts["missingFiles"] += 1
            missing += lost[: FSCK_LISTED_MAX - len(missing)]
        if affected:
            is_corrupt = any(blocks.all[number].damaged for number in own)
            is_under_replicated = any(0 < live[number] < node.replication for number in own)
            for kind, applies in (("missing", bool(lost)), ("corrupt", is_corrupt), ("underReplicated", is_under_replicated)):
                if applies and len(affected[kind]) < FSCK_LISTED_MAX:
                    affected[kind].append(path)
    sums = usage(top)
    sizes = {"files": sums.files, "folders": sums.folders, "bytes": sums.length, "blocks": len(live)}
    report = {"healthy": not missing, **sizes, "underReplicated": len(under_replicated), **counts, "missing": missing}
    return json({"Fsck": {**report, "affected": affected} if affected else report})


async def set_node(call: WebHdfsCall) -> HttpResponse:
    """SETNODE: put a data node into service or maintenance, or decommission it."""
    checks.check_superuser(call.by, "setNode")
    if (mode := AdminState.__members__.get(call.required("mode").upper())) is None:
        raise outside_domain("mode", call.text("mode"), "|".join(AdminState.__members__).lower())
    call.required("node")
    await call.files.sender.submit(SetMode(call.number("node", 0, 1, SHORT_MAX), mode))
    return EMPTY


async def scrub(call: WebHdfsCall) -> HttpResponse:
    """SCRUB: make every live data node verify the checksums of all its replicas, like HDFS's block scanner."""
    checks.check_superuser(call.by, "scrub")
    await call.files.read_barrier()
    for node in [store.node for store in call.machine.blocks.stores if store.is_live]:
        await call.files.peers.request(node, transfer_protocol.BlockRequest(transfer_protocol.FrameType.SCRUB))
    return EMPTY


def _threshold(call: WebHdfsCall) -> float:
    try:
        percent = float(call.text("threshold") or 10)
    except ValueError:
        percent = math.nan
    if not 0 <= percent <= 100:
        raise invalid_parameter("threshold", f'"{call.text("threshold")}" is not a percentage from 0 to 100.')
    return percent / 100


async def balance(call: WebHdfsCall) -> HttpResponse:
    """BALANCE: start a batch of replica moves that even out disk usage, unless earlier moves are still in progress."""
    checks.check_superuser(call.by, "balance")
    threshold = _threshold(call)
    stores = call.machine.blocks.stores
    counts = await _count_blocks(call)
    statuses = await call.files.peers.statuses()
    capacity = {node: status.capacity for node, status in statuses.items() if stores[node].is_in_service and status.capacity}
    plan = placement.BalancerPlan(stores, {node: counts.used[node] for node in capacity}, capacity, threshold)
    moving = counts.moving
    async for block in paced(() if moving else call.machine.blocks.all.walk()):
        is_settled = (
            len(moving) < MOVES_MAX
            and block.length
            and len(placement.in_service_holders(block, stores)) == block.target_replication
        )
        move = plan.plan_move(block) if is_settled else None
        if move:
            await call.files.sender.submit(MoveReplica(block.id, *move))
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
