"""Compares two snapshots of a directory, as HDFS's snapshot diff does. Subtrees that both snapshots share are skipped.

Inodes are matched by id. A created or deleted directory is reported without its contents, except for those that were renamed into
or out of it. Paths refer to the earlier state, except for the target of a rename.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import DIFF_ENTRIES_MAX
from loggos.files.namespace import paths, traversal
from loggos.files.namespace.inodes import Directory, File, Inode
from loggos.files.namespace.tree import InodeTree


class DiffEntry(NamedTuple):
    """One line of a snapshot diff report: a path that was created, deleted, modified, or renamed to `target`."""

    kind: str  # MODIFY, CREATE, DELETE, RENAME
    path: str
    target: str = ""


class _SeenInode(NamedTuple):
    path: str
    parent: int
    node: Inode

    @property
    def name(self) -> str:
        return self.path.rpartition("/")[2]


def _attributes(node: Inode) -> tuple[object, ...]:
    """Return the attributes of an inode whose change a snapshot diff reports as a modification.

    Where the inode's data or entries are stored does not count.
    """
    own = (node.length, node.truncations, node.replication) if isinstance(node, File) else (node.name_quota, node.space_quota)
    return node.owner, node.group, node.mode, node.modified_ms, node.accessed_ms, node.acl, node.xattrs, own


class SnapshotDiff:
    """Compares two snapshots of a directory, or one with its current state. Exhaust `compare` first, then `report`.

    Both are generators that work in small steps, and the tree may change between two steps.
    """

    def __init__(self, tree: InodeTree, old: Directory, new: Directory) -> None:
        self._tree = tree
        self._tops = (old, new)
        # the inodes that may differ, by id
        self._old = {old.id: _SeenInode("/", 0, old)}
        self._new = {new.id: _SeenInode("/", 0, new)}

    def compare(self) -> Iterator[None]:
        """Walk two snapshots of a directory and collect the inodes that may differ. Raises FilesError if there are too many.

        This generator yields after each directory entry, so that other tasks can run.
        """
        waiting: list[tuple[str, Directory | None, Directory | None]] = [("/", *self._tops)]
        while waiting:
            path, old, new = waiting.pop()
            before: dict[str, Inode] = {}
            for name, node in traversal.children(self._tree, old) if old else ():
                before[name] = node
                yield
            is_same = old is not None and new is not None and old.id == new.id
            for name, node in traversal.children(self._tree, new) if new else ():
                was = before.pop(name, None)
                if not is_same or was != node:
                    waiting += self._record(paths.child(path, name), (old, was), (new, node))
                yield
            for name, node in before.items():
                waiting += self._record(paths.child(path, name), (old, node), (None, None))
                yield

    def _record(
        self, path: str, *sides: tuple[Directory | None, Inode | None]
    ) -> list[tuple[str, Directory | None, Directory | None]]:
        """Record that the inode at `path` may differ between two snapshots, and return the directories to compare next.

        `sides` gives the (parent, inode) pair in the earlier and in the later snapshot.
        """
        for seen, (parent, node) in zip((self._old, self._new), sides, strict=True):
            if parent is not None and node is not None:
                seen[node.id] = _SeenInode(path, parent.id, node)
        if len(self._old) + len(self._new) > DIFF_ENTRIES_MAX:
            raise FilesError(
                ErrorKind.SNAPSHOT, f"More than {DIFF_ENTRIES_MAX} files differ: compare snapshots that are nearer in time"
            )
        old, new = (node if isinstance(node, Directory) else None for _, node in sides)
        return [(path, old, new)] if old or new else []

    def report(self) -> Iterator[DiffEntry | None]:
        """Yield each difference that `compare` has found between two snapshots: a creation, deletion, rename or modification.

        None is yielded in between, so that the caller can let other tasks run.
        """
        old = self._old
        new = self._new
        entries: list[DiffEntry] = []
        touched: set[int] = set()  # directories whose entries differ
        for number, seen in new.items():
            if number not in old and seen.parent in old:
                entries.append(DiffEntry("CREATE", paths.child(old[seen.parent].path, seen.name)[1:]))
                touched.add(seen.parent)
            yield None
        for number, was in old.items():
            now = new.get(number)
            if now is None and was.parent in new:
                entries.append(DiffEntry("DELETE", was.path[1:]))
                touched.add(was.parent)
            elif now is not None and (was.parent, was.name) != (now.parent, now.name):
                entries.append(DiffEntry("RENAME", was.path[1:], now.path[1:]))
                touched.update((was.parent, now.parent))
            yield None
        for number, was in old.items():
            is_modified = number in new and (number in touched or _attributes(was.node) != _attributes(new[number].node))
            yield DiffEntry("MODIFY", was.path[1:]) if is_modified else None
        yield from entries
