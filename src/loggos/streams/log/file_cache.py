"""The partitions' files that are open: so many at a time, those that were used last. A file is opened when somebody needs it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from loggos.base.interfaces import Environment, File
from loggos.base.limits import STREAMS_FILES_DIVISOR, STREAMS_FILES_MAX


class CachedFile:
    """A file, and how many use it now."""

    __slots__ = ("file", "path", "users")

    def __init__(self, path: str, file: File) -> None:
        self.path, self.file, self.users = path, file, 0


def files_max(env: Environment) -> int:
    """So many stay open when nobody uses them: a part of what the process may have open, for connections need the rest."""
    descriptors = env.descriptors()
    return STREAMS_FILES_MAX if descriptors is None else min(STREAMS_FILES_MAX, descriptors[1] // STREAMS_FILES_DIVISOR)


class FileCache:
    def __init__(self, env: Environment) -> None:
        self._env, self._open_max = env, files_max(env)
        self._cached: dict[str, CachedFile] = {}  # by path; the last one was used last

    @property
    def count(self) -> int:
        return len(self._cached)

    async def acquire(self, path: str, *, create: bool = False) -> CachedFile:
        """The open file; `give_back` it. FileNotFoundError, StorageError, OutOfSpaceError."""
        cached = self._cached.pop(path, None)
        if cached is None:
            file = await self._env.disk.open(path, create=create)
            cached = self._cached.pop(path, None)  # somebody else may have been faster
            if cached is not None:
                self._close(file)
            else:
                cached = CachedFile(path, file)
        self._cached[path] = cached
        cached.users += 1
        return cached

    def release(self, cached: CachedFile) -> None:
        cached.users -= 1
        if self._cached.get(cached.path) is not cached:
            if not cached.users:
                self._close(cached.file)
        elif len(self._cached) > self._open_max:
            self._close_oldest()

    @asynccontextmanager
    async def use(self, path: str, *, create: bool = False) -> AsyncIterator[File]:
        """For as long as the block lasts. FileNotFoundError, StorageError."""
        cached = await self.acquire(path, create=create)
        try:
            yield cached.file
        finally:
            self.release(cached)

    def forget(self, path: str) -> None:
        """It is removed: who has it keeps it until it is given back."""
        cached = self._cached.pop(path, None)
        if cached is not None and not cached.users:
            self._close(cached.file)

    def _close_oldest(self) -> None:
        for cached in self._cached.values():
            if not cached.users:
                del self._cached[cached.path]
                self._close(cached.file)
                return

    def _close(self, file: File) -> None:
        self._env.spawner.spawn(file.close(), "close-partition-file")
