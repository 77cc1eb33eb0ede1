"""The shared objects, such as the ZooKeeper session, that a `Cluster` passes to each lock or other recipe that it creates."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Any

from loggos.client.connection.background import BackgroundTasks
from loggos.client.connection.driver import Driver
from loggos.client.connection.session import ClientSession
from loggos.client.locking.watchdog import LockWatchdog


@dataclass(slots=True)
class RecipeContext:
    """The objects that all recipes of one client share.

    `watchdog` monitors held locks. `driver` sends requests and waits, from threads or from asyncio. `background` runs background
    tasks, and `call_soon` schedules user callbacks, one at a time.
    """

    session: ClientSession
    watchdog: LockWatchdog
    driver: Driver
    background: BackgroundTasks
    call_soon: Callable[[Callable[[], None]], None]
    # (caller, path) -> the open `with` blocks, each as the object that was entered and its hold
    open_blocks: dict[tuple[Hashable, str], list[tuple[object, Any]]] = field(default_factory=dict)
    _cache: dict[Hashable, Any] = field(default_factory=dict)
    _cache_lock: threading.Lock = field(default_factory=threading.Lock)

    def get_or_create(self, key: Hashable, make: Callable[[], Any]) -> Any:
        """Return the object cached under `key`, calling `make` the first time.

        The object, such as a watched configuration, lasts as long as the client, so requesting it again is cheap.
        """
        self.session.check_usable()
        with self._cache_lock:
            if key not in self._cache:
                self._cache[key] = make()
            return self._cache[key]
