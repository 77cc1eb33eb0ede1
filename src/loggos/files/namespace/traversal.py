"""Iterators over the namespace, which may change during the iteration. An inode that does not change is visited exactly once."""

from __future__ import annotations

from collections.abc import Iterator

from loggos.files.limits import SLICE_ITEMS
from loggos.files.namespace import paths
from loggos.files.namespace.inodes import Directory, Inode
from loggos.files.namespace.tree import InodeTree


def children(tree: InodeTree, directory: Directory) -> Iterator[tuple[str, Inode]]:
    """Yield the name and inode of each child in listing order."""
    after = ""
    while (now := tree.directories.get(directory.key)) is not None:
        page = tree.page(now, after, SLICE_ITEMS)
        if not page:
            return
        yield from page
        after = page[-1][0]


def descendants(tree: InodeTree, path: str, top: Inode, *, directories_only: bool = False) -> Iterator[tuple[str, Inode]]:
    """Yield the path and inode of `top` and of everything below it.

    With `directories_only`, the contents of a directory that has no subdirectories are skipped.
    """
    yield path, top
    waiting = [(path, top)]
    while waiting:
        path, directory = waiting.pop()
        if isinstance(directory, Directory) and (directory.folders or not directories_only):
            for name, node in children(tree, directory):
                found = (paths.child(path, name), node)
                yield found
                if isinstance(node, Directory):
                    waiting.append(found)
