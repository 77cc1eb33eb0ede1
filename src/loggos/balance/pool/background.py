"""Runs a pool's background tasks: discovery, health checks and probes.

A pool that is used from asyncio runs them in the caller's loop. One that is used from threads gets a daemon thread with its own
loop. Nothing starts until there is work. A pool that outlives its loop, as with a second `asyncio.run`, moves to the next one.

Every task is referenced until it ends, unexpected exceptions are logged, and `close` leaves no task or thread behind.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Final

POOL_STOP_TIMEOUT_S: Final = 5.0  # wait for a closed pool's background thread; it is a daemon, so it blocks no exit

log = logging.getLogger("loggos.balance")
Work = Callable[[], Coroutine[Any, Any, None]]


class BackgroundLoop:
    """Runs one pool's background tasks, such as health checks, in the caller's event loop or in a thread of its own."""

    def __init__(self, name: str, on_closed: Callable[[], None]) -> None:
        """Create a runner for background tasks, such as health checks, without starting an event loop or a thread yet.

        `on_closed` is called in the event loop when the runner is closed, after its tasks are cancelled.
        """
        self._name = name
        self._on_closed = on_closed
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._thread_id: int | None = None  # the thread that runs the loop
        self._tasks: dict[asyncio.Task[None], None] = {}

    def start_in_loop(self) -> bool:
        """Use the caller's running event loop for the background tasks.

        Return False, and do nothing, if they already have one.
        """
        if self._loop is not None and not self._loop.is_closed():
            return False
        with self._lock:
            if self._loop is not None and not self._loop.is_closed():
                return False
            self._tasks.clear()
            self._loop = asyncio.get_running_loop()
            self._thread = None
            self._thread_id = threading.get_ident()
            return True

    def start_in_thread(self) -> bool:
        """Start a thread with an event loop for the background tasks. Return False, and do nothing, if they already have one."""
        if self._loop is not None and not self._loop.is_closed():
            return False
        with self._lock:
            if self._loop is not None and not self._loop.is_closed():
                return False
            self._tasks.clear()
            loop = asyncio.new_event_loop()
            self._thread = threading.Thread(target=_run, args=(loop,), name=f"loggos pool {self._name}", daemon=True)
            self._thread.start()
            self._loop = loop
            self._thread_id = self._thread.ident
            return True

    @property
    def running(self) -> bool:
        """Whether the background tasks have an event loop that has not been closed."""
        return self._loop is not None and not self._loop.is_closed()

    def spawn(self, work: Work) -> None:
        """Start the coroutine function `work` as a background task, from any thread.

        Does nothing if no event loop was started.
        """
        loop = self._loop
        if loop is None or loop.is_closed():
            return
        if threading.get_ident() == self._thread_id:
            self._spawn(work)
            return
        try:
            loop.call_soon_threadsafe(self._spawn, work)
        except RuntimeError:  # the loop has just been closed
            return

    def _spawn(self, work: Work) -> None:
        task = asyncio.get_running_loop().create_task(work(), name=f"loggos pool {self._name}")
        self._tasks[task] = None
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            log.error("pool %s: a background task failed", self._name, exc_info=error)

    async def aclose(self) -> None:
        """Cancel a pool's background tasks, and stop their thread if they have one, without blocking the caller's event loop."""
        if self._loop is asyncio.get_running_loop():
            self._loop = None
            await self._cancel_all()
        elif self._loop is not None:
            await asyncio.to_thread(self.close)

    def close(self) -> None:
        """Cancel a pool's background tasks, and stop their thread if they have one.

        If they run in the application's own event loop, this does not wait for them to end.
        """
        with self._lock:
            loop, self._loop = self._loop, None
            thread, self._thread = self._thread, None
        if loop is None or loop.is_closed():
            return
        if thread is None:
            loop.call_soon_threadsafe(self._cancel_soon)
        elif thread is not threading.current_thread():
            asyncio.run_coroutine_threadsafe(self._cancel_all(), loop).result(POOL_STOP_TIMEOUT_S)
            loop.call_soon_threadsafe(loop.stop)
            thread.join(POOL_STOP_TIMEOUT_S)

    def _cancel_soon(self) -> None:
        for task in list(self._tasks):
            task.cancel()
        self._on_closed()

    async def _cancel_all(self) -> None:
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._on_closed()


def _run(loop: asyncio.AbstractEventLoop) -> None:
    """Run `loop` in this thread until it is stopped, then close it."""
    asyncio.set_event_loop(loop)
    try:
        loop.run_forever()
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.run_until_complete(loop.shutdown_default_executor())
    finally:
        loop.close()
