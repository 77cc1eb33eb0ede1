"""The WebHDFS operations that read metadata.

Each read of the namespace first waits until this node has every acknowledged write, because a WebHDFS request does not state what
its client has already seen.
"""

from __future__ import annotations

import copy
from collections.abc import AsyncIterator

import msgspec

from loggos.files.context import paced
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpResponse
from loggos.files.limits import LISTING_ENTRIES, OPEN_FILES_SLICE, PIN_IDLE_S_MAX
from loggos.files.maintenance import trash
from loggos.files.namespace import acls, checks, paths
from loggos.files.namespace.inodes import Directory, File, Inode, name_prefix, usage
from loggos.files.namespace.snapshots import SnapshotManager
from loggos.files.namespace.tree import InodeTree
from loggos.files.webhdfs import json_objects
from loggos.files.webhdfs.call import EMPTY, JSON, LONG_MAX, Operations, WebHdfsCall, json, outside_domain
from loggos.files.webhdfs.open_files import requested_paths


def _status(call: WebHdfsCall, node: Inode, name: str = "") -> json_objects.JsonObject:
    return json_objects.status(
        node, name, node.id in call.machine.snapshots.snapshottable and paths.SNAPSHOTS not in paths.split(call.path)
    )


def _may_read(call: WebHdfsCall, file: File) -> bool:
    try:
        checks.check_access(call.by, file, call.path, checks.READ)
    except FilesError:
        return False
    return True


async def file_status(call: WebHdfsCall) -> HttpResponse:
    """GETFILESTATUS: return the status of a file or directory."""
    node = await call.require_inode()
    fields = _status(call, node)
    if isinstance(node, File) and call.flag("truncations"):  # lets a reader tell an append from a truncate and append
        fields["truncations"] = node.truncations
        seconds = call.number("pin", 0, maximum=PIN_IDLE_S_MAX)
        if seconds and _may_read(call, node):
            call.files.pins.pin(call.by.user, call.path, node, seconds)
    return json({"FileStatus": fields})


def _page(call: WebHdfsCall, after: str, count: int = LISTING_ENTRIES) -> tuple[Inode, list[json_objects.JsonObject]]:
    """Return the inode at the request's path, and the FileStatus objects of one page of its listing after the name `after`."""
    node = call.lookup()
    if node is None:
        raise FilesError(ErrorKind.NOT_FOUND, f"File {call.path} does not exist.")
    if isinstance(node, File):
        return node, [_status(call, node)]
    checks.check_access(call.by, node, call.path, checks.READ | checks.EXECUTE)
    is_filtered = call.session is not None and _is_filtered(call)
    entries = _visible_page(call, node, after, count) if is_filtered else _listing_source(call).page(node, after, count)
    return node, [_status(call, each, name) for name, each in entries]


def _is_filtered(call: WebHdfsCall) -> bool:
    return call.grants is not None and _listing_source(call) is call.machine.tree


def _visible_page(call: WebHdfsCall, directory: Directory, after: str, count: int) -> list[tuple[str, Inode]]:
    """Return a page of (name, inode) pairs of `directory` after the name `after`, without those that the user's grants hide."""
    assert call.grants is not None
    names, is_allowlist = call.grants.listing_filter(call.path)
    if is_allowlist:
        find = call.machine.snapshots.find
        later = [name for name in sorted(names, key=name_prefix) if name_prefix(name) > name_prefix(after)]
        found = [(name, find(call.by, paths.child(call.path, name))) for name in later]
        return [(name, node) for name, node in found if node is not None][:count]
    page = call.machine.tree.page(directory, after, count + len(names))
    return [(name, node) for name, node in page if name not in names][:count]


def _listing_source(call: WebHdfsCall) -> SnapshotManager | InodeTree:
    return call.machine.snapshots if call.path.endswith(f"/{paths.SNAPSHOTS}") else call.machine.tree


def _lines(page: list[json_objects.JsonObject]) -> bytes:
    return b",\n".join(map(msgspec.json.encode, page))


