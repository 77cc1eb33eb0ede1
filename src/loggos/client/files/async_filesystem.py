"""The asyncio wrapper of `LoggosFileSystem`, with awaitable versions of the same methods.

Each call runs in a thread, where it runs to completion even if the awaiting task is cancelled.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from loggos.client.connection.awaitable_context import AwaitableContext
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.locking.held import BaseHeld


class _AsyncProxy:
    """Wraps the object `sync`, and makes its blocking methods awaitable by running them in a thread."""

    def __init__(self, sync: Any) -> None:
        self.sync = sync

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        if name.startswith("_") or not callable(getattr(type(self.sync), name, None)):
            raise AttributeError(f"{name} is not an awaitable method: read attributes from `.sync`")
        return partial(asyncio.to_thread, getattr(self.sync, name))


class AsyncFile(_AsyncProxy):
    """An open file with awaitable `read`, `write`, `flush` and `close`. It supports `async with` and `async for`."""

    def __aiter__(self) -> AsyncIterator[Any]:
        return _iterate_in_thread(lambda: iter(self.sync))

    async def __aenter__(self) -> AsyncFile:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        await asyncio.to_thread(self._leave, kind is not None)

    def _leave(self, has_failed: bool) -> None:
        """Close the underlying blocking file. With `has_failed`, make it discard the written data instead of publishing it.

        The file is closed by a `with` block that raises, because a writer beneath text or compression wrappers can detect a
        failure only by inspecting its own thread's stack.
        """
        if not self.sync.closed:
            with suppress(asyncio.CancelledError), self.sync:
                if has_failed:
                    raise asyncio.CancelledError


class AsyncFileSystem(_AsyncProxy):
    """Offers every method of LoggosFileSystem as a coroutine, as in `await fs.cat_file(path)`.

    Pass `fs.sync` to libraries that expect an fsspec file system.
    """

    sync: LoggosFileSystem

    def open(self, path: str, mode: str = "rb", **options: Any) -> AwaitableContext[AsyncFile]:
        """Open a file. Use the result with `await` or `async with`."""

        async def opened() -> AsyncFile:
            return AsyncFile(await asyncio.to_thread(self.sync.open, path, mode, **options))

        return AwaitableContext(opened())

    def stream(self, path: str, start: int | None = None, end: int | None = None) -> AsyncIterator[bytes]:
        """Yield the bytes of a file from offset `start` to `end` in chunks, for `async for`."""
        return _iterate_in_thread(partial(self.sync.stream, path, start, end))

    def walk(self, path: str, **options: Any) -> AsyncIterator[Any]:
        """Yield each directory with its subdirectories and files."""
        return _iterate_in_thread(partial(self.sync.walk, path, **options))

    def fenced(self, lock: str | BaseHeld, token: int | None = None) -> AsyncFileSystem:
        """Return a view of this file system whose changes raise LockLost unless `lock` is held when they take effect."""
        return AsyncFileSystem(self.sync.fenced(lock, token))


async def _iterate_in_thread(begin: Callable[[], Iterator[Any]]) -> AsyncIterator[Any]:
    items = await asyncio.to_thread(begin)
    while (item := await asyncio.to_thread(next, items, None)) is not None:
        yield item
