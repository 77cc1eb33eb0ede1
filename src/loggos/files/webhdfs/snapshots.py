"""The WebHDFS operations on snapshots."""

from __future__ import annotations

from datetime import UTC, datetime

from loggos.files.commands import AllowSnapshots, DropSnapshot, RenameSnapshot, TakeSnapshot
from loggos.files.context import paced
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpResponse
from loggos.files.limits import LISTING_ENTRIES, NAME_BYTES_MAX, SNAPSHOTS_MAX
from loggos.files.namespace import checks, paths, traversal
from loggos.files.namespace.inodes import Directory
from loggos.files.namespace.snapshot_diff import SnapshotDiff
from loggos.files.webhdfs import json_objects
from loggos.files.webhdfs.call import EMPTY, Operations, WebHdfsCall, json


def _path(call: WebHdfsCall, name: str) -> str:
    """Return the path of a snapshot. Raises FilesError if the name is invalid."""
    if "/" in name or name == paths.SNAPSHOTS or len(name.encode()) > NAME_BYTES_MAX:
        reason = f'contain "/", be "{paths.SNAPSHOTS}", or have more than {NAME_BYTES_MAX} bytes'
        raise FilesError(ErrorKind.HADOOP_ARGUMENT, f"Snapshot name cannot {reason}: {name}")
    return paths.validate(paths.child(call.path, f"{paths.SNAPSHOTS}/{name}"))


async def allow(call: WebHdfsCall) -> HttpResponse:
    """ALLOWSNAPSHOT and DISALLOWSNAPSHOT: set whether a directory is snapshottable."""
    await call.files.sender.submit(AllowSnapshots(call.by, call.path, call.op == "ALLOWSNAPSHOT"))
    return EMPTY


async def take(call: WebHdfsCall) -> HttpResponse:
    """CREATESNAPSHOT: take a snapshot and return its path. The default name is made from the time in UTC."""
    seconds, ms = divmod(call.files.env.clock.wall_ms(), 1000)
    name = call.text("snapshotname") or f"s{datetime.fromtimestamp(seconds, UTC):%Y%m%d-%H%M%S}.{ms:03}"
    path = _path(call, name)
    await call.files.sender.submit(TakeSnapshot(call.by, call.path, name))
    return json({"Path": path})


async def rename(call: WebHdfsCall) -> HttpResponse:
    """RENAMESNAPSHOT: rename a snapshot."""
    name = call.required("snapshotname")
    _path(call, name)
    await call.files.sender.submit(RenameSnapshot(call.by, call.path, call.required("oldsnapshotname"), name))
    return EMPTY


async def drop(call: WebHdfsCall) -> HttpResponse:
    """DELETESNAPSHOT: delete a snapshot."""
    await call.files.sender.submit(DropSnapshot(call.by, call.path, call.required("snapshotname")))
    return EMPTY


async def _snapshottable_directory(call: WebHdfsCall) -> Directory:
    directory = await call.require_inode()
    checks.check_access(call.by, directory, call.path, checks.READ)
    call.machine.snapshots.check_snapshottable(directory, call.path)
    assert isinstance(directory, Directory)
    return directory


async def list_snapshots(call: WebHdfsCall) -> HttpResponse:
    """GETSNAPSHOTLIST: list a directory's snapshots. A long list is read in pages, each with a linearizable read."""
    found = list[json_objects.JsonObject]()
    after = ""
    while page := call.machine.snapshots.page(await _snapshottable_directory(call), after, LISTING_ENTRIES):
        found += [
            {"deletionStatus": "ACTIVE", "dirStatus": json_objects.status(each, name), "fullPath": _path(call, name)}
            | {"snapshotID": each.key % (1 << 31)}  # must fit a Java int
            for name, each in page
        ]
        after = page[-1][0]
    return json({"SnapshotList": found})


async def list_snapshottable(call: WebHdfsCall) -> HttpResponse:
    """GETSNAPSHOTTABLEDIRECTORYLIST: list the caller's snapshottable directories, or all of them for the superuser."""
    await call.files.read_barrier()
    snapshots = call.machine.snapshots
    found = []
    for path in sorted(allowed.path for allowed in snapshots.snapshottable):
        directory = checks.require_directory(call.machine.tree.resolve(paths.split(path)))
        is_visible = call.grants is None or call.grants.may_see(path)
        if is_visible and (call.by.is_super or directory.owner == call.by.user):
            fields = {"dirStatus": json_objects.status(directory, path.rpartition("/")[2]), "parentFullPath": paths.parent(path)}
            found.append({**fields, "snapshotNumber": snapshots.by_directory.count(directory.id), "snapshotQuota": SNAPSHOTS_MAX})
    return json({"SnapshottableDirectoryList": found})


def _state(call: WebHdfsCall, name: str) -> Directory:
    """Return the directory as it is in the named snapshot, or as it is currently if the name is empty or "."."""
    state = call.machine.snapshots.find(call.by, _path(call, name) if name not in ("", ".") else call.path)
    if not isinstance(state, Directory):
        raise FilesError(ErrorKind.SNAPSHOT, f"Cannot find the snapshot of directory {call.path} with name {name}")
    return state


async def snapshot_diff(call: WebHdfsCall) -> HttpResponse:
    """GETSNAPSHOTDIFF: compare two snapshots of a directory, or a snapshot with its current state.

    The report reveals names anywhere in the subtree, so the caller needs read permission on every directory.
    """
    await _snapshottable_directory(call)
    tree = call.machine.tree
    names = (call.text("oldsnapshotname"), call.text("snapshotname"))
    states = [_state(call, name) for name in names]
    for state in () if call.by.is_super else states:
        async for path, node in paced(traversal.descendants(tree, call.path, state, directories_only=True)):
            if isinstance(node, Directory):
                checks.check_access(call.by, node, path, checks.READ)
    diff = SnapshotDiff(tree, *states)
    async for _ in paced(diff.compare()):
        pass
    if any(_state(call, name).key != state.key for name, state in zip(names, states, strict=True)):
        raise FilesError(ErrorKind.RETRY, f"A snapshot of {call.path} was replaced while it was being compared: retry")
    found = [
        {"sourcePath": each.path, **({"targetPath": each.target} if each.target else {}), "type": each.kind}
        async for each in paced(diff.report())
        if each is not None
    ]
    report = {"diffList": found, "fromSnapshot": names[0], "snapshotRoot": call.path, "toSnapshot": names[1]}
    return json({"SnapshotDiffReport": report})


OPERATIONS: Operations = {
    ("PUT", "ALLOWSNAPSHOT"): allow,
    ("PUT", "DISALLOWSNAPSHOT"): allow,
    ("PUT", "CREATESNAPSHOT"): take,
    ("PUT", "RENAMESNAPSHOT"): rename,
    ("DELETE", "DELETESNAPSHOT"): drop,
    ("GET", "GETSNAPSHOTLIST"): list_snapshots,
    ("GET", "GETSNAPSHOTTABLEDIRECTORYLIST"): list_snapshottable,
    ("GET", "GETSNAPSHOTDIFF"): snapshot_diff,
}
