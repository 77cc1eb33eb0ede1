"""`DistributedLock(hosts)`, `acquire()`, `release()`: the interface of a well-known example, made correct.

Rules
- Words mean what they mean for `threading.Lock`. Several threads may share one object, they exclude each other.
- Owned by the thread that acquired it: only that thread may release it, and a second `acquire` by it raises where it would wait:
  for itself.
- A worker of a thread pool owns nothing, since whoever gave it `acquire` as a job (`asyncio.to_thread`) finds another worker for
  `release`. What such a job acquired any thread may release. So it is when the owner has ended (connection/ownership.py).
- Another process, forked or sent a copy, has the lock, not the hold: it connects anew.
- A failed or timed-out `acquire` leaves nothing behind. A lock that was lost is said to be lost, at `check()` or at the latest at
  `release()`: never silently. That no server is in reach is an error, never False.
"""

from __future__ import annotations

import os
import threading
import weakref
from functools import partial
from types import TracebackType
from typing import Any

from loggos.client.cluster import Cluster, connect
from loggos.client.connection.ownership import Caller, current_caller, is_unowned
from loggos.client.errors import LockError, LockTimeout, NotHeld, Unreachable
from loggos.client.locking.held import Held
from loggos.client.timeouts import accepts_timeout_s, parse_acquire_timeout


class DistributedLock:
    """A lock among all processes that name the same servers and path. Connects at the first `acquire`.

    `timeout`: of the session; if this process dies the lock is free after it. Other options are those of `connect`.
    """

    @accepts_timeout_s
    def __init__(
        self, hosts: str = "localhost:2181", path: str = "/locks/default", *, timeout: float = 10.0, **options: Any
    ) -> None:
        self.hosts, self.path, self.timeout_s = hosts, path, timeout
        self._options = options
        self._reset()
        _INSTANCES.add(self)

    def _reset(self) -> None:
        """Neither connected nor held."""
        self._connecting: list[threading.Lock] = []  # see `_one_by_one`
        self._cluster: Cluster | None = None
        self._holds: dict[Caller, Held] = {}  # by who acquired it

    @accepts_timeout_s
    def acquire(self, blocking: bool | float | None = True, timeout: float | None = None) -> bool:
        """Wait for the lock: True when held; False when `timeout` seconds passed, or at once with `blocking=False`.

        ConnectError when no server answers. `acquire(5)` waits for 5 seconds, too.
        """
        return self._acquire(parse_acquire_timeout(blocking, timeout))

    def release(self) -> None:
        """Release. NotHeld when this thread does not hold it; LockLost when it had been lost meanwhile."""
        self._pop_hold().release()

    def locked(self) -> bool:
        """Does anybody hold the lock, here or elsewhere? A look at what others may change at once."""
        return self._connected(None).lock(self.path).locked()

    @property
    def token(self) -> int:
        """The fencing token of the current hold."""
        return self.held.token

    @property
    def held(self) -> Held:
        """The current hold, with its guarded writes and `on_lost`; false once it is lost, so that `while lock.held:` ends."""
        return self._holds[self._owner()]

    def check(self) -> None:
        """Return while surely held; LockLost otherwise."""
        self.held.check()

    def close(self) -> None:
        """End the connection; if the lock was held it is free for others at once. The next `acquire` connects again."""
        with self._connect_lock():
            cluster, self._cluster = self._cluster, None
            for job in self._pool_jobs():
                del self._holds[job]  # it was perhaps given up: nobody would ever release it
        if cluster is not None:
            cluster.close()

    def __reduce__(self) -> tuple[Any, ...]:
        """Sent to another process it is the same lock, which is not held there."""
        return partial(DistributedLock, self.hosts, self.path, timeout=self.timeout_s, **self._options), ()

    def __repr__(self) -> str:
        return f"<DistributedLock {self.path} at {self.hosts}>"

    def __enter__(self) -> DistributedLock:
        self._acquire(None)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            held = self._pop_hold()
        except NotHeld:
            if error is None:  # an error of the block says more than this one; a forked child leaves it by sys.exit()
                raise
        else:
            held.__exit__(kind, error, trace)

    def _acquire(self, seconds: float | None) -> bool:
        caller = current_caller()
        if seconds == 0 and self._holds.get(caller):
            return False
        self._check_not_held(caller, "this thread")
        try:
            held = self._connected(seconds).lock(self.path).acquire(timeout=seconds)
        except Unreachable:
            raise
        except LockTimeout:
            return False
        if not isinstance(caller, threading.Thread):
            try:
                for job in self._pool_jobs():
                    self._check_not_held(job, "another job of this pool of threads")
            except LockError:
                held.release()
                raise
        self._holds[caller] = held
        return True

    def _pool_jobs(self) -> list[Caller]:
        return [caller for caller in tuple(self._holds) if not isinstance(caller, threading.Thread)]

    def _check_not_held(self, caller: Caller, holder: str) -> None:
        held = self._holds.get(caller)
        if held is None:
            return
        if held:
            raise LockError(f"{holder} holds the lock at {self.path} already: release it first, it is not re-entrant")
        raise LockError(f"{holder} held the lock at {self.path} and lost it: call release(), which says so, then acquire again")

    def _pop_hold(self) -> Held:
        return self._holds.pop(self._owner())

    def _owner(self) -> Caller:
        """In whose name this thread may speak. NotHeld: in nobody's."""
        caller = current_caller()
        if caller in self._holds:
            return caller
        for owner in (*self._pool_jobs(), *tuple(self._holds)):
            if is_unowned(owner):
                return owner
        raise NotHeld(
            f"this thread does not hold the lock at {self.path}: acquire it first; only the thread that did may release it, "
            "and a forked process holds nothing of its parent's"
        )

    def _connect_lock(self) -> threading.Lock:
        """For connecting. Made when it is needed: gevent replaces the locks of threads after a preloaded application was loaded,
        and an old one would stop all its tasks.
        """
        if not self._connecting:
            self._connecting.append(threading.Lock())
        return self._connecting[0]

    def _connected(self, timeout: float | None) -> Cluster:
        with self._connect_lock():
            if self._cluster is None:
                options = dict(self._options)
                if timeout is not None:
                    options.setdefault("connect_timeout", max(timeout, 1.0))
                self._cluster = connect(self.hosts, timeout=self.timeout_s, **options)
            return self._cluster


_INSTANCES: weakref.WeakSet[DistributedLock] = weakref.WeakSet()


def _reset_all() -> None:
    for lock in tuple(_INSTANCES):
        lock._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_all)
