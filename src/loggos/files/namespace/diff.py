"""What differs between two states of one folder, as HDFS reports it. Rows that both share are not looked into.

Things are the same if their ids are. What is created or deleted is named, and not what it holds, unless that was renamed into or
out of it. Paths are those of the earlier state, but for the target of a rename.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from loggos.files.errors import Kind, Refusal
from loggos.files.limits import DIFF_ENTRIES_MAX
from loggos.files.namespace import paths, walks
from loggos.files.namespace.records import File, Folder, Node
from loggos.files.namespace.tree import Tree


class Difference(NamedTuple):
    kind: str  # MODIFY, CREATE, DELETE, RENAME
    path: str
    target: str = ""


class _Seen(NamedTuple):
    path: str
    parent: int
    node: Node

    @property
    def name(self) -> str:
        return self.path.rpartition("/")[2]


def _said(node: Node) -> tuple[object, ...]:
    """All but where its bytes or entries lie."""
    own = (node.length, node.cuts, node.replication) if isinstance(node, File) else (node.name_quota, node.space_quota)
    return node.owner, node.group, node.mode, node.modified_ms, node.accessed_ms, node.acl, node.xattrs, own


class Diff:
    """Take all of `compare`, then `report`: both in steps, between which the tree may change."""

    def __init__(self, tree: Tree, old: Folder, new: Folder) -> None:
        self._tree, self._tops = tree, (old, new)
        self._old, self._new = {old.id: _Seen("/", 0, old)}, {new.id: _Seen("/", 0, new)}  # by id: all that may differ

    def compare(self) -> Iterator[None]:
        waiting: list[tuple[str, Folder | None, Folder | None]] = [("/", *self._tops)]
        while waiting:
            path, old, new = waiting.pop()
            before: dict[str, Node] = {}
            for name, node in walks.children(self._tree, old) if old else ():
                before[name] = node
                yield
            is_same = old is not None and new is not None and old.id == new.id
            for name, node in walks.children(self._tree, new) if new else ():
                was = before.pop(name, None)
                if not is_same or was != node:
                    waiting += self._note(paths.child(path, name), (old, was), (new, node))
                yield
            for name, node in before.items():
                waiting += self._note(paths.child(path, name), (old, node), (None, None))
                yield

    def _note(self, path: str, *sides: tuple[Folder | None, Node | None]) -> list[tuple[str, Folder | None, Folder | None]]:
        """`sides`: parent and child, earlier and later. Gives what is to be looked into."""
        for seen, (parent, node) in zip((self._old, self._new), sides, strict=True):
            if parent is not None and node is not None:
                seen[node.id] = _Seen(path, parent.id, node)
        if len(self._old) + len(self._new) > DIFF_ENTRIES_MAX:
            raise Refusal(Kind.SNAPSHOT, f"More than {DIFF_ENTRIES_MAX} files differ: compare snapshots that are nearer in time")
        old, new = (node if isinstance(node, Folder) else None for _, node in sides)
        return [(path, old, new)] if old or new else []

    def report(self) -> Iterator[Difference | None]:
        """None: a step that found nothing."""
        old, new = self._old, self._new
        entries: list[Difference] = []
        touched: set[int] = set()  # folders whose entries differ
        for number, seen in new.items():
            if number not in old and seen.parent in old:
                entries.append(Difference("CREATE", paths.child(old[seen.parent].path, seen.name)[1:]))
                touched.add(seen.parent)
            yield None
        for number, was in old.items():
            now = new.get(number)
            if now is None and was.parent in new:
                entries.append(Difference("DELETE", was.path[1:]))
                touched.add(was.parent)
            elif now is not None and (was.parent, was.name) != (now.parent, now.name):
                entries.append(Difference("RENAME", was.path[1:], now.path[1:]))
                touched.update((was.parent, now.parent))
            yield None
        for number, was in old.items():
            is_modified = number in new and (number in touched or _said(was.node) != _said(new[number].node))
            yield Difference("MODIFY", was.path[1:]) if is_modified else None
        yield from entries
