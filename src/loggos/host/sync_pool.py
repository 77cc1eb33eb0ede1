"""Threads that sync several files at the same time: a disk takes what comes together in fewer steps than one after another.

A sync that hangs keeps no process from ending, so the threads are daemons, which those of an executor are not.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from typing import Generic, TypeVar

File = TypeVar("File")
Outcome = TypeVar("Outcome")


class SyncPool(Generic[File, Outcome]):
    """`sync` is called for each file, in some thread. One caller at a time."""

    def __init__(self, sync: Callable[[File], Outcome], threads: int) -> None:
        self._sync, self._threads = sync, threads
        self._files: SimpleQueue[tuple[int, File] | None] = SimpleQueue()
        self._done: SimpleQueue[tuple[int, Outcome]] = SimpleQueue()
        for number in range(threads):
            threading.Thread(target=self._work, name=f"loggos-sync-{number}", daemon=True).start()

    def _work(self) -> None:
        while (taken := self._files.get()) is not None:
            self._done.put((taken[0], self._sync(taken[1])))
            del taken  # its bytes are not kept while this thread waits

    def all(self, files: Sequence[File]) -> list[Outcome]:
        """What came of each."""
        for numbered in enumerate(files):
            self._files.put(numbered)
        done = dict([self._done.get() for _ in files])
        return [done[position] for position in range(len(files))]

    def stop(self) -> None:
        for _ in range(self._threads):
            self._files.put(None)
