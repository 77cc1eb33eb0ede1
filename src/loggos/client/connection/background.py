"""Runs a client's background tasks, such as refreshing a watched configuration.

With an asyncio client they run in the user's event loop. Otherwise they run in one daemon thread with its own loop, which starts
with the first task. User callbacks never run on that thread. Tasks end when the client is closed, and unexpected exceptions are
logged.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any

from loggos.client.connection.async_driver import AsyncDriver
from loggos.client.connection.session import ClientSession

_LOGGER = logging.getLogger("loggos.client")


class BackgroundTasks:
    """The background asyncio tasks of one client. Call `spawn` from any thread, and `close` after the session was closed."""

    def __init__(self, session: ClientSession, driver: AsyncDriver | None = None) -> None:
        """Prepare to run tasks in the user's event loop, `driver.loop`, or in a dedicated thread if `driver` is None."""
        self._session = session
        self._driver = driver
        self._start_lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stop: asyncio.Event | None = None
        self._tasks: set[Future[None]] = set()

    def driver(self) -> AsyncDriver:
        """Return the object through which background tasks send ZooKeeper requests.

        The first call starts their thread, if needed.
        """
        self._session.check_usable()  # first, because after a fork the lock may be held by a thread that does not exist
        with self._start_lock:
            if self._driver is None:
                started: Future[AsyncDriver] = Future()
                self._thread = threading.Thread(target=self._run, args=(started,), name="loggos-background", daemon=True)
                self._thread.start()
                self._driver = started.result()
            return self._driver

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Start a coroutine as a background task. Thread-safe."""
        running = asyncio.run_coroutine_threadsafe(work, self.driver().loop)
        self._tasks.add(running)
        running.add_done_callback(self._on_task_done)

    def close(self) -> None:
        """Cancel all background tasks.

        If they run in a dedicated thread, wait for it to end; tasks in the user's loop are not awaited.
        """
        for running in tuple(self._tasks):
            running.cancel()
        if self._thread is not None and self._thread is not threading.current_thread():
            assert self._driver is not None and self._stop is not None
            self._driver.post(self._stop.set)
            self._thread.join(self._session.operation_timeout_s)

    def _on_task_done(self, running: Future[None]) -> None:
        self._tasks.discard(running)
        error = None if running.cancelled() else running.exception()
        if error is not None and not self._session.closed:
            _LOGGER.error("a background task of the client failed", exc_info=error)

    def _run(self, started: Future[AsyncDriver]) -> None:
        asyncio.run(self._main(started))

    async def _main(self, started: Future[AsyncDriver]) -> None:
        self._stop = asyncio.Event()
        started.set_result(AsyncDriver(self._session, asyncio.get_running_loop()))
        await self._stop.wait()
