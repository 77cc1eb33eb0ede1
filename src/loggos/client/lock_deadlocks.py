"""Finds cycles in the wait-for graph of locks. This module does no I/O.

A vertex is a client: a session together with an identifier. A waiter has an edge to every holder of its lock. That is also true
of a reader that waits while readers hold the lock, because it is queued behind a writer that waits for all of them.

Znodes do not show threads, so a cycle is a deadlock only if each client waits in the thread that holds its lock:

- A client that waits for itself is taken for two threads, and so is a reader that waits for a lock that it already reads.
- A client that waits in several places certainly has threads. Its cycles are marked, because they often dissolve.
- Semaphores are left out, because any one holder can admit a waiter. So are leader latches, whose candidates do not block.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import islice, pairwise
from typing import Final

import msgspec

from loggos.client.lock_inspection import LockState, QueueEntry

DEADLOCKS_MAX: Final = 20  # each costs one search of the graph
_Client = tuple[int, str]


class Wait(msgspec.Struct, frozen=True):
    """An edge of the wait-for graph: `waiter` cannot get the lock at `path` before `holder` releases it."""

    path: str
    waiter: QueueEntry
    holder: QueueEntry

    def __str__(self) -> str:
        return f"{self.waiter.label} waits for {self.path}, which {self.holder.label} holds"


class Deadlock(msgspec.Struct, frozen=True):
    """A cycle, in which each holder is the next waiter. With `has_threads`, one of its clients is known to have several."""

    waits: tuple[Wait, ...]
    has_threads: bool

    @property
    def paths(self) -> list[str]:
        """The paths of the locks in the cycle."""
        return sorted({wait.path for wait in self.waits})

    @property
    def since_ms(self) -> int:
        """The time of the latest request in the cycle."""
        return max(wait.waiter.created_ms or 0 for wait in self.waits)

    def __str__(self) -> str:
        caveat = ". One of these clients has several threads, so the cycle may dissolve" if self.has_threads else ""
        return "; ".join(map(str, self.waits)) + caveat


_Graph = dict[_Client, dict[_Client, Wait]]


def find_deadlocks(locks: Sequence[LockState]) -> list[Deadlock]:
    """Return up to DEADLOCKS_MAX cycles that have no client in common. Those without known threads come first."""
    blocking = sorted((lock for lock in locks if lock.kind not in ("semaphore", "election")), key=lambda lock: lock.path)
    return list(islice(_deadlocks(blocking), DEADLOCKS_MAX))


def lasting_deadlocks(locks: Sequence[LockState], read: Callable[[Sequence[str]], Sequence[LockState]]) -> list[Deadlock]:
    """Return the cycles among `locks` whose znodes are still in place when `read` describes their locks a second time.

    Locks are read one after another, so a single pass can combine waits that never existed at the same time.
    """
    found = find_deadlocks(locks)
    again = read(sorted({path for each in found for path in each.paths})) if found else ()
    holders = {entry.path for lock in again for entry in lock.holders}
    waiters = {entry.path for lock in again for entry in lock.waiters}
    return [each for each in found if all(wait.holder.path in holders and wait.waiter.path in waiters for wait in each.waits)]


def _client(entry: QueueEntry) -> _Client:
    return entry.session, entry.identifier


def _deadlocks(locks: Sequence[LockState]) -> Iterator[Deadlock]:
    wait_counts = Counter(_client(waiter) for lock in locks for waiter in lock.waiters if waiter.session)
    graph = _wait_for_graph(locks, set(wait_counts))
    for has_threads in (False, True):
        while cycle := _find_cycle({each: edges for each, edges in graph.items() if has_threads or wait_counts[each] == 1}):
            yield Deadlock(cycle, has_threads)
            for wait in cycle:
                del graph[_client(wait.waiter)]


def _wait_for_graph(locks: Sequence[LockState], waiting: set[_Client]) -> _Graph:
    """Return the edges between the clients that both hold and wait, since no other client can be in a cycle."""
    graph: _Graph = {_client(holder): {} for lock in locks for holder in lock.holders if _client(holder) in waiting}
    for lock in locks:
        holders = {_client(holder): holder for holder in lock.holders if _client(holder) in graph}
        for waiter in lock.waiters:
            client = _client(waiter)
            is_another_reader = waiter.is_shared and client in holders
            if client in graph and not is_another_reader:
                graph[client] |= {other: Wait(lock.path, waiter, holder) for other, holder in holders.items() if other != client}
    return graph


def _find_cycle(graph: _Graph) -> tuple[Wait, ...]:
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        clients = reversed(error.args[1])  # graphlib lists each vertex before the one that depends on it
        return tuple(graph[waiter][holder] for waiter, holder in pairwise(clients))
    return ()
