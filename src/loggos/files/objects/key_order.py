"""Reads a directory in S3's order, without sorting all of it.

The tree stores `é, a/, a.txt, z`, as HDFS lists them. S3 lists `a.txt, a/, z, é`: it compares unsigned bytes, and a directory's
name counts with its slash. In both orders the names with a common stem are adjacent. So the directory is read like a trie: a stem
whose entries fit in two leaves is sorted, and any other is split by its next byte, with one seek for each value of that byte.

An entry with a reserved name (see object_names.py) is read at the place of its key. The empty name is a directory, so it is `/`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from os.path import commonprefix
from typing import Final

from loggos.files.namespace import object_names
from loggos.files.namespace.inodes import Directory, from_stored_order, listing_key, to_stored_order
from loggos.files.namespace.tree import InodeTree

_HIGHEST: Final = b"\xff"  # the stored form of DEL, which no name contains
_RESERVED: Final = to_stored_order(object_names.STEM.encode())
_OBJECT: Final = object_names.OBJECT.encode()
_EMPTY: Final = object_names.EMPTY.encode()

Item = tuple[bytes, bytes]  # a listing key with its directory entry, or a stem with b""


def entries_in_key_order(tree: InodeTree, directory: Directory, stem: bytes, floor: Callable[[], bytes]) -> Iterator[Item]:
    """Yield the listing key and entry of each child whose name starts with `stem`. The tree must not change meanwhile.

    A child is skipped if everything that starts with its key is below `floor()`, which may rise during the iteration.
    """
    pending = [(stem, b"")] if directory.leaves else []
    while pending:
        lowest = floor()
        while pending and pending[-1][0] < lowest and not lowest.startswith(pending[-1][0]):
            del pending[-1]
        if pending:
            key, entry = pending.pop()
            if entry:
                yield key, entry
            else:
                pending += sorted(_expand(tree, directory, to_stored_order(key)), reverse=True)


def _expand(tree: InodeTree, directory: Directory, stem: bytes) -> list[Item]:
    """Return the entries that start with the stored bytes `stem` if they are few, and otherwise the longer stems among them."""
    if not stem and not directory.bounds:
        return _keyed(tree, directory, tree.leaves[directory.leaves[0]].entries, stem)
    first = bisect_right(directory.bounds, stem)
    last = bisect_right(directory.bounds, stem + _HIGHEST)
    if last - first < 2:
        entries = [entry for at in range(first, last + 1) for entry in _in_leaf(tree, directory, at, stem)]
        return _keyed(tree, directory, entries, stem)
    items = [] if stem else entries_named(tree, directory, b"")
    entry = _seek(tree, directory, stem)
    final = (_in_leaf(tree, directory, last, stem) or _in_leaf(tree, directory, last - 1, stem))[-1]
    stem = commonprefix([entry[: entry.index(0)], final]) or b""  # noqa: RUF071  # these are not paths
    while entry and entry.startswith(stem):
        branch = entry[: len(stem) + 1]
        is_whole_name = branch[-1] == 0
        items += entries_named(tree, directory, from_stored_order(stem)) if is_whole_name else [(from_stored_order(branch), b"")]
        entry = _seek(tree, directory, branch + _HIGHEST)
    return items


def _keyed(tree: InodeTree, directory: Directory, entries: Sequence[bytes], stem: bytes) -> list[Item]:
    """Return the listing keys of entries whose names start with `stem`, except for the keys that do not."""
    if b"".join(entries).find(_RESERVED) < 0:
        return [(listing_key(entry), entry) for entry in entries]
    keyed = [(_key_of(tree, directory, entry), entry) for entry in entries]
    return [item for item in keyed if item[0].startswith(from_stored_order(stem))]


def entries_named(tree: InodeTree, directory: Directory, name: bytes) -> list[Item]:
    """Return the children whose listing key is `name`, with or without a slash."""
    entries = [_find(tree, directory, each) for each in (name or _EMPTY, name + _OBJECT)]
    keyed = [(_key_of(tree, directory, entry), entry) for entry in entries if entry]
    return [item for item in keyed if item[0].removesuffix(b"/") == name]


def _key_of(tree: InodeTree, directory: Directory, entry: bytes) -> bytes:
    """Return the listing key of an entry whose name may be reserved."""
    key = listing_key(entry)
    plain = key.removesuffix(_OBJECT)
    if plain != key:
        sibling = _find(tree, directory, plain)
        if sibling and listing_key(sibling).endswith(b"/"):
            return plain
    return b"/" if key == _EMPTY + b"/" else key


def _find(tree: InodeTree, directory: Directory, name: bytes) -> bytes:
    prefix = to_stored_order(name) + b"\0"
    entry = _seek(tree, directory, prefix)
    return entry if entry.startswith(prefix) else b""


def _in_leaf(tree: InodeTree, directory: Directory, position: int, stem: bytes) -> tuple[bytes, ...]:
    entries = tree.leaves[directory.leaves[position]].entries
    return entries[bisect_left(entries, stem) : bisect_left(entries, stem + _HIGHEST)]


def _seek(tree: InodeTree, directory: Directory, lowest: bytes) -> bytes:
    """Return the first stored entry that is not below `lowest`, or b"" if there is none."""
    position = bisect_right(directory.bounds, lowest)
    for key in directory.leaves[position : position + 2]:
        entries = tree.leaves[key].entries
        if (at := bisect_left(entries, lowest)) < len(entries):
            return entries[at]
    return b""
