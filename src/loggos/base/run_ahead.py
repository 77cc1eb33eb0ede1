"""Overlaps blocking requests in threads, while their caller receives the results and errors in order."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cache, partial
from itertools import chain, groupby, islice
from threading import Lock
from typing import Final

REQUESTS_AHEAD_MAX: Final = 8  # each may need a connection, and further ones would only wait for the client's CPU


def start[T](pool: ThreadPoolExecutor, work: Callable[[], T]) -> Callable[[], T]:
    """Start `work` in a thread, and return a function that waits for its result.

    A pool refuses work once the main thread has ended, as in an `atexit` handler, or if it cannot start a thread. The returned
    function then does the work itself, unless another thread of the pool has done it.
    """
    lock = Lock()
    result = cache(work)

    def run_once() -> T:
        with lock:
            return result()

    try:
        return pool.submit(run_once).result
    except RuntimeError:
        return run_once


def run_ahead[T, R](work: Callable[[T], R], things: Iterable[T]) -> Generator[tuple[T, Callable[[], R]]]:
    """Yield each thing with a function that waits for the result of `work(thing)`, while threads work on the next things.

    Closing the generator waits for the work that has begun. The work on a single thing is left to that function.
    """
    things = iter(things)
    first = list(islice(things, 2))
    if len(first) < 2:
        yield from [(thing, partial(work, thing)) for thing in first]
        return
    pending = deque[tuple[T, Callable[[], R]]]()
    with ThreadPoolExecutor(REQUESTS_AHEAD_MAX) as pool:
        for thing in chain(first, things):
            pending.append((thing, start(pool, partial(work, thing))))
            if len(pending) == REQUESTS_AHEAD_MAX:
                yield pending.popleft()
        yield from pending


def run_by_level[T, R](
    work: Callable[[T], R], things: Iterable[T], path_of: Callable[[T], str]
) -> Generator[tuple[T, Callable[[], R]]]:
    """Like `run_ahead`, for changes of distinct paths. Only neighbours of equal depth overlap, as neither contains the other."""
    for _, level in groupby(things, lambda thing: path_of(thing).count("/") if path_of(thing) != "/" else 0):
        yield from run_ahead(work, level)


def change_all[T](change: Callable[[T], object], things: Iterable[T], path_of: Callable[[T], str]) -> None:
    """Make changes as `run_by_level` does. After the first error no further change begins, and that error is raised."""
    with closing(run_by_level(change, things, path_of)) as changes:
        for _, wait in changes:
            wait()
