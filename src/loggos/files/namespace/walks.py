"""Walks over whole trees, which may change between two steps: what stays as it is meanwhile is met once."""

from __future__ import annotations

from collections.abc import Iterator

from loggos.files.limits import SLICE_ITEMS
from loggos.files.namespace import paths
from loggos.files.namespace.records import Folder, Node
from loggos.files.namespace.tree import Tree


def children(tree: Tree, folder: Folder) -> Iterator[tuple[str, Node]]:
    after = ""
    while (now := tree.folders.get(folder.key)) is not None and (page := tree.page(now, after, SLICE_ITEMS)):
        yield from page
        after = page[-1][0]


def below(tree: Tree, path: str, top: Node, *, for_folders: bool = False) -> Iterator[tuple[str, Node]]:
    """`top` and all in it. `for_folders`: those that hold only files are not looked into."""
    yield path, top
    waiting = [(path, top)]
    while waiting:
        path, folder = waiting.pop()
        if isinstance(folder, Folder) and (folder.folders or not for_folders):
            for name, node in children(tree, folder):
                yield (found := (paths.child(path, name), node))
                if isinstance(node, Folder):
                    waiting.append(found)
