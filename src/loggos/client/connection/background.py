"""Where a Cluster's own work runs, such as following settings: in the user's event loop with asyncio, else in one daemon thread
with a loop of its own, started when there is something to do.

Rules: work ends with its Cluster; an error that nobody expected is logged, it never ends in silence. Users' callbacks do not run
here.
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
    """`spawn` from any thread; `close` after the session."""

    def __init__(self, session: ClientSession, driver: AsyncDriver | None = None) -> None:
        """`steps`: of the user's loop; None: a thread of our own."""
        self._session = session
        self._driver = driver
        self._start_lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stop: asyncio.Event | None = None
        self._tasks: set[Future[None]] = set()

    def driver(self) -> AsyncDriver:
        """The steps of the loop in which work runs."""
        self._session.check_usable()  # before the lock: after a fork it may be held by a thread that is not there
        with self._start_lock:
            if self._driver is None:
                started: Future[AsyncDriver] = Future()
                self._thread = threading.Thread(target=self._run, args=(started,), name="loggos-background", daemon=True)
                self._thread.start()
                self._driver = started.result()
            return self._driver

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        running = asyncio.run_coroutine_threadsafe(work, self.driver().loop)
        self._tasks.add(running)
        running.add_done_callback(self._on_task_done)

    def close(self) -> None:
        """End all work. A thread of our own is waited for; in the user's loop it ends at its next turn."""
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
            _LOGGER.error("background work of the client failed", exc_info=error)

    def _run(self, started: Future[AsyncDriver]) -> None:
        asyncio.run(self._main(started))

    async def _main(self, started: Future[AsyncDriver]) -> None:
        self._stop = asyncio.Event()
        started.set_result(AsyncDriver(self._session, asyncio.get_running_loop()))
        await self._stop.wait()
