"""Extensions that report the health of blocks. They scan neither blocks nor files, so a dashboard may poll them."""

from __future__ import annotations

from itertools import islice

import msgspec

from loggos.files.blocks import extents, placement
from loggos.files.context import paced
from loggos.files.http import HttpResponse
from loggos.files.limits import BLOCKS_LISTED_MAX
from loggos.files.namespace import checks
from loggos.files.webhdfs.call import Operations, WebHdfsCall, json


async def storage(call: WebHdfsCall) -> HttpResponse:
    """GETSTORAGE: return the counts of unhealthy blocks, and the data nodes. One that does not respond has no `status`."""
    files = call.files
    await files.read_barrier()
    statuses = await files.peers.statuses()
    nodes = [
        {
            "node": store.node,
            "rack": store.rack,
            "live": store.is_live,
            "full": store.is_full,
            "mode": store.mode.name.lower(),
            "status": msgspec.to_builtins(statuses.get(store.node)),
        }
        for store in sorted(call.machine.blocks.stores, key=lambda each: each.node)
        if not store.is_removed
    ]
    missing = [*files.under_replicated.values()].count(0)
    counts = {
        "blocks": len(call.machine.blocks.all),
        "underReplicated": len(files.under_replicated) - missing,
        "missing": missing,
        "corrupt": len(files.statistics.corrupt),
    }
    return json({"Storage": {**counts, "nodes": nodes}})


async def replicas(call: WebHdfsCall) -> HttpResponse:
    """GETREPLICAS: return a page of a file's blocks from position `first`, each with its live, down and corrupt replicas."""
    file = checks.require_file(await call.require_inode(), call.path)
    total = extents.count(file.extents)
    blocks = call.machine.blocks
    remaining = extents.unpack(file.extents)
    offset = sum([size async for _, _, size in paced(islice(remaining, call.number("first", 0)))])
    found = []
    for number, _, size in islice(remaining, BLOCKS_LISTED_MAX):
        if (block := blocks.all.get(number)) is not None:  # the file may have been deleted meanwhile
            live = placement.live_holders(block, blocks.stores)
            down = [node for node in block.holders if node not in live]
            found.append({"id": number, "offset": offset, "length": size, "live": live, "down": down, "corrupt": block.damaged})
        offset += size
    return json({"Replicas": {"total": total, "blocks": found}})


OPERATIONS: Operations = {("GET", "GETSTORAGE"): storage, ("GET", "GETREPLICAS"): replicas}
