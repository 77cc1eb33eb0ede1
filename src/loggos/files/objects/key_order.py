"""Reads a directory in S3's order, without sorting all of it.

The tree stores `é, a/, a.txt, z`, as HDFS lists them. S3 lists `a.txt, a/, z, é`: it compares unsigned bytes, and a directory's
name counts with its slash. In both orders the names with a common stem are adjacent. So the directory is read like a trie: a stem
whose entries fit in two leaves is sorted, and any other is split by its next byte, with one seek for each value of that byte.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from os.path import commonprefix
from typing import Final

from loggos.files.namespace.inodes import Directory, from_stored_order, listing_key, to_stored_order
from loggos.files.namespace.tree import InodeTree

_HIGHEST: Final = b"\xff"  # the stored form of DEL, which no name contains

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
    first = bisect_right(directory.bounds, stem)
    last = bisect_right(directory.bounds, stem + _HIGHEST)
    if last - first < 2:
        return [(listing_key(entry), entry) for at in range(first, last + 1) for entry in _in_leaf(tree, directory, at, stem)]
    entry = _seek(tree, directory, stem)
    final = (_in_leaf(tree, directory, last, stem) or _in_leaf(tree, directory, last - 1, stem))[-1]
    stem = commonprefix([entry[: entry.index(0)], final]) or b""  # noqa: RUF071  # these are not paths
    items = []
    while entry and entry.startswith(stem):
        branch = entry[: len(stem) + 1]
        is_whole_name = branch[-1] == 0
        items.append((listing_key(entry), entry) if is_whole_name else (from_stored_order(branch), b""))
        entry = _seek(tree, directory, branch + _HIGHEST)
    return items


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
