"""What a recipe stands on: the parts that a Cluster hands to each of them, alike for threads and for asyncio."""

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
    """`steps`: how the caller waits; `call_soon`: where users' callbacks run, one after another."""

    session: ClientSession
    watchdog: LockWatchdog
    driver: Driver
    background: BackgroundTasks
    call_soon: Callable[[Callable[[], None]], None]
    # (caller, path) -> its `with` blocks: by which object each was entered, and what it holds
    open_blocks: dict[tuple[Hashable, str], list[tuple[object, Any]]] = field(default_factory=dict)
    _cache: dict[Hashable, Any] = field(default_factory=dict)
    _cache_lock: threading.Lock = field(default_factory=threading.Lock)

    def get_or_create(self, key: Hashable, make: Callable[[], Any]) -> Any:
        """What was made under this key, for things that live as long as their Cluster: asking for one in each request costs
        nothing."""
        self.session.check_usable()
        with self._cache_lock:
            if key not in self._cache:
                self._cache[key] = make()
            return self._cache[key]
