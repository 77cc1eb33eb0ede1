"""The JSON objects of WebHDFS for files, directories and blocks, with their keys in Hadoop's order."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from loggos.files.blocks import extents, placement
from loggos.files.blocks.table_rows import Block
from loggos.files.context import BLOCKS, WEBHDFS, address_of
from loggos.files.ids import ROOT
from loggos.files.namespace import object_metadata
from loggos.files.namespace.inodes import Directory, File, Inode
from loggos.files.service import FileService
from loggos.node.config import parse_address

JsonObject = dict[str, Any]


def status(node: Inode, name: str = "", has_snapshots: bool = False) -> JsonObject:
    """Return the FileStatus object of an inode."""
    file = node if isinstance(node, File) else None
    fields = {
        "accessTime": node.accessed_ms,
        "aclBit": True,
        "blockSize": file.block_size if file else 0,
        "childrenNum": node.children if isinstance(node, Directory) else 0,
        "fileId": node.id,
        "group": node.group,
        "length": file.length if file else 0,
        "modificationTime": node.modified_ms,
        "owner": node.owner,
        "pathSuffix": name,
        "permission": f"{node.mode:o}",
        "replication": file.replication if file else 0,
        "snapshotEnabled": True,
        "storagePolicy": 0,
        "type": "FILE" if file else "DIRECTORY",
    }
    if not node.acl:
        del fields["aclBit"]
    if not has_snapshots and node.id != ROOT:
        del fields["snapshotEnabled"]
    if node.xattrs and object_metadata.xattr(node, object_metadata.METADATA):
        fields["s3Object"] = True  # an extension
    return fields


def blocks_of(files: FileService, file: File, start: int, end: int) -> Iterator[tuple[Block, int, int]]:
    """Yield each block that overlaps a byte range of the file, with the file offset and length of the data in that block."""
    offset = 0
    for number, _, size in extents.unpack(file.extents):
        if offset + size > start and offset < max(end, start + 1):
            yield files.machine.blocks.all[number], offset, size
        offset += size


def _datanodes(files: FileService, block: Block) -> list[JsonObject]:
    stores = files.machine.blocks.stores
    found = []
    for node in placement.nearest_first(placement.live_holders(block, stores), stores, files.context.config.place.path):
        name = address_of(files.context, node, BLOCKS)
        host, port = parse_address(name)
        _, web_port = parse_address(address_of(files.context, node, WEBHDFS))
        where = {"hostName": host, "ipAddr": host, "name": name, "networkLocation": f"/{stores[node].rack or 'default-rack'}"}
        ports = {"infoPort": web_port, "infoSecurePort": 0, "ipcPort": port, "xferPort": port}
        found.append({"adminState": "NORMAL", "storageID": f"node-{node}", **where, **ports})
    return found


def location(files: FileService, block: Block, offset: int, size: int) -> JsonObject:
    """Return WebHDFS's BlockLocation object for the `size` bytes at `offset` of a file, which are stored in `block`."""
    nodes = _datanodes(files, block)
    return {
        "topologyPaths": [f"{node['networkLocation']}/{node['name']}" for node in nodes],
        "corrupt": not block.holders,
        "cachedHosts": [],
        "names": [node["name"] for node in nodes],
        "offset": offset,
        "hosts": [node["hostName"] for node in nodes],
        "length": size,
        "storageTypes": ["DISK"] * len(nodes),
    }


def located_block(files: FileService, block: Block, offset: int, size: int) -> JsonObject:
    """Return Hadoop's LocatedBlock object for the `size` bytes at `offset` of a file, which are stored in `block`.

    Hadoop's Java clients before 3.4 request this private form.
    """
    nodes = _datanodes(files, block)
    return {
        "block": {"blockId": block.id, "blockPoolId": files.context.config.cluster, "generationStamp": 1, "numBytes": size},
        "blockToken": {"urlString": "AAAAAA"},  # an empty token
        "cachedLocations": [],
        "isCorrupt": not block.holders,
        "locations": nodes,
        "startOffset": offset,
        "storageTypes": ["DISK"] * len(nodes),
    }
