"""One logic for threads and for asyncio.

A recipe is written once, as coroutines that await nothing but *steps*: a request, a connection, a bell. `ThreadDriver` carries a step
out by blocking the calling thread, so that a coroutine over it never suspends, and `run` calls it like a function: one stack, one
traceback, and a KeyboardInterrupt arrives where it would in any function. `AsyncDriver` (async_driver.py) suspends on the event loop.
Rules: whoever waits for a watch makes a bell, hands `bell.ring` to kazoo, and looks again after `wait`: kazoo rings for an event,
and when the connection that held the watch breaks. Clean-up stands in `except BaseException` or `finally`: cancellation and
interrupts go the same way.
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
    """Wakes one waiter, also when the connection comes or goes. A ring that nobody waited for is kept until `clear`."""

    def notify(self, *_: object) -> None:
        """From any thread; as a watch it ignores the event."""
        ...

    def clear(self) -> None: ...

    async def wait(self, deadline_s: float | None) -> bool:
        """Until it rings: True; False when the deadline passed first. ConnectError when the connection was closed for good."""
        ...


class Driver(Protocol):
    """What can take time. Deadlines are on the clock of `now_s`."""

    @property
    def session(self) -> ClientSession: ...

    async def call(self, start: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """The answer to an asynchronous kazoo method; errors as `Session.call` has them."""
        ...

    async def wait_for_reply(self, pending: Any) -> Any:
        """The same for a call that was started already: several can be on their way at once."""
        ...

    async def wait_connected(self, deadline_s: float | None) -> bool:
        """Wait until connected. False when the deadline passed first; ConnectError when it never will be."""
        ...

    async def run_blocking(self, function: Callable[[], T]) -> T:
        """What a function gives that blocks; for what is asked once, not for each call."""
        ...

    def new_wakeup(self) -> Wakeup: ...

    def new_mutex(self) -> AbstractAsyncContextManager[object]:
        """For a block that one thread or task after another may enter."""
        ...

    def caller(self) -> Hashable:
        """Who calls (ownership.py)."""
        ...


class ChangeNotifier:
    """A change that others wait for. `tell` and `until` from any thread."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._wakeups: set[Wakeup] = set()

    def notify_all(self) -> None:
        """Something changed: whoever waits looks again."""
        for wakeup in tuple(self._wakeups):
            wakeup.notify()

    async def wait_for(self, condition: Callable[[], bool], deadline_s: float | None) -> bool:
        """Wait for the condition. False when the deadline passed first."""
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
    """Carry out steps over `ThreadDriver` in this thread, and give what they return."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    coroutine.close()
    raise AssertionError("steps of a thread were about to suspend: they await something else than Steps")


class ThreadDriver:
    """Steps that block the calling thread. Threads may share one."""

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
