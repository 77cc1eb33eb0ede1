"""Overlaps blocking requests in threads, while their caller receives the results and errors in order.

Nothing waits for a thread unless the caller asks for its result, so Ctrl-C ends a program even if a server does not respond.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from itertools import chain, groupby, islice, takewhile
from threading import Thread
from typing import Final

REQUESTS_AHEAD_MAX: Final = 8  # each may need a connection, and further ones would only wait for the client's CPU


def start_in_thread[T](work: Callable[[], T]) -> Callable[[], T]:
    """Start `work` in a thread, and return a function that waits for its result. An exit does not wait."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    try:
        Thread(target=run, name="loggos-run-ahead", daemon=True).start()
    except RuntimeError:  # as in an `atexit` handler
        return work
    return future.result


def run_ahead[T, R](work: Callable[[T], R], things: Iterable[T]) -> Iterator[tuple[T, Callable[[], R]]]:
    """Yield each thing with a function that waits for the result of `work(thing)`, while threads work on the next things.

    The caller must call each function before it takes the next. The work on a single thing is left to that function.
    """
    things = iter(things)
    first = list(islice(things, 2))
    if len(first) < 2:
        yield from [(thing, partial(work, thing)) for thing in first]
        return
    pending = deque[tuple[T, Callable[[], R]]]()
    for thing in chain(first, things):
        pending.append((thing, start_in_thread(partial(work, thing))))
        if len(pending) == REQUESTS_AHEAD_MAX:
            yield pending.popleft()
    yield from pending


def _levels[T](things: Iterable[T], path_of: Callable[[T], str]) -> Iterator[Iterator[T]]:
    return (level for _, level in groupby(things, lambda thing: path_of(thing).count("/") if path_of(thing) != "/" else 0))


def run_by_level[T, R](
    work: Callable[[T], R], things: Iterable[T], path_of: Callable[[T], str]
) -> Iterator[tuple[T, Callable[[], R]]]:
    """Like `run_ahead`, for changes of distinct paths. Only neighbours of equal depth overlap, as neither contains the other."""
    for level in _levels(things, path_of):
        yield from run_ahead(work, level)


def change_all[T](change: Callable[[T], object], things: Iterable[T], path_of: Callable[[T], str]) -> None:
    """Make changes as `run_by_level` does. After an error no further change begins, and it is raised once the others end."""
    errors: list[Exception] = []
    for level in _levels(things, path_of):
        for _, wait in run_ahead(change, takewhile(lambda _: not errors, level)):
            try:
                wait()
            except Exception as error:
                errors.append(error)
        if errors:
            raise errors[0]
