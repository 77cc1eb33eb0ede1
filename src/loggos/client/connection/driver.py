"""The `Driver` interface, which lets one implementation of a recipe serve both threads and asyncio.

A recipe is a coroutine that awaits only its driver: for a reply, a connection or a wakeup. `ThreadDriver` blocks the calling
thread, so such a coroutine never suspends and `run_sync` can call it like a function. That keeps one stack and one traceback, and
KeyboardInterrupt behaves as usual. `AsyncDriver` (async_driver.py) suspends on the event loop instead.

To wait for a watch, a recipe creates a `Wakeup`, passes its `notify` to kazoo, and reads the state again after `wait`. kazoo
calls the watcher for an event, and also when the connection is lost. Cleanup belongs in `except BaseException` or `finally`, so
that it covers both cancellation and interrupts.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine, Hashable
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol, TypeVar

from loggos.client.connection.ownership import current_caller
from loggos.client.connection.session import ClientSession
from loggos.client.timeouts import now_s

T = TypeVar("T")


class Wakeup(Protocol):
    """An event for one waiter, which also fires when the session changes its state. It stays set until `clear`."""

    def notify(self, *_: object) -> None:
        """Set the event, from any thread. Arguments are ignored, so that this method can be a kazoo watcher."""
        ...

    def clear(self) -> None:
        """Reset the event."""

    async def wait(self, deadline_s: float | None) -> bool:
        """Wait for the event. Return False if the deadline passes first. Raises ConnectError if the session is closed."""
        ...


class Driver(Protocol):
    """The operations of a recipe that may wait. Deadlines are on the clock of `now_s`, and None means no deadline."""

    @property
    def session(self) -> ClientSession: ...

    async def call(self, start: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call an asynchronous kazoo method and return its result. Raises as `ClientSession.call` does."""
        ...

    async def wait_for_reply(self, pending: Any) -> Any:
        """Return the result of a request that was already sent, which allows pipelining. Raises as `call` does."""
        ...

    async def wait_connected(self, deadline_s: float | None) -> bool:
        """Wait until connected. Return False if the deadline passes first. Raises ConnectError if the session is unusable."""
        ...

    async def run_blocking(self, function: Callable[[], T]) -> T:
        """Return the result of a blocking function. With asyncio this takes a thread, so use it only for rare work."""
        ...

    def new_wakeup(self) -> Wakeup:
        """Create a `Wakeup` for this kind of driver."""

    def new_mutex(self) -> AbstractAsyncContextManager[object]:
        """Create a mutex that admits one thread or task at a time."""
        ...

    def caller(self) -> Hashable:
        """Return the calling thread, pool job or task (see ownership.py)."""
        ...


class ChangeNotifier:
    """A condition variable for any number of waiters. It can be notified from any thread."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._wakeups: set[Wakeup] = set()

    def notify_all(self) -> None:
        """Make all waiters evaluate their conditions again."""
        for wakeup in tuple(self._wakeups):
            wakeup.notify()

    async def wait_for(self, condition: Callable[[], bool], deadline_s: float | None) -> bool:
        """Wait until `condition()` is true. Return False if the deadline passes first."""
        wakeup = self._driver.new_wakeup()
        self._wakeups.add(wakeup)
        try:
            while not condition():
                if not await wakeup.wait(deadline_s):
                    return False
                wakeup.clear()
            return True
        finally:
            self._wakeups.discard(wakeup)


def run_sync(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that awaits only a `ThreadDriver` to completion in this thread, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    coroutine.close()
    raise AssertionError("a coroutine suspended in run_sync: it must await only its ThreadDriver")


class ThreadDriver:
    """A `Driver` that blocks the calling thread. Threads may share one."""

    def __init__(self, session: ClientSession) -> None:
        self.session = session

    async def call(self, start: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        return self.session.call(start, *args, **kwargs)

    async def wait_for_reply(self, pending: Any) -> Any:
        return self.session.result(pending)

    async def wait_connected(self, deadline_s: float | None) -> bool:
        return self.session.wait_connected(deadline_s)

    async def run_blocking(self, function: Callable[[], T]) -> T:
        return function()

    def new_wakeup(self) -> Wakeup:
        return _ThreadWakeup(self.session)

    def new_mutex(self) -> AbstractAsyncContextManager[object]:
        return _ThreadMutex()

    def caller(self) -> Hashable:
        return current_caller()


class _ThreadMutex:
    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class _ThreadWakeup:
    def __init__(self, session: ClientSession) -> None:
        self._session = session
        self._notified = threading.Event()

    def notify(self, *_: object) -> None:
        self._notified.set()

    def clear(self) -> None:
        self._notified.clear()

    async def wait(self, deadline_s: float | None) -> bool:
        self._session.listeners.add(self.notify)
        try:
            self._session.check_usable()
            notified = self._notified.wait(None if deadline_s is None else max(deadline_s - now_s(), 0.0))
            self._session.check_usable()
            return notified
        finally:
            self._session.listeners.discard(self.notify)
