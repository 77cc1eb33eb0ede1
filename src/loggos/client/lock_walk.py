"""Finds and describes locks with ZooKeeper's protocol alone, for clusters whose admin API is off and for Apache ZooKeeper.

The results are those of lock_inspection.py, without the clients' addresses and users. The search has to walk the tree.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError, NoNodeError

from loggos.client.lock_inspection import (
    KAZOO_LEASE,
    FoundLocks,
    Listing,
    LockState,
    QueueEntry,
    lock_path,
    lock_state,
    locks_of_queues,
    queue_paths,
)
from loggos.client.recipes.semaphore import LAYOUTS
from loggos.client.znodes import pipelined

WALKED_MAX: Final = 100_000  # znodes per search, each of which costs a request
_REPLY_TIMEOUT_S: Final = 30.0  # long enough for an election


def walk_locks(client: KazooClient, root: str = "/") -> FoundLocks:
    """Return the locks in use at and below `root`. The walk is breadth first, and skips what the user may not read."""
    queues: dict[str, tuple[str, int]] = {}
    gate = LAYOUTS["kazoo"].gate
    level = [root] if root == "/" else [root, root + gate]
    budget = WALKED_MAX
    while level and budget >= 0:
        listed = dict(_read_all(client.get_children_async, level[:budget]))
        budget -= len(level)
        level = []
        for parent, names in listed.items():
            for name in names:
                child = posixpath.join(parent, name)
                if lock_path(child) or (parent + gate in listed and KAZOO_LEASE.fullmatch(name)):
                    queues[parent] = (name, len(names))
                else:
                    level.append(child)
    return locks_of_queues(queues, is_complete=budget >= 0, is_costly=True)


def read_locks(client: KazooClient, paths: Sequence[str]) -> list[LockState]:
    """Return the states of locks. A lock that is free, or that the user may not read, has no holders and no waiters."""
    listed = _read_all(client.get_children_async, queue_paths(paths))
    children = {parent: [posixpath.join(parent, name) for name in names if _is_queued(name)] for parent, names in listed}
    wanted = [*children, *(child for each in children.values() for child in each)]
    entries = {
        path: QueueEntry(path, (data or b"").decode(errors="backslashreplace"), stat.czxid, stat.ctime, stat.ephemeralOwner)
        for path, (data, stat) in _read_all(client.get_async, wanted)
    }
    listings = {}
    for parent in children.keys() & entries.keys():
        queue = sorted((entries.get(child, QueueEntry(child)) for child in children[parent]), key=lambda each: each.token or 0)
        listings[parent] = Listing(entries[parent].identifier, tuple(queue))
    return [lock_state(path, listings) for path in paths]


def _is_queued(name: str) -> bool:
    return bool(lock_path(f"/parent/{name}") or KAZOO_LEASE.fullmatch(name))


def _read_all(read: Callable[[str], Any], paths: Sequence[str]) -> Iterator[tuple[str, Any]]:
    """Yield each path that exists and is readable, with the result of kazoo's asynchronous method `read`."""
    for path, pending in pipelined(read, paths):
        with suppress(NoNodeError, NoAuthError):
            yield path, pending.get(timeout=_REPLY_TIMEOUT_S)