async def list_status(call: WebHdfsCall) -> HttpResponse:
    """LISTSTATUS: list a directory. A long listing is streamed page by page as the client reads it."""
    begin = b'{"FileStatuses":{"FileStatus":[\n'
    end = b"\n]}}\n"

    async def rest(page: list[json_objects.JsonObject]) -> AsyncIterator[list[bytes]]:
        while True:
            node, page = _page(call, page[-1]["pathSuffix"])
            if node.id != listed.id:
                raise FilesError(ErrorKind.RETRY, f"{call.path} was replaced while it was being listed")
            yield [b",\n", _lines(page)] if page else [end]
            if not page:
                return

    await call.files.read_barrier()
    listed, first = _page(call, "")
    if len(first) < LISTING_ENTRIES:
        return HttpResponse(200, [begin + _lines(first) + end], JSON)
    return HttpResponse(200, [begin, _lines(first)], JSON, rest=rest(first))


async def list_batch(call: WebHdfsCall) -> HttpResponse:
    """LISTSTATUS_BATCH: return one page of a listing, and the number of remaining entries."""
    await call.files.read_barrier()
    count = call.number("limit", LISTING_ENTRIES, 1, LISTING_ENTRIES)  # an extension
    node, page = _page(call, call.text("startafter"), count)
    is_last = not page or (len(page) < count and _is_filtered(call))  # Hidden entries may remain.
    left = _listing_source(call).count_after(node, page[-1]["pathSuffix"]) if isinstance(node, Directory) and not is_last else 0
    return json({"DirectoryListing": {"partialListing": {"FileStatuses": {"FileStatus": page}}, "remainingEntries": left}})


async def list_directories(call: WebHdfsCall) -> HttpResponse:
    """LISTDIRECTORIES, which Loggos adds: list the first directories in `paths`, until the response has a page of entries.

    A path that is no directory, cannot be listed or needs several pages gets null, and its client sends an ordinary listing.
    """
    wanted = requested_paths(call)
    await call.files.read_barrier()
    listings: list[list[json_objects.JsonObject] | None] = []
    entries = 0
    single = copy.copy(call)
    async for path in paced(wanted, OPEN_FILES_SLICE):
        single.path = path
        try:
            node, page = _page(single, "")
        except FilesError:
            listings.append(None)
            continue
        listings.append(page if isinstance(node, Directory) and len(page) < LISTING_ENTRIES else None)
        entries += len(page)
        if entries >= LISTING_ENTRIES:
            break
    return json({"Listings": listings})


async def _quota_fields(call: WebHdfsCall) -> tuple[Inode, json_objects.JsonObject]:
    node = await call.require_inode()
    quotas = [-1, -1]
    if isinstance(node, Directory):
        checks.check_access(call.by, node, call.path, checks.READ | checks.EXECUTE)
        quotas = [-1 if quota is None else quota for quota in (node.name_quota, node.space_quota)]
    return node, {"quota": quotas[0], "spaceConsumed": usage(node).space, "spaceQuota": quotas[1], "typeQuota": {}}


async def content_summary(call: WebHdfsCall) -> HttpResponse:
    """GETCONTENTSUMMARY: return the usage totals and quotas of a subtree."""
    node, fields = await _quota_fields(call)
    sums = usage(node)
    policy = "Replicated" if isinstance(node, File) else ""
    fields |= {"directoryCount": sums.folders, "ecPolicy": policy, "fileCount": sums.files, "length": sums.length}
    # The totals exclude snapshots.
    fields |= {f"snapshot{what}": 0 for what in ("DirectoryCount", "FileCount", "Length", "SpaceConsumed")}
    return json({"ContentSummary": dict(sorted(fields.items()))})


async def quota_usage(call: WebHdfsCall) -> HttpResponse:
    """GETQUOTAUSAGE: return the quotas of a subtree and their usage."""
    node, fields = await _quota_fields(call)
    return json({"QuotaUsage": {"fileAndDirectoryCount": usage(node).names, **fields}})


