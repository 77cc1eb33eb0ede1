"""Snapshots of folders, read as FOLDER/.snapshot/NAME. Each is a clone of the folder's row (tree.py)."""

from __future__ import annotations

from bisect import bisect_right

from msgspec.structs import replace

from loggos.base.table import Record, Table
from loggos.files.commands import AllowSnapshots, Asked, Caller, DropSnapshot, Moment, RenameSnapshot, Rules, TakeSnapshot
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import SNAPSHOT_FOLDERS_MAX, SNAPSHOTS_MAX
from loggos.files.namespace import checks, paths
from loggos.files.namespace.records import Folder, Node
from loggos.files.namespace.tree import Tree


class Allowed(Record, frozen=True):
    """A folder that may have snapshots, by its id."""

    folder: int
    path: str


class Snapshot(Record, frozen=True):
    folder: int
    name: str
    key: int
    taken_ms: int


class Snapshots:
    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self.allowed: Table[int, Allowed] = Table(Allowed, lambda allowed: allowed.folder)
        self.all: Table[tuple[int, str], Snapshot] = Table(Snapshot, lambda snapshot: (snapshot.folder, snapshot.name))
        self.by_folder = self.all.group(lambda snapshot: snapshot.folder)
        self.rules: Rules = {
            AllowSnapshots: self.allow, TakeSnapshot: self.take, RenameSnapshot: self.rename, DropSnapshot: self.drop
        }  # fmt: skip

    # --- reading ---------------------------------------------------------------------------------------------------------------

    def find(self, by: Caller, path: str) -> Node | None:
        """What a reader finds at any path, in a snapshot or not. FOLDER/.snapshot is the folder without its content."""
        names = paths.split(path)
        at = names.index(paths.SNAPSHOTS) if paths.SNAPSHOTS in names else len(names)
        trail = self._tree.walk(names[:at])
        if at < len(names):
            folder, above = trail.node, trail.folders
            checks.traversal(by, trail)
            if not isinstance(folder, Folder) or folder.id not in self.allowed:
                return None
            if at + 1 == len(names):
                count = self.by_folder.count(folder.id)
                return Folder(0, folder.id, folder.owner, folder.group, folder.mode, 0, acl=folder.acl, children=count)
            if (snapshot := self.all.get((folder.id, names[at + 1]))) is None:
                return None
            trail = self._tree.walk(names[at + 2 :], snapshot.key)
            trail.names, trail.folders = names, [*above, folder, folder, *trail.folders]
        if not by.is_super:
            checks.traversal(by, trail)
            checks.below_file(trail, Kind.DENIED)
        return trail.node

    def page(self, folder: Folder, after: str, count: int) -> list[tuple[str, Folder]]:
        """So many by name, from the one behind this. As in HDFS, each counts as modified when it was taken, and shows how many
        children its folder has at present."""
        taken = [self.all[key] for key in self._behind(folder, after)[:count]]
        rows, children = self._tree.folders, self._present(folder).children
        return [(each.name, replace(rows[each.key], modified_ms=each.taken_ms, children=children)) for each in taken]

    def _present(self, folder: Folder) -> Folder:
        """FOLDER/.snapshot is no row."""
        return checks.folder(self._tree.walk(paths.split(self.allowed[folder.id].path)))

    def count_behind(self, folder: Folder, name: str) -> int:
        return len(self._behind(folder, name))

    def _behind(self, folder: Folder, name: str) -> list[tuple[int, str]]:
        keys = self.by_folder.of(folder.id)
        return keys[bisect_right(keys, (folder.id, name)) :]

    def refuse_plain(self, folder: Node, path: str) -> None:
        if folder.id not in self.allowed:
            raise Refusal(Kind.SNAPSHOT, f"Directory is not a snapshottable directory: {path}")

    # --- when folders move or go -----------------------------------------------------------------------------------------------

    def _within(self, path: str) -> list[Allowed]:
        return [allowed for allowed in self.allowed if paths.is_within(allowed.path, path)]

    def refuse_loss(self, path: str) -> None:
        for allowed in self._within(path):
            if self.by_folder.count(allowed.folder):
                why = f"{allowed.path} is snapshottable and already has snapshots"
                raise Refusal(Kind.SNAPSHOT, f"The directory {path} cannot be deleted since {why}")

    def moved(self, old: str, new: str | None) -> None:
        for allowed in self._within(old):
            if new is None:
                self.allowed.drop(allowed.folder)
            else:
                self.allowed.put(replace(allowed, path=new + allowed.path[len(old) :]))

    # --- rules -----------------------------------------------------------------------------------------------------------------

    def allow(self, change: AllowSnapshots, moment: Moment) -> int:
        checks.superuser(change.by, "allowSnapshot" if change.is_allowed else "disallowSnapshot")
        folder = checks.folder(checks.reach(self._tree, change.by, change.path))
        if change.is_allowed == (folder.id in self.allowed):
            return 0
        if self.by_folder.count(folder.id):
            advice = "Please redo the operation after removing all the snapshots."
            raise Refusal(Kind.SNAPSHOT, f"The directory {change.path} has snapshot(s). {advice}")
        if not change.is_allowed:
            self.allowed.drop(folder.id)
        elif len(self.allowed) < SNAPSHOT_FOLDERS_MAX:
            self.allowed.put(Allowed(folder.id, change.path))
        else:
            raise Refusal(Kind.SNAPSHOT, f"{SNAPSHOT_FOLDERS_MAX} directories allow snapshots, and no more may: disallow one")
        return 0

    def take(self, change: TakeSnapshot, moment: Moment) -> int:
        folder = self._own(change)
        if (folder.id, change.name) in self.all:
            why = f'there is already a snapshot with the same name "{change.name}".'
            raise Refusal(Kind.SNAPSHOT, f"Failed to add snapshot: {why}")
        if self.by_folder.count(folder.id) >= SNAPSHOTS_MAX:
            raise Refusal(Kind.SNAPSHOT, f"Failed to add snapshot: {change.path} has {SNAPSHOTS_MAX}, the limit: delete one")
        self.all.put(Snapshot(folder.id, change.name, self._tree.clone(folder).key, moment.now_ms))
        return 0

    def rename(self, change: RenameSnapshot, moment: Moment) -> int:
        folder = self._own(change)
        if (folder.id, change.old) not in self.all:
            raise Refusal(Kind.SNAPSHOT, f"The snapshot {change.old} does not exist for directory {change.path}")
        if change.name != change.old and (folder.id, change.name) in self.all:
            raise Refusal(Kind.SNAPSHOT, f"The snapshot {change.name} already exists for directory {change.path}")
        self.all.put(replace(self.all.drop((folder.id, change.old)), name=change.name))
        return 0

    def drop(self, change: DropSnapshot, moment: Moment) -> int:
        key = self._own(change).id, change.name
        if key not in self.all:
            what = f"Cannot delete snapshot {change.name} from path {change.path}"
            raise Refusal(Kind.SNAPSHOT, f"{what}: the snapshot does not exist.")
        self._tree.release(self._tree.folders[self.all.drop(key).key])
        return 0

    def _own(self, change: Asked) -> Folder:
        folder = checks.folder(checks.reach(self._tree, change.by, change.path))
        checks.owner(change.by, folder, change.path)
        self.refuse_plain(folder, change.path)
        return folder
