"""The keeper: one thread per connection that watches over held locks and cleans up after places that were given up.

Rules: what is held is confirmed again and again (heartbeat.py); it is declared lost when that has not succeeded for the safe part of
the session timeout, even if this process slept meanwhile. Thousands of locks cost little: each is looked after when it is due.
A place that could not be removed is removed as soon as the connection allows. `on_lost` callbacks run here, one after another,
and may use the connection.
Must not know: what a lock is for.
"""

from __future__ import annotations

import heapq
import itertools
import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

from kazoo.exceptions import KazooException

from loggos.base.errors import LoggosError, OverloadedError
from loggos.base.limits import LOCKS_ABANDONED_MAX
from loggos.client.connection.driver import ThreadDriver, run_sync
from loggos.client.connection.heartbeat import SessionHeartbeat
from loggos.client.connection.session import UNKNOWN_OUTCOMES, ClientSession
from loggos.client.errors import OutcomeUnknown
from loggos.client.locking.lock_node import remove_nodes
from loggos.client.timeouts import now_s

_LOGGER = logging.getLogger("loggos.client")


class Monitored(Protocol):
    """What the keeper looks after."""

    @property
    def path(self) -> str: ...

    def look_after(self, time_s: float) -> float | None:
        """Do what is due at `time_s`; when to look again, or None when there is nothing left to look after."""
        ...


class LockWatchdog:
    """Starts its thread with the first thing to look after; ends it with `close`."""

    def __init__(self, session: ClientSession) -> None:
        self.session = session
        self._driver = ThreadDriver(session)
        self.heartbeat = SessionHeartbeat(session)
        self._monitored: list[
            tuple[float, int, Monitored]
        ] = []  # a heap: when to look, a number that decides between equals, after what
        self._numbers = itertools.count()
        self._state: tuple[int, int, bool] | None = None  # of the session, when all was looked after
        self._pending_removals: deque[tuple[str, str]] = deque()  # (parent, GUID) of places to remove
        self._callbacks: deque[Callable[[], None]] = deque()
        self._thread: threading.Thread | None = None

    def monitor(self, monitored: Monitored, time_s: float) -> None:
        """Look after it from then on, and whenever the connection comes or goes."""
        with self.session.changed:
            entry = (time_s, next(self._numbers), monitored)
            heapq.heappush(self._monitored, entry)
            if self._monitored[0] is entry:
                self._wake()

    def is_monitoring(self, path: str) -> bool:
        """Is the node there one of those that are looked after?"""
        with self.session.changed:
            return any(monitored.path == path for _, _, monitored in self._monitored)

    def remove_later(self, parent: str, guid: str) -> None:
        """Remove the place made under this GUID as soon as that can be done."""
        with self.session.changed:
            if self.session.closed:
                return
            if len(self._pending_removals) >= LOCKS_ABANDONED_MAX:
                raise OverloadedError(
                    f"{LOCKS_ABANDONED_MAX} places in queues wait for a connection to be removed: close this Cluster"
                )
            self._pending_removals.append((parent, guid))
            self._wake()

    def remove_node(self, parent: str, guid: str, path: str | None) -> Any:
        """Remove a place now if the connection allows, else as soon as it does. `path`: of its node, if it is known.

        What is given is kazoo's answer, which may be waited for; None: it is not removed yet.
        """
        if path is None or not self.session.connected:
            self.remove_later(parent, guid)
            return None
        removed = self.session.client.delete_async(path)
        removed.rawlink(lambda reply: self.remove_later(parent, guid) if isinstance(reply.exception, UNKNOWN_OUTCOMES) else None)
        return removed

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run a user's callback on the keeper's thread."""
        with self.session.changed:
            self._callbacks.append(callback)
            self._wake()

    def close(self) -> None:
        """Wait for the thread to end; the session must be closed already."""
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(self.session.operation_timeout_s)

    def _wake(self) -> None:
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="loggos-keeper", daemon=True)
            self._thread.start()
        self.session.changed.notify_all()

    def _run(self) -> None:
        while True:
            self._check_due()
            self._run_callbacks()
            self._remove_one()
            with self.session.changed:
                if self.session.closed and not self._monitored and not self._callbacks:
                    return
                if self._callbacks or (self._pending_removals and self.session.connected):
                    continue
                # A notification that arrived during this round woke no thread, so its cause is read here, under the lock.
                if self._session_state() == self._state:
                    self.session.changed.wait(max(self._monitored[0][0] - now_s(), 0.0) if self._monitored else None)

    def _session_state(self) -> tuple[int, int, bool]:
        return self.session.epoch, self.session.disconnects, self.session.connected

    def _check_due(self) -> None:
        for _, number, monitored in self._due():
            again_s = monitored.look_after(now_s())
            if again_s is not None:
                with self.session.changed:
                    heapq.heappush(self._monitored, (again_s, number, monitored))

    def _due(self) -> list[tuple[float, int, Monitored]]:
        with self.session.changed:
            state = self._session_state()
            if state != self._state:
                self._state = state
                due, self._monitored = self._monitored, []
                return due
            due, time_s = [], now_s()
            while self._monitored and self._monitored[0][0] <= time_s:
                due.append(heapq.heappop(self._monitored))
            return due

    def _run_callbacks(self) -> None:
        while self._callbacks:
            callback = self._callbacks.popleft()
            try:
                callback()
            except Exception:  # the user's code, not ours: the other locks must still be looked after
                _LOGGER.exception("a callback failed")

    def _remove_one(self) -> None:
        with self.session.changed:
            if not self._pending_removals or not self.session.connected:
                return
            parent, guid = self._pending_removals[0]
        try:
            run_sync(remove_nodes(self._driver, parent, guid))
        except OutcomeUnknown:
            return  # it stays first in line; the loop waits for the connection
        except (KazooException, LoggosError):
            _LOGGER.exception("a place under %s could not be removed; it goes when this session ends", parent)
        self._pending_removals.popleft()
