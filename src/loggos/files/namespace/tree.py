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
from loggos.files.blocks.rules import Blocks
from loggos.files.ids import ROOT, Ids
from loggos.files.limits import LEAF_BYTES_MAX, LEAF_ENTRIES_MAX, SWEEP_ITEMS
from loggos.files.namespace import paths
from loggos.files.namespace.records import File, Folder, Leaf, Node, entry, name_of, prefix, prefix_of, usage, value_of

Item = TypeVar("Item")


class Unreferred(Record, frozen=True):
    key: int


class Trail:
    """The way to a path, good until the tree changes. `folders`: those above it that exist, from the root. `node`: what is
    there. `is_blocked`: a file stands where the next folder should. `is_shared`: with a snapshot, somewhere on the way."""

    __slots__ = ("folders", "is_blocked", "is_shared", "names", "node")

    def __init__(self, names: Sequence[str]) -> None:
        self.names = names
        self.folders: list[Folder] = []
        self.node: Node | None = None
        self.is_blocked = self.is_shared = False

    @property
    def path(self) -> str:
        return paths.joined(self.names)

    def path_at(self, depth: int) -> str:
        return paths.joined(self.names[:depth])

    @property
    def parents_missing(self) -> int:
        return len(self.names) - len(self.folders)


def _spliced(items: tuple[Item, ...], start: int, end: int, *others: Item) -> tuple[Item, ...]:
    return items[:start] + others + items[end:]


def _span(leaf: Leaf, begin: bytes) -> tuple[int, int]:
    """Of the entry that begins so; empty where it would stand."""
    at = bisect_left(leaf.entries, begin)
    return at, at + (at < len(leaf.entries) and leaf.entries[at].startswith(begin))