async def block_locations(call: WebHdfsCall) -> HttpResponse:
    """GETFILEBLOCKLOCATIONS and GET_BLOCK_LOCATIONS: return the nodes that hold a byte range of a file."""
    start = call.number("offset", 0)
    files = call.files
    end = start + call.number("length", LONG_MAX)
    file = checks.require_file(await call.require_inode(), call.path)
    checks.check_access(call.by, file, call.path, checks.READ)
    blocks = json_objects.blocks_of(files, file, start, end)
    if call.op == "GETFILEBLOCKLOCATIONS":
        return json({"BlockLocations": {"BlockLocation": [json_objects.location(files, *each) for each in blocks]}})
    last = [
        json_objects.located_block(files, *each) for each in json_objects.blocks_of(files, file, file.length - 1, file.length)
    ]
    fields = {
        "fileLength": file.length,
        "isLastBlockComplete": True,
        "isUnderConstruction": call.machine.leases.lease_on(file) is not None,
        "lastLocatedBlock": last[0] if last else None,
        "locatedBlocks": [json_objects.located_block(files, *each) for each in blocks],
    }
    return json({"LocatedBlocks": fields})


async def check_access(call: WebHdfsCall) -> HttpResponse:
    """CHECKACCESS: fail unless the caller has the given permissions."""
    if (action := call.required("fsaction")) not in acls.PERMISSION_STRINGS:
        raise outside_domain("fsaction", action, "[r-][w-][x-]")
    checks.check_access(call.by, await call.require_inode(), call.path, acls.PERMISSION_STRINGS.index(action))
    return EMPTY


async def home(call: WebHdfsCall) -> HttpResponse:
    """GETHOMEDIRECTORY: return the caller's home directory."""
    return json({"Path": trash.home(call.by.user)})


async def trash_root(call: WebHdfsCall) -> HttpResponse:
    """GETTRASHROOT: return the caller's trash directory."""
    return json({"Path": trash.root(call.by.user)})


async def trash_roots(call: WebHdfsCall) -> HttpResponse:
    """GETTRASHROOTS: return the caller's trash directory if it exists, or those of all users for the superuser."""
    await call.files.read_barrier()
    tree = call.machine.tree
    of_all = call.flag("allusers") and call.by.is_super
    found = [
        {"path": path, "length": 0, "isdir": True, "block_replication": 0, "blocksize": 0}
        | {"modification_time": directory.modified_ms, "access_time": directory.accessed_ms}
        | {"permission": f"{directory.mode:o}", "owner": directory.owner, "group": directory.group}
        async for path, directory in paced(trash.roots(tree, trash.users(tree) if of_all else [call.by.user]))
    ]
    return json({"Paths": found or None})


async def server_defaults(call: WebHdfsCall) -> HttpResponse:
    """GETSERVERDEFAULTS: return the configured defaults."""
    section = call.files.context.section
    fields = {
        "replication": section.replication,
        "encryptDataTransfer": False,
        "defaultStoragePolicyId": 7,
        "writePacketSize": 65_536,
        "fileBufferSize": 4_096,
        "checksumType": 2,  # CRC-32C
        "trashInterval": section.trash_minutes,
        "keyProviderUri": "",
        "blockSize": section.block_bytes,
        "bytesPerChecksum": 512,  # as GETFILECHECKSUM uses it
    }
    return json({"FsServerDefaults": fields})


OPERATIONS: Operations = {
    ("GET", "GETFILESTATUS"): file_status,
    ("GET", "GETFILELINKSTATUS"): file_status,
    ("GET", "LISTSTATUS"): list_status,
    ("GET", "LISTSTATUS_BATCH"): list_batch,
    ("GET", "LISTDIRECTORIES"): list_directories,
    ("GET", "GETCONTENTSUMMARY"): content_summary,
    ("GET", "GETQUOTAUSAGE"): quota_usage,
    ("GET", "GETFILEBLOCKLOCATIONS"): block_locations,
    ("GET", "GET_BLOCK_LOCATIONS"): block_locations,
    ("GET", "CHECKACCESS"): check_access,
    ("GET", "GETHOMEDIRECTORY"): home,
    ("GET", "GETTRASHROOT"): trash_root,
    ("GET", "GETTRASHROOTS"): trash_roots,
    ("GET", "GETSERVERDEFAULTS"): server_defaults,
}
