"""The tree of names, copied on write.

A folder lists its leaves, a leaf holds entries, an entry is a file or the key of a folder. A snapshot is one more row that lists
the same leaves. Whoever changes something first makes the way to it its own: a row that is shared is copied, which shares all
that it refers to. A folder that nobody refers to any more is let go of in bounded steps (`sweep`). So neither a snapshot nor a
delete depends on how much lies below, and each folder knows the sums of it.

Checks nothing: the rules have done that. After Rodeh, "B-trees, Shadowing, and Clones" (2008), with two levels to a folder.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import ClassVar, TypeVar

from msgspec.structs import replace

from loggos.base.table import Record, Table
from loggos.files.blocks import extents
from loggos.files.blocks.manager import BlockManager
from loggos.files.ids import ROOT, IdAllocator
from loggos.files.limits import LEAF_BYTES_MAX, LEAF_ENTRIES_MAX, SWEEP_ITEMS
from loggos.files.namespace import paths
from loggos.files.namespace.records import (
    Directory,
    File,
    Inode,
    Leaf,
    encode_entry,
    name_of,
    name_prefix,
    prefix_of,
    usage,
    value_of,
)

Item = TypeVar("Item")


class DeletedDirectory(Record, frozen=True):
    key: int


class ResolvedPath:
    """The way to a path, good until the tree changes. `folders`: those above it that exist, from the root. `node`: what is
    there. `is_blocked`: a file stands where the next folder should. `is_shared`: with a snapshot, somewhere on the way."""

    __slots__ = ("directories", "is_blocked", "is_shared", "names", "node")

    def __init__(self, names: Sequence[str]) -> None:
        self.names = names
        self.directories: list[Directory] = []
        self.node: Inode | None = None
        self.is_blocked = self.is_shared = False

    @property
    def path(self) -> str:
        return paths.join(self.names)

    def path_at(self, depth: int) -> str:
        return paths.join(self.names[:depth])

    @property
    def parents_missing(self) -> int:
        return len(self.names) - len(self.directories)


def _spliced(items: tuple[Item, ...], start: int, end: int, *others: Item) -> tuple[Item, ...]:
    return items[:start] + others + items[end:]


def _entry_span(leaf: Leaf, prefix: bytes) -> tuple[int, int]:
    """Of the entry that begins so; empty where it would stand."""
    at = bisect_left(leaf.entries, prefix)
    return at, at + (at < len(leaf.entries) and leaf.entries[at].startswith(prefix))


class InodeTree:
    LEAF_ENTRIES: ClassVar[int] = LEAF_ENTRIES_MAX

    def __init__(self, ids: IdAllocator, blocks: BlockManager) -> None:
        self._ids, self._blocks = ids, blocks
        self.directories: Table[int, Directory] = Table(Directory, lambda directory: directory.key)
        self.leaves: Table[int, Leaf] = Table(Leaf, lambda leaf: leaf.key)
        self.deleted: Table[int, DeletedDirectory] = Table(DeletedDirectory, lambda directory: directory.key)

    # --- reading ---------------------------------------------------------------------------------------------------------------

    @property
    def root(self) -> Directory:
        return self.directories[ROOT]

    def resolve(self, names: Sequence[str], top: int = ROOT) -> ResolvedPath:
        resolved = ResolvedPath(names)
        node: Inode | None = self.directories[top]
        for name in names:
            if not isinstance(node, Directory):
                resolved.is_blocked = node is not None
                return resolved
            resolved.directories.append(node)
            prefix = name_prefix(name)
            leaf = self.leaf_of(node, prefix)
            if node.shares or (leaf is not None and leaf.shares):
                resolved.is_shared = True
            node = None if leaf is None else self.find_in_leaf(leaf, prefix)
        resolved.node = node
        return resolved

    def leaf_of(self, directory: Directory, prefix: bytes) -> Leaf | None:
        return self.leaves[directory.leaves[bisect_right(directory.bounds, prefix)]] if directory.leaves else None

    def has(self, directory: Directory, prefix: bytes) -> bool:
        return (leaf := self.leaf_of(directory, prefix)) is not None and self.find_in_leaf(leaf, prefix) is not None

    def find_in_leaf(self, leaf: Leaf, prefix: bytes) -> Inode | None:
        start, end = _entry_span(leaf, prefix)
        return self.inode_of(leaf.entries[start]) if start < end else None

    def inode_of(self, found: bytes) -> Inode:
        value = value_of(found)
        return self.directories[value] if isinstance(value, int) else value

    def page(self, directory: Directory, after: str, count: int) -> list[tuple[str, Inode]]:
        """So many children in order, from the one behind this name."""
        found: list[bytes] = []
        for entries in self._after(directory, after):
            found += entries[: count - len(found)]
            if len(found) == count:
                break
        return [(name_of(each), self.inode_of(each)) for each in found]

    def count_after(self, directory: Directory, name: str) -> int:
        return sum(map(len, self._after(directory, name)))

    def _after(self, directory: Directory, name: str) -> Iterator[tuple[bytes, ...]]:
        prefix = name_prefix(name)
        first = bisect_right(directory.bounds, prefix)
        for position in range(first, len(directory.leaves)):
            leaf = self.leaves[directory.leaves[position]]
            yield leaf.entries[_entry_span(leaf, prefix)[1] :] if position == first else leaf.entries

    # --- changing --------------------------------------------------------------------------------------------------------------

    def put(self, resolved: ResolvedPath, node: Inode | None, now_ms: int | None = None) -> None:
        """Let the path, whose parent exists, name this or nothing. `now_ms`: the parent counts as modified. The caller counts
        what comes (`share`) and then what goes (`release`), after this."""
        assert resolved.names and not resolved.parents_missing, resolved.names
        directories = self._unshare_path(resolved.names[:-1]) if resolved.is_shared else resolved.directories
        parent = self._set_entry(directories[-1], name_prefix(resolved.names[-1]), node)
        children = parent.children + (node is not None) - (resolved.node is not None)
        parent = replace(parent, children=children, modified_ms=parent.modified_ms if now_ms is None else now_ms)
        new, old = usage(node), usage(resolved.node)
        self._add_usage((*directories[:-1], parent), new[0] - old[0], new[1] - old[1], new[2] - old[2], new[3] - old[3])

    def put_siblings(self, resolved: ResolvedPath, files: Iterable[tuple[bytes, File]], now_ms: int) -> None:
        """As `put` for each, by prefixes that are free in the parent of a way that is not shared."""
        parent, count, length, space = resolved.directories[-1], 0, 0, 0
        for prefix, file in files:
            parent = self._set_entry(parent, prefix, file)
            count, length, space = count + 1, length + file.length, space + file.length * file.replication
        parent = replace(parent, children=parent.children + count, modified_ms=now_ms)
        self._add_usage((*resolved.directories[:-1], parent), count, 0, length, space)

    def _add_usage(self, directories: Iterable[Directory], files: int, below: int, length: int, space: int) -> None:
        """Store them with so much more."""
        for each in directories:
            sums = each.files + files, each.folders + below, each.length + length, each.space + space
            self.directories.put(replace(each, files=sums[0], directories=sums[1], length=sums[2], space=sums[3]))

    def update(self, resolved: ResolvedPath, **attributes: object) -> None:
        """Of what is there."""
        if isinstance(resolved.node, File):
            self.put(resolved, replace(resolved.node, **attributes))
        else:
            self.directories.put(replace(self._unshare_path(resolved.names)[-1], **attributes))

    def replace_entry(self, leaf: Leaf, prefix: bytes, file: File) -> None:
        """Another entry for the same file, for all who share the leaf."""
        self.leaves.put(replace(leaf, entries=_spliced(leaf.entries, *_entry_span(leaf, prefix), encode_entry(prefix, file))))

    def _set_entry(self, directory: Directory, prefix: bytes, node: Inode | None) -> Directory:
        """Gives the folder with the leaves that it has then; the caller stores it."""
        new = () if node is None else (encode_entry(prefix, node),)
        if not directory.leaves:
            return replace(directory, leaves=(self._add_leaf(new),))
        position = bisect_right(directory.bounds, prefix)
        directory, leaf = self._unshare_leaf(directory, position)
        entries, *rest = self._split_entries(_spliced(leaf.entries, *_entry_span(leaf, prefix), *new))
        if rest:
            leaves = _spliced(directory.leaves, position + 1, position + 1, *map(self._add_leaf, rest))
            bounds = _spliced(directory.bounds, position, position, *[prefix_of(part[0]) for part in rest])
            directory = replace(directory, leaves=leaves, bounds=bounds)
        self.leaves.put(Leaf(leaf.key, entries))
        return self._merge_leaves(directory, position) if node is None else directory

    def _split_entries(self, entries: tuple[bytes, ...]) -> list[tuple[bytes, ...]]:
        """Until each part fits a leaf."""
        if len(entries) <= (self.LEAF_ENTRIES if len(b"".join(entries)) <= LEAF_BYTES_MAX else 1):
            return [entries]
        return self._split_entries(entries[: len(entries) // 2]) + self._split_entries(entries[len(entries) // 2 :])

    def _merge_leaves(self, directory: Directory, position: int) -> Directory:
        """A leaf that has lost an entry goes if it is empty, or joins a neighbour if both are small."""
        if not self.leaves[directory.leaves[position]].entries:
            return self._without_leaf(directory, position)
        for first in range(max(position - 1, 0), min(position + 1, len(directory.leaves) - 1)):
            left, right = self.leaves[directory.leaves[first]], self.leaves[directory.leaves[first + 1]]
            if left.shares or right.shares or len(left.entries) + len(right.entries) > self.LEAF_ENTRIES // 2:
                continue
            if sum(map(len, both := left.entries + right.entries)) <= LEAF_BYTES_MAX:
                self.leaves.put(Leaf(left.key, both))
                return self._without_leaf(directory, first + 1)
        return directory

    def _without_leaf(self, directory: Directory, position: int) -> Directory:
        self.leaves.drop(directory.leaves[position])
        bound = max(position - 1, 0)
        return replace(
            directory,
            leaves=_spliced(directory.leaves, position, position + 1),
            bounds=_spliced(directory.bounds, bound, bound + 1),
        )

    def _add_leaf(self, entries: tuple[bytes, ...]) -> int:
        key = self._ids.next()
        self.leaves.put(Leaf(key, entries))
        return key

    # --- sharing ---------------------------------------------------------------------------------------------------------------

    def clone(self, directory: Directory) -> Directory:
        """Another row with the same content, which the caller refers to."""
        for key in directory.leaves:
            leaf = self.leaves[key]
            self.leaves.put(replace(leaf, shares=leaf.shares + 1))
        copy = replace(directory, key=self._ids.next(), shares=0)
        self.directories.put(copy)
        return copy

    def _unshare_path(self, names: Sequence[str]) -> list[Directory]:
        """The folders from the root to this one, of which no snapshot shares any."""
        directories = [self.root]
        for prefix in map(name_prefix, names):
            parent, leaf = self._unshare_leaf(directories[-1], bisect_right(directories[-1].bounds, prefix))
            directory = self.find_in_leaf(leaf, prefix)
            assert isinstance(directory, Directory), names
            if directory.shares:
                self.release(directory)
                directory = self.clone(directory)
                parent = self._set_entry(parent, prefix, directory)
            self.directories.put(parent)
            directories[-1:] = parent, directory
        return directories

    def _unshare_leaf(self, directory: Directory, position: int) -> tuple[Directory, Leaf]:
        leaf = self.leaves[directory.leaves[position]]
        if not leaf.shares:
            return directory, leaf
        self.leaves.put(replace(leaf, shares=leaf.shares - 1))
        for each in leaf.entries:
            self.share(self.inode_of(each))
        key = self._add_leaf(leaf.entries)
        return replace(directory, leaves=_spliced(directory.leaves, position, position + 1, key)), self.leaves[key]

    def share(self, node: Inode) -> None:
        """One more entry refers to it."""
        if isinstance(node, File):
            self._blocks.count_use(node.extents, node.replication, 1)
        else:
            self.directories.put(replace(node, shares=node.shares + 1))

    def release(self, node: Inode) -> None:
        """One less."""
        if isinstance(node, File):
            self._blocks.count_use(node.extents, node.replication, -1)
            return
        directory = self.directories[node.key]  # making the way one's own may have shared it
        if directory.shares:
            self.directories.put(replace(directory, shares=directory.shares - 1))
        elif directory.leaves:
            self.deleted.put(DeletedDirectory(directory.key))
        else:
            self.directories.drop(directory.key)

    def sweep(self) -> None:
        """Let go of about SWEEP_ITEMS things that only deleted folders hold."""
        left = SWEEP_ITEMS
        while left > 0 and len(self.deleted):
            directory = self.directories[next(iter(self.deleted)).key]
            kept = len(directory.leaves)
            while left > 0 and kept:
                kept -= 1
                left -= self._release_leaf(self.leaves[directory.leaves[kept]])
            if kept:
                self.directories.put(replace(directory, leaves=directory.leaves[:kept], bounds=directory.bounds[: kept - 1]))
                self.deleted.put(DeletedDirectory(directory.key))  # whoever watches that table goes on
            else:
                self.directories.drop(directory.key)
                self.deleted.drop(directory.key)

    def _release_leaf(self, leaf: Leaf) -> int:
        """Gives how much work that was."""
        if leaf.shares:
            self.leaves.put(replace(leaf, shares=leaf.shares - 1))
            return 1
        nodes = [self.inode_of(each) for each in self.leaves.drop(leaf.key).entries]
        for node in nodes:
            self.release(node)
        return len(nodes) + sum([extents.count(node.extents) for node in nodes if isinstance(node, File)])