class Tree:
    LEAF_ENTRIES: ClassVar[int] = LEAF_ENTRIES_MAX

    def __init__(self, ids: Ids, blocks: Blocks) -> None:
        self._ids, self._blocks = ids, blocks
        self.folders: Table[int, Folder] = Table(Folder, lambda folder: folder.key)
        self.leaves: Table[int, Leaf] = Table(Leaf, lambda leaf: leaf.key)
        self.unreferred: Table[int, Unreferred] = Table(Unreferred, lambda folder: folder.key)

    # --- reading ---------------------------------------------------------------------------------------------------------------

    @property
    def root(self) -> Folder:
        return self.folders[ROOT]

    def walk(self, names: Sequence[str], top: int = ROOT) -> Trail:
        trail = Trail(names)
        node: Node | None = self.folders[top]
        for name in names:
            if not isinstance(node, Folder):
                trail.is_blocked = node is not None
                return trail
            trail.folders.append(node)
            begin = prefix(name)
            leaf = self.leaf_of(node, begin)
            if node.shares or (leaf is not None and leaf.shares):
                trail.is_shared = True
            node = None if leaf is None else self.within(leaf, begin)
        trail.node = node
        return trail

    def leaf_of(self, folder: Folder, begin: bytes) -> Leaf | None:
        return self.leaves[folder.leaves[bisect_right(folder.bounds, begin)]] if folder.leaves else None

    def has(self, folder: Folder, begin: bytes) -> bool:
        return (leaf := self.leaf_of(folder, begin)) is not None and self.within(leaf, begin) is not None

    def within(self, leaf: Leaf, begin: bytes) -> Node | None:
        start, end = _span(leaf, begin)
        return self.node_of(leaf.entries[start]) if start < end else None

    def node_of(self, found: bytes) -> Node:
        value = value_of(found)
        return self.folders[value] if isinstance(value, int) else value

    def page(self, folder: Folder, after: str, count: int) -> list[tuple[str, Node]]:
        """So many children in order, from the one behind this name."""
        found: list[bytes] = []
        for entries in self._behind(folder, after):
            found += entries[: count - len(found)]
            if len(found) == count:
                break
        return [(name_of(each), self.node_of(each)) for each in found]

    def count_behind(self, folder: Folder, name: str) -> int:
        return sum(map(len, self._behind(folder, name)))

    def _behind(self, folder: Folder, name: str) -> Iterator[tuple[bytes, ...]]:
        begin = prefix(name)
        first = bisect_right(folder.bounds, begin)
        for place in range(first, len(folder.leaves)):
            leaf = self.leaves[folder.leaves[place]]
            yield leaf.entries[_span(leaf, begin)[1] :] if place == first else leaf.entries

    # --- changing --------------------------------------------------------------------------------------------------------------

    def put(self, trail: Trail, node: Node | None, now_ms: int | None = None) -> None:
        """Let the path, whose parent exists, name this or nothing. `now_ms`: the parent counts as modified. The caller counts
        what comes (`share`) and then what goes (`release`), after this."""
        assert trail.names and not trail.parents_missing, trail.names
        folders = self._owned(trail.names[:-1]) if trail.is_shared else trail.folders
        parent = self._enter(folders[-1], prefix(trail.names[-1]), node)
        children = parent.children + (node is not None) - (trail.node is not None)
        parent = replace(parent, children=children, modified_ms=parent.modified_ms if now_ms is None else now_ms)
        new, old = usage(node), usage(trail.node)
        self._count((*folders[:-1], parent), new[0] - old[0], new[1] - old[1], new[2] - old[2], new[3] - old[3])

    def put_beside(self, trail: Trail, files: Iterable[tuple[bytes, File]], now_ms: int) -> None:
        """As `put` for each, by prefixes that are free in the parent of a way that is not shared."""
        parent, count, length, space = trail.folders[-1], 0, 0, 0
        for begin, file in files:
            parent = self._enter(parent, begin, file)
            count, length, space = count + 1, length + file.length, space + file.length * file.replication
        parent = replace(parent, children=parent.children + count, modified_ms=now_ms)
        self._count((*trail.folders[:-1], parent), count, 0, length, space)

    def _count(self, folders: Iterable[Folder], files: int, below: int, length: int, space: int) -> None:
        """Store them with so much more."""
        for each in folders:
            sums = each.files + files, each.folders + below, each.length + length, each.space + space
            self.folders.put(replace(each, files=sums[0], folders=sums[1], length=sums[2], space=sums[3]))

    def amend(self, trail: Trail, **attributes: object) -> None:
        """Of what is there."""
        if isinstance(trail.node, File):
            self.put(trail, replace(trail.node, **attributes))
        else:
            self.folders.put(replace(self._owned(trail.names)[-1], **attributes))

    def exchange(self, leaf: Leaf, begin: bytes, file: File) -> None:
        """Another entry for the same file, for all who share the leaf."""
        self.leaves.put(replace(leaf, entries=_spliced(leaf.entries, *_span(leaf, begin), entry(begin, file))))

    def _enter(self, folder: Folder, begin: bytes, node: Node | None) -> Folder:
        """Gives the folder with the leaves that it has then; the caller stores it."""
        new = () if node is None else (entry(begin, node),)
        if not folder.leaves:
            return replace(folder, leaves=(self._leaf(new),))
        place = bisect_right(folder.bounds, begin)
        folder, leaf = self._own_leaf(folder, place)
        entries, *rest = self._halved(_spliced(leaf.entries, *_span(leaf, begin), *new))
        if rest:
            leaves = _spliced(folder.leaves, place + 1, place + 1, *map(self._leaf, rest))
            bounds = _spliced(folder.bounds, place, place, *[prefix_of(part[0]) for part in rest])
            folder = replace(folder, leaves=leaves, bounds=bounds)
        self.leaves.put(Leaf(leaf.key, entries))
        return self._tidied(folder, place) if node is None else folder

    def _halved(self, entries: tuple[bytes, ...]) -> list[tuple[bytes, ...]]:
        """Until each part fits a leaf."""
        if len(entries) <= (self.LEAF_ENTRIES if len(b"".join(entries)) <= LEAF_BYTES_MAX else 1):
            return [entries]
        return self._halved(entries[: len(entries) // 2]) + self._halved(entries[len(entries) // 2 :])

    def _tidied(self, folder: Folder, place: int) -> Folder:
        """A leaf that has lost an entry goes if it is empty, or joins a neighbour if both are small."""
        if not self.leaves[folder.leaves[place]].entries:
            return self._without_leaf(folder, place)
        for first in range(max(place - 1, 0), min(place + 1, len(folder.leaves) - 1)):
            left, right = self.leaves[folder.leaves[first]], self.leaves[folder.leaves[first + 1]]
            if left.shares or right.shares or len(left.entries) + len(right.entries) > self.LEAF_ENTRIES // 2:
                continue
            if sum(map(len, both := left.entries + right.entries)) <= LEAF_BYTES_MAX:
                self.leaves.put(Leaf(left.key, both))
                return self._without_leaf(folder, first + 1)
        return folder

    def _without_leaf(self, folder: Folder, place: int) -> Folder:
        self.leaves.drop(folder.leaves[place])
        bound = max(place - 1, 0)
        return replace(folder, leaves=_spliced(folder.leaves, place, place + 1), bounds=_spliced(folder.bounds, bound, bound + 1))

    def _leaf(self, entries: tuple[bytes, ...]) -> int:
        key = self._ids.next()
        self.leaves.put(Leaf(key, entries))
        return key

    # --- sharing ---------------------------------------------------------------------------------------------------------------

    def clone(self, folder: Folder) -> Folder:
        """Another row with the same content, which the caller refers to."""
        for key in folder.leaves:
            leaf = self.leaves[key]
            self.leaves.put(replace(leaf, shares=leaf.shares + 1))
        copy = replace(folder, key=self._ids.next(), shares=0)
        self.folders.put(copy)
        return copy

    def _owned(self, names: Sequence[str]) -> list[Folder]:
        """The folders from the root to this one, of which no snapshot shares any."""
        folders = [self.root]
        for begin in map(prefix, names):
            parent, leaf = self._own_leaf(folders[-1], bisect_right(folders[-1].bounds, begin))
            folder = self.within(leaf, begin)
            assert isinstance(folder, Folder), names
            if folder.shares:
                self.release(folder)
                folder = self.clone(folder)
                parent = self._enter(parent, begin, folder)
            self.folders.put(parent)
            folders[-1:] = parent, folder
        return folders

    def _own_leaf(self, folder: Folder, place: int) -> tuple[Folder, Leaf]:
        leaf = self.leaves[folder.leaves[place]]
        if not leaf.shares:
            return folder, leaf
        self.leaves.put(replace(leaf, shares=leaf.shares - 1))
        for each in leaf.entries:
            self.share(self.node_of(each))
        key = self._leaf(leaf.entries)
        return replace(folder, leaves=_spliced(folder.leaves, place, place + 1, key)), self.leaves[key]

    def share(self, node: Node) -> None:
        """One more entry refers to it."""
        if isinstance(node, File):
            self._blocks.use(node.extents, node.replication, 1)
        else:
            self.folders.put(replace(node, shares=node.shares + 1))

    def release(self, node: Node) -> None:
        """One less."""
        if isinstance(node, File):
            self._blocks.use(node.extents, node.replication, -1)
            return
        folder = self.folders[node.key]  # making the way one's own may have shared it
        if folder.shares:
            self.folders.put(replace(folder, shares=folder.shares - 1))
        elif folder.leaves:
            self.unreferred.put(Unreferred(folder.key))
        else:
            self.folders.drop(folder.key)

    def sweep(self) -> None:
        """Let go of about SWEEP_ITEMS things that only deleted folders hold."""
        left = SWEEP_ITEMS
        while left > 0 and len(self.unreferred):
            folder = self.folders[next(iter(self.unreferred)).key]
            kept = len(folder.leaves)
            while left > 0 and kept:
                kept -= 1
                left -= self._release_leaf(self.leaves[folder.leaves[kept]])
            if kept:
                self.folders.put(replace(folder, leaves=folder.leaves[:kept], bounds=folder.bounds[: kept - 1]))
                self.unreferred.put(Unreferred(folder.key))  # whoever watches that table goes on
            else:
                self.folders.drop(folder.key)
                self.unreferred.drop(folder.key)

    def _release_leaf(self, leaf: Leaf) -> int:
        """Gives how much work that was."""
        if leaf.shares:
            self.leaves.put(replace(leaf, shares=leaf.shares - 1))
            return 1
        nodes = [self.node_of(each) for each in self.leaves.drop(leaf.key).entries]
        for node in nodes:
            self.release(node)
        return len(nodes) + sum([extents.count(node.extents) for node in nodes if isinstance(node, File)])
