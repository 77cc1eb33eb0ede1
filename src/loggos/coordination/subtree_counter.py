"""Counts a node and all below it, and their bytes, in slices between which everybody else has a turn: a tree may hold millions.

Rules:
- Few nodes are counted at once. Of many, one walk at a time goes on, a slice at a time; the others wait in a row, and hold
  nothing meanwhile.
- The tree may change meanwhile: what is created or deleted behind the walk is not seen, as in ZooKeeper.
- A walk that nobody waits for any more ends.
- Monitors ask again and again, and are content with what was found lately: their counts take a bounded share of the loop.

Must not know: requests, clients. Source: DataTree.getAllChildrenNumber, approximateDataSize of Apache ZooKeeper 3.8.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from loggos.base.errors import OverloadedError
from loggos.base.limits import CENSUS_PAUSE_MS, CENSUS_REST_US, CENSUS_SLICE_NODES, CENSUS_WAITING_MAX
from loggos.coordination.paths import ROOT
from loggos.coordination.tree import Tree


class SubtreeSize(NamedTuple):
    """Of a node and all below it: how many they are, and the bytes of their paths and of their data."""

    nodes: int
    path_bytes: int
    data_bytes: int

    @property
    def size_bytes(self) -> int:
        return self.path_bytes + self.data_bytes


EMPTY_SUBTREE: Final = SubtreeSize(0, 0, 0)


class TreeView(Protocol):
    """Where the tree is; asked anew each time, since a snapshot replaces it."""

    @property
    def tree(self) -> Tree: ...


class _SubtreeWalk:
    __slots__ = ("_data_bytes", "_nodes", "_path_bytes", "_to_visit", "on_done", "is_wanted")

    def __init__(self, path: bytes, on_done: Callable[[SubtreeSize], None], is_wanted: Callable[[], bool]) -> None:
        self.on_done, self.is_wanted = on_done, is_wanted
        self._to_visit = [path]
        self._nodes = self._path_bytes = self._data_bytes = 0

    def step(self, tree: Tree, count: int) -> SubtreeSize | None:
        """Visit up to `count` nodes; the total, if these were the last."""
        nodes, to_visit = tree.nodes, self._to_visit
        while to_visit and count:
            count -= 1
            path = to_visit.pop()
            node = nodes.get(path)
            if node is not None:  # else it was deleted meanwhile
                self._nodes += 1
                self._path_bytes += len(path)
                self._data_bytes += len(node.data or b"")
                if node.children:
                    to_visit += node.children
        return None if to_visit else SubtreeSize(self._nodes, self._path_bytes, self._data_bytes)


class SubtreeCounter:
    """One per node."""

    def __init__(self, machine: TreeView, slice_nodes: int = CENSUS_SLICE_NODES) -> None:
        self._machine, self._slice_nodes = machine, slice_nodes
        self._walks: deque[_SubtreeWalk] = deque()
        # by path, of what takes long to count: what was found, and until when that will do
        self._cache: dict[bytes, tuple[SubtreeSize, float]] = {}
        self._refreshing: dict[bytes, None] = {}  # what of that is being counted
        self._is_scheduled = False  # the next turn is on its way

    def count(self, path: bytes, on_done: Callable[[SubtreeSize], None], is_wanted: Callable[[], bool]) -> SubtreeSize | None:
        """Of `path` and all below it, now; or None, and `done` is told later, if it `is_wanted` then. OverloadedError: too many
        ask."""
        total = _SubtreeWalk(path, on_done, is_wanted).step(self._machine.tree, self._slice_nodes)
        if total is not None:
            return total
        if len(self._walks) >= CENSUS_WAITING_MAX:
            raise OverloadedError(f"{len(self._walks)} ask already how many nodes there are: ask again later")
        self._walks.append(
            _SubtreeWalk(path, on_done, is_wanted)
        )  # from the beginning: what was seen just now may be old by then
        self._schedule_slice()
        return None

    def estimate_tree(self) -> SubtreeSize:
        """Of the whole tree, as `known`."""
        return self.estimate(ROOT)

    def estimate(self, path: bytes) -> SubtreeSize:
        """Of `path` and all below it: now if that is quick, else as it was found when last asked: the question begins the next
        count, unless the last one was just now."""
        total, fresh_until_s = self._cache.get(path, (EMPTY_SUBTREE, 0.0))
        if path in self._refreshing or (fresh_until_s and asyncio.get_running_loop().time() < fresh_until_s):
            return total
        try:
            counted = self.count(path, lambda total: self._cache_result(path, total), lambda: True)
        except OverloadedError:
            return total
        if counted is None:
            self._refreshing[path] = None
            return total
        self._cache.pop(path, None)
        return counted

    def _cache_result(self, path: bytes, total: SubtreeSize) -> None:
        del self._refreshing[path]
        self._cache[path] = (total, asyncio.get_running_loop().time() + self.cache_ttl_s(total))

    def cache_ttl_s(self, total: SubtreeSize) -> float:
        """For so long nothing is counted anew for monitors."""
        return total.nodes * CENSUS_REST_US / 1e6

    def _schedule_slice(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_later(CENSUS_PAUSE_MS / 1000, self._run_slice)

    def _run_slice(self) -> None:
        """One slice, of the first walk that is wanted."""
        self._is_scheduled = False
        walks = self._walks
        while walks and not walks[0].is_wanted():
            walks.popleft()
        if not walks:
            return
        total = walks[0].step(self._machine.tree, self._slice_nodes)
        if total is None or len(walks) > 1:
            self._schedule_slice()
        if total is not None:
            walks.popleft().on_done(total)
