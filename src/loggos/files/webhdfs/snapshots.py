"""Operations on snapshots."""

from __future__ import annotations

from datetime import UTC, datetime

from loggos.files.commands import AllowSnapshots, DropSnapshot, RenameSnapshot, TakeSnapshot
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import LISTING_ENTRIES, NAME_BYTES_MAX, SNAPSHOTS_MAX
from loggos.files.namespace import checks, paths, walks
from loggos.files.namespace.diff import Diff
from loggos.files.namespace.records import Folder
from loggos.files.site import paced
from loggos.files.webhdfs import shapes
from loggos.files.webhdfs.call import EMPTY, Call, Operations, json
from loggos.files.webhdfs.http import Reply


def _path(call: Call, name: str) -> str:
    """Refusal: no snapshot can be called so."""
    if "/" in name or name == paths.SNAPSHOTS or len(name.encode()) > NAME_BYTES_MAX:
        why = f'contain "/", be "{paths.SNAPSHOTS}", or have more than {NAME_BYTES_MAX} bytes'
        raise Refusal(Kind.ILLEGAL, f"Snapshot name cannot {why}: {name}")
    return paths.checked(paths.child(call.path, f"{paths.SNAPSHOTS}/{name}"))


async def allow(call: Call) -> Reply:
    await call.files.sender.do(AllowSnapshots(call.by, call.path, call.op == "ALLOWSNAPSHOT"))
    return EMPTY


async def take(call: Call) -> Reply:
    seconds, ms = divmod(call.files.world.clock.wall_ms(), 1000)
    name = call.text("snapshotname") or f"s{datetime.fromtimestamp(seconds, UTC):%Y%m%d-%H%M%S}.{ms:03}"
    path = _path(call, name)
    await call.files.sender.do(TakeSnapshot(call.by, call.path, name))
    return json({"Path": path})


async def rename(call: Call) -> Reply:
    _path(call, name := call.required("snapshotname"))
    await call.files.sender.do(RenameSnapshot(call.by, call.path, call.required("oldsnapshotname"), name))
    return EMPTY


async def drop(call: Call) -> Reply:
    await call.files.sender.do(DropSnapshot(call.by, call.path, call.required("snapshotname")))
    return EMPTY


async def _folder(call: Call) -> Folder:
    folder = await call.node()
    checks.access(call.by, folder, call.path, checks.READ)
    call.machine.snapshots.refuse_plain(folder, call.path)
    assert isinstance(folder, Folder)
    return folder


async def listed(call: Call) -> Reply:
    """Page by page, each behind a barrier of its own."""
    found, after = list[shapes.Shape](), ""
    while page := call.machine.snapshots.page(await _folder(call), after, LISTING_ENTRIES):
        found += [
            {"deletionStatus": "ACTIVE", "dirStatus": shapes.status(each, name), "fullPath": _path(call, name)}
            | {"snapshotID": each.key % (1 << 31)}  # an int for Java
            for name, each in page
        ]
        after = page[-1][0]
    return json({"SnapshotList": found})


async def folders(call: Call) -> Reply:
    """Those of the caller."""
    await call.files.current()
    snapshots, found = call.machine.snapshots, []
    for path in sorted(allowed.path for allowed in snapshots.allowed):
        folder = checks.folder(call.machine.tree.walk(paths.split(path)))
        if call.by.is_super or folder.owner == call.by.user:
            shape = {"dirStatus": shapes.status(folder, path.rpartition("/")[2]), "parentFullPath": paths.parent(path)}
            found.append({**shape, "snapshotNumber": snapshots.by_folder.count(folder.id), "snapshotQuota": SNAPSHOTS_MAX})
    return json({"SnapshottableDirectoryList": found})


def _state(call: Call, name: str) -> Folder:
    """Without a name, the present one."""
    state = call.machine.snapshots.find(call.by, _path(call, name) if name not in ("", ".") else call.path)
    if not isinstance(state, Folder):
        raise Refusal(Kind.SNAPSHOT, f"Cannot find the snapshot of directory {call.path} with name {name}")
    return state


async def differences(call: Call) -> Reply:
    """It names what lies anywhere below, so the caller must be allowed to read every folder."""
    await _folder(call)
    tree, names = call.machine.tree, (call.text("oldsnapshotname"), call.text("snapshotname"))
    states = [_state(call, name) for name in names]
    for state in () if call.by.is_super else states:
        async for path, node in paced(walks.below(tree, call.path, state, for_folders=True)):
            if isinstance(node, Folder):
                checks.access(call.by, node, path, checks.READ)
    diff = Diff(tree, *states)
    async for _ in paced(diff.compare()):
        pass
    if any(_state(call, name).key != state.key for name, state in zip(names, states, strict=True)):
        raise Refusal(Kind.RETRY, f"A snapshot of {call.path} was replaced while it was being compared: ask again")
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
    ("GET", "GETSNAPSHOTLIST"): listed,
    ("GET", "GETSNAPSHOTTABLEDIRECTORYLIST"): folders,
    ("GET", "GETSNAPSHOTDIFF"): differences,
}
