"""Directory snapshots, which clients read as DIRECTORY/.snapshot/NAME. Each is a copy-on-write clone (see tree.py)."""

from __future__ import annotations

from bisect import bisect_right

from msgspec.structs import replace

from loggos.base.table import Record, Table
from loggos.files.commands import (
    AllowSnapshots,
    Caller,
    ChangeHandlers,
    ChangeOrigin,
    DropSnapshot,
    RenameSnapshot,
    TakeSnapshot,
    UserChange,
)
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import SNAPSHOTS_MAX, SNAPSHOTTABLE_DIRECTORIES_MAX
from loggos.files.namespace import checks, paths
from loggos.files.namespace.inodes import Directory, Inode
from loggos.files.namespace.tree import InodeTree


class Snapshottable(Record, frozen=True):
    """A replicated record that snapshots are allowed on the directory at `path`, whose inode id is `folder`."""

    folder: int
    path: str


class DirectorySnapshot(Record, frozen=True):
    """A snapshot of the directory whose inode id is `folder`. `key` identifies the stored copy of the directory's inode."""

    folder: int
    name: str
    key: int
    taken_ms: int


class SnapshotManager:
    """Holds the tables of snapshots and snapshottable directories, and applies the changes to them."""

    def __init__(self, tree: InodeTree) -> None:
        self._tree = tree
        self.snapshottable: Table[int, Snapshottable] = Table(Snapshottable, lambda snapshottable: snapshottable.folder)
        self.all: Table[tuple[int, str], DirectorySnapshot] = Table(
            DirectorySnapshot, lambda snapshot: (snapshot.folder, snapshot.name)
        )
        self.by_directory = self.all.group(lambda snapshot: snapshot.folder)
        self.handlers: ChangeHandlers = {
            AllowSnapshots: self.allow, TakeSnapshot: self.take, RenameSnapshot: self.rename, DropSnapshot: self.drop
        }  # fmt: skip

    # --- reading ---------------------------------------------------------------------------------------------------------------

    def find(self, by: Caller, path: str) -> Inode | None:
        """Return the inode at a path, which may be inside a snapshot, or None if there is none.

        DIRECTORY/.snapshot resolves to the directory without its contents. Raises FilesError if the caller may not traverse the
        path.
        """
        names = paths.split(path)
        at = names.index(paths.SNAPSHOTS) if paths.SNAPSHOTS in names else len(names)
        resolved = self._tree.resolve(names[:at])
        if at < len(names):
            directory = resolved.node
            above = resolved.directories
            checks.check_traverse(by, resolved)
            if not isinstance(directory, Directory) or directory.id not in self.snapshottable:
                return None
            if at + 1 == len(names):
                count = self.by_directory.count(directory.id)
                return Directory(
                    0, directory.id, directory.owner, directory.group, directory.mode, 0, acl=directory.acl, children=count
                )
            if (snapshot := self.all.get((directory.id, names[at + 1]))) is None:
                return None
            resolved = self._tree.resolve(names[at + 2 :], snapshot.key)
            resolved.names = names
            resolved.directories = [*above, directory, directory, *resolved.directories]
        if not by.is_super:
            checks.check_traverse(by, resolved)
            checks.check_parent_is_directory(resolved, ErrorKind.ACCESS_DENIED)
        return resolved.node

    def page(self, directory: Directory, after: str, count: int) -> list[tuple[str, Directory]]:
        """Return up to `count` snapshots in name order, starting after the name `after`.

        As in HDFS, a snapshot's modification time is when it was taken, and its number of children is that of the current
        directory.
        """
        taken = [self.all[key] for key in self._after(directory, after)[:count]]
        rows = self._tree.directories
        children = self._current_directory(directory).children
        return [(each.name, replace(rows[each.key], modified_ms=each.taken_ms, children=children)) for each in taken]

    def _current_directory(self, directory: Directory) -> Directory:
        """Return the live inode of a snapshottable directory, given the synthetic inode for DIRECTORY/.snapshot."""
        return checks.require_directory(self._tree.resolve(paths.split(self.snapshottable[directory.id].path)))

    def count_after(self, directory: Directory, name: str) -> int:
        """Return the number of the directory's snapshots whose names sort after `name`."""
        return len(self._after(directory, name))

    def _after(self, directory: Directory, name: str) -> list[tuple[int, str]]:
        keys = self.by_directory.of(directory.id)
        return keys[bisect_right(keys, (directory.id, name)) :]

    def check_snapshottable(self, directory: Inode, path: str) -> None:
        """Raise FilesError unless the directory is snapshottable."""
        if directory.id not in self.snapshottable:
            raise FilesError(ErrorKind.SNAPSHOT, f"Directory is not a snapshottable directory: {path}")

    # --- renamed and deleted directories ----------------------------------------------------------------------------------------

    def _within(self, path: str) -> list[Snapshottable]:
        return [snapshottable for snapshottable in self.snapshottable if paths.is_within(snapshottable.path, path)]

    def check_no_snapshots(self, path: str) -> None:
        """Raise FilesError if a directory at or below this path has snapshots."""
        for snapshottable in self._within(path):
            if self.by_directory.count(snapshottable.folder):
                reason = f"{snapshottable.path} is snapshottable and already has snapshots"
                raise FilesError(ErrorKind.SNAPSHOT, f"The directory {path} cannot be deleted since {reason}")

    def drop_within(self, path: str) -> None:
        """Delete the snapshots of the directories at or below a path, without any check."""
        for snapshottable in self._within(path):
            for key in self.by_directory.of(snapshottable.folder):
                self._tree.release(self._tree.directories[self.all.drop(key).key])

    def path_changed(self, old: str, new: str | None) -> None:
        """Update the stored paths of the snapshottable directories at or below `old`, after it was renamed to `new`.

        If `new` is None, `old` was deleted, and those directories are forgotten.
        """
        for snapshottable in self._within(old):
            if new is None:
                self.snapshottable.drop(snapshottable.folder)
            else:
                self.snapshottable.put(replace(snapshottable, path=new + snapshottable.path[len(old) :]))

    # --- change handlers --------------------------------------------------------------------------------------------------------

    def allow(self, change: AllowSnapshots, origin: ChangeOrigin) -> int:
        """Allow or disallow snapshots of a directory, which requires the superuser."""
        checks.check_superuser(change.by, "allowSnapshot" if change.is_allowed else "disallowSnapshot")
        directory = checks.require_directory(checks.resolve_for_write(self._tree, change.by, change.path))
        if change.is_allowed == (directory.id in self.snapshottable):
            return 0
        if self.by_directory.count(directory.id):
            advice = "Please redo the operation after removing all the snapshots."
            raise FilesError(ErrorKind.SNAPSHOT, f"The directory {change.path} has snapshot(s). {advice}")
        if not change.is_allowed:
            self.snapshottable.drop(directory.id)
        elif len(self.snapshottable) < SNAPSHOTTABLE_DIRECTORIES_MAX:
            self.snapshottable.put(Snapshottable(directory.id, change.path))
        else:
            raise FilesError(
                ErrorKind.SNAPSHOT, f"{SNAPSHOTTABLE_DIRECTORIES_MAX} directories allow snapshots, and no more may: disallow one"
            )
        return 0

    def take(self, change: TakeSnapshot, origin: ChangeOrigin) -> int:
        """Create a snapshot, which requires ownership of the directory."""
        directory = self._resolve_owned(change)
        if (directory.id, change.name) in self.all:
            reason = f'there is already a snapshot with the same name "{change.name}".'
            raise FilesError(ErrorKind.SNAPSHOT, f"Failed to add snapshot: {reason}")
        if self.by_directory.count(directory.id) >= SNAPSHOTS_MAX:
            raise FilesError(
                ErrorKind.SNAPSHOT, f"Failed to add snapshot: {change.path} has {SNAPSHOTS_MAX}, the limit: delete one"
            )
        self.all.put(DirectorySnapshot(directory.id, change.name, self._tree.clone(directory).key, origin.now_ms))
        return 0

    def rename(self, change: RenameSnapshot, origin: ChangeOrigin) -> int:
        """Rename a snapshot, which requires ownership of the directory."""
        directory = self._resolve_owned(change)
        if (directory.id, change.old) not in self.all:
            raise FilesError(ErrorKind.SNAPSHOT, f"The snapshot {change.old} does not exist for directory {change.path}")
        if change.name != change.old and (directory.id, change.name) in self.all:
            raise FilesError(ErrorKind.SNAPSHOT, f"The snapshot {change.name} already exists for directory {change.path}")
        self.all.put(replace(self.all.drop((directory.id, change.old)), name=change.name))
        return 0

    def drop(self, change: DropSnapshot, origin: ChangeOrigin) -> int:
        """Delete a snapshot, which requires ownership of the directory."""
        key = self._resolve_owned(change).id, change.name
        if key not in self.all:
            what = f"Cannot delete snapshot {change.name} from path {change.path}"
            raise FilesError(ErrorKind.SNAPSHOT, f"{what}: the snapshot does not exist.")
        self._tree.release(self._tree.directories[self.all.drop(key).key])
        return 0

    def _resolve_owned(self, change: UserChange) -> Directory:
        directory = checks.require_directory(checks.resolve_for_write(self._tree, change.by, change.path))
        checks.check_owner(change.by, directory, change.path)
        self.check_snapshottable(directory, change.path)
        return directory
