"""A lock that is held: its token, whether it still is held, and writes that the server refuses once it is not.

Rules
- `token` is the creation zxid of the lock's znode: every later holder's is larger, and anyone can check it.
- The lock counts as held only for SAFE_SHARE of the session timeout after the last confirmation was *sent*: the server cannot
  expire the session before (it heard that request later than that, and a follower passes it on within half a tick). A process
  that slept, a connection that broke, a node that was deleted: `check()` raises LockLost before another can be the holder, on any
  clock that runs at the same speed here and there.
- One question confirms all that a session holds (connection/heartbeat.py); each node has a watch, and is seen anew
  on each new connection.
- That is a promise about time; the enforced one needs none: a guarded write carries a check of the lock's znode in the same
  multi, so the server itself refuses a holder that no longer is one. Works on every ZooKeeper.
- Lost stays lost, even if the connection comes back in time.
Source: Chubby, section 2.4 (sequencers); Kleppmann, "How to do distributed locking".
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import Any

from kazoo.exceptions import NoNodeError
from kazoo.protocol.states import EventType

from loggos.base.limits import FOREIGN_NODES_CHECKED_MAX
from loggos.client.connection.driver import run_sync
from loggos.client.connection.handler import inline_watcher
from loggos.client.connection.heartbeat import CONFIRM_SHARE
from loggos.client.errors import LockLost, NotHeld, OutcomeUnknown
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.guarded import GUARD_VERSION, AsyncGuardedTransaction, GuardedTransaction
from loggos.client.locking.lock_node import LockNode
from loggos.client.locking.node_names import ForeignNode, SuspectNode, incompatible_nodes, suspect_nodes
from loggos.client.timeouts import now_s

SAFE_SHARE = 2 / 3  # of the session timeout: the rest covers a follower's half tick of delay and clocks that differ in speed


class BaseHeld:
    """What is known of a place that is held, alike for threads and for asyncio. True while it is held."""

    def __init__(self, ground: RecipeContext, place: LockNode) -> None:
        self._context, self._watchdog, self._session, self._node = ground, ground.watchdog, ground.session, place
        self._confirmed_s = place.confirmed_s
        self._watched_on = self._seen_on = -1  # connections (by the breaks before them) on which its node was asked for, and seen
        self._queue_changed = place.naming.is_lock_queue  # since it was last looked at
        self._lost_reason: str | None = None
        self._released = False
        self._callbacks: list[Callable[[], None]] = []
        self._state_lock = threading.Lock()
        self._watch_node()
        self._watchdog.monitor(self, place.confirmed_s + self._session.timeout_s * CONFIRM_SHARE)
        self._update_lost_reason(now_s())  # the session may have ended just before it was kept

    @property
    def token(self) -> int:
        """The fencing token: larger for every later holder of the same lock."""
        return self._node.token

    @property
    def path(self) -> str:
        """The lock's own znode. It exists, with creation zxid `token`, exactly as long as the lock is held."""
        return self._node.path

    @property
    def full_path(self) -> str:
        """`path` as the server knows it: with the connection's chroot."""
        return f"{self._session.client.chroot or ''}{self.path}"

    @property
    def held(self) -> bool:
        """`check()` as a question."""
        return not self._released and not self._session.is_inherited and self._update_lost_reason(now_s()) is None

    def __bool__(self) -> bool:
        return self.held

    def __repr__(self) -> str:
        state = "released" if self._released else "held" if self.held else f"lost: {self._lost_reason}"
        return f"<{type(self).__name__} {self._node.parent}, token {self.token}, {state}>"

    def check(self) -> None:
        """Return while the lock is surely held; else raise LockLost (or NotHeld after `release`). Costs no request."""
        self._check_not_forked()
        if self._released:
            raise NotHeld(f"the lock at {self._node.parent} (token {self.token}) was released: acquire it again")
        reason = self._update_lost_reason(now_s())
        if reason is not None:
            raise self._lost_error(reason)

    def on_lost(self, callback: Callable[[], None]) -> None:
        """Call `callback` once if the lock gets lost before it is released (or is lost already).

        On the keeper's thread, or with asyncio in the loop.
        """
        with self._state_lock:
            if self._lost_reason is None:
                self._callbacks.append(callback)
                return
        self._context.call_soon(callback)

    def let_go(self) -> Any:
        """Release without a word if it had been lost. What is given may be waited for; None: nobody needs to."""
        return self._remove() if self._set_released() else None

    def _set_released(self) -> bool:
        """False: it was released before."""
        with self._state_lock:
            before, self._released = self._released, True
            return not before

    def _remove(self) -> Any:
        """The answer that may be waited for; None: nobody needs to wait."""
        return None if self.session_ended else self._watchdog.remove_node(self._node.parent, self._node.guid, self.path)

    async def _release(self) -> None:
        self._check_not_forked()
        reason = self._update_lost_reason(now_s())
        if not self._set_released():
            return
        removed = self._remove()
        if reason is None and removed is not None:
            try:
                await self._context.driver.wait_for_reply(removed)
            except NoNodeError:
                reason = "its znode was gone"
            except OutcomeUnknown:
                pass  # the keeper sees to it
        if reason is not None:
            raise self._lost_error(reason)

    def _check_not_forked(self) -> None:
        if self._session.is_inherited:
            raise NotHeld(
                f"the lock at {self._node.parent} is held by the process that this one was forked from: "
                "call loggos.connect() here, then acquire it"
            )

    # --- how it gets lost ------------------------------------------------------------------------------------------------

    def _update_lost_reason(self, time_s: float) -> str | None:
        if self._lost_reason is None and not self._released:
            if self.session_ended:
                self._mark_lost("its session ended")
            elif self._unconfirmed_too_long(time_s):
                silent_s = time_s - self._confirmed_s
                self._mark_lost(f"not confirmed by the server for {silent_s:.1f} s of a session of {self._session.timeout_s:g} s")
        return self._lost_reason

    @property
    def session_ended(self) -> bool:
        return self._session.closed or self._session.epoch != self._node.epoch

    def _refresh_confirmed_time(self) -> None:
        self._confirmed_s = max(self._confirmed_s, self._watchdog.heartbeat.confirmed_s(self._seen_on))

    def _unconfirmed_too_long(self, time_s: float) -> bool:
        self._refresh_confirmed_time()
        return time_s - self._confirmed_s >= self._session.timeout_s * SAFE_SHARE

    def _mark_lost(self, reason: str) -> None:
        with self._state_lock:
            if self._lost_reason is not None or self._released:
                return
            self._lost_reason = reason
            callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            self._context.call_soon(callback)

    def _on_guard_failed(self) -> LockLost:
        """The server refused the guard of a write."""
        self._mark_lost("the server refused a guarded write: its znode is gone")
        return self._lost_error(self._lost_reason or "released")

    def _lost_error(self, reason: str) -> LockLost:
        return LockLost(
            f"the lock at {self._node.parent} (token {self.token}) is lost: {reason}; another may hold it: stop, then acquire again"
        )

    # --- confirming -------------------------------------------------------------------------------------------------------

    def look_after(self, time_s: float) -> float | None:
        """The keeper's call: declare it lost when it is, have it confirmed when that is due."""
        if self._released or self._update_lost_reason(time_s) is not None:
            return None
        if self._session.connected:
            if self._watched_on != self._session.disconnects:
                self._watch_node()
            if self._queue_changed:
                self._watch_queue()
        again_s = max(time_s, self._confirmed_s) + self._watchdog.heartbeat.tick(time_s, self)
        return min(self._confirmed_s + self._session.timeout_s * SAFE_SHARE, again_s)

    def _watch_node(self) -> None:
        """See its node on this connection, and hear of its deletion at once."""
        self._watched_on = connection = self._session.disconnects

        def on_reply(reply: Any) -> None:
            if self.is_there(reply):
                self._refresh_confirmed_time()
                self._seen_on = connection

        self._session.client.exists_async(self.path, self._on_node_event).rawlink(on_reply)

    def _watch_queue(self) -> None:
        """See who stands in the queue, and hear of the next change."""
        self._queue_changed = False
        self._session.client.get_children_async(self._node.parent, self._on_queue_changed).rawlink(self._check_contenders)

    def _on_queue_changed(self, _: Any) -> None:
        """The queue has changed, or the connection was lost and the watch with it."""
        self._queue_changed = True

    def _check_contenders(self, reply: Any) -> None:
        """Whoever came after us and does not wait for us holds the lock as well: that must not stay unsaid."""
        if not reply.successful():
            self._queue_changed = True
            return
        for conflict in incompatible_nodes(reply.value, self._node.naming):
            self._on_foreign_node(conflict)
        for suspect in suspect_nodes(reply.value)[:FOREIGN_NODES_CHECKED_MAX]:
            proof = self._session.client.exists_async(self._node.parent + suspect.proof)
            proof.rawlink(partial(self._check_suspect, suspect))

    def _check_suspect(self, suspect: SuspectNode, reply: Any) -> None:
        if reply.successful() and suspect.is_proven_by(reply.value):
            self._on_foreign_node(suspect)

    def _on_foreign_node(self, conflict: ForeignNode) -> None:
        self._mark_lost(f"{conflict.name} has come into its queue, a node {conflict.origin}; {conflict.advice}")

    def is_there(self, answer: Any) -> bool:
        """Does the answer show the node as it was made? If not, the lock is lost; if none came, nothing is known."""
        if not answer.successful():
            return False
        stat = answer.value
        if stat is None or int(stat.czxid) != self.token or int(stat.version) != GUARD_VERSION:
            self._mark_lost("its znode was deleted or altered")
            return False
        return True

    @inline_watcher
    def _on_node_event(self, event: Any) -> None:
        """The watch on the node fired (or went with its connection)."""
        if event.type == EventType.DELETED:
            self._mark_lost("its znode was deleted")


class Held(BaseHeld):
    """What `lock.acquire()` gives. Whoever has the object holds the lock; it may be handed to other threads."""

    def transaction(self) -> GuardedTransaction:
        """Writes that are applied all together and only while this lock is held, checked by the server."""
        return GuardedTransaction(self._context.driver, self)

    def set(self, path: str, data: bytes, version: int = -1) -> Any:
        """Guarded write of an existing node; its new Stat. LockLost: stale holder. WriteRefused: no such node, other version."""
        transaction = self.transaction()
        transaction.set(path, data, version)
        return transaction.commit()[0]

    def create(self, path: str, data: bytes = b"") -> str:
        """Guarded creation of a node; its path."""
        transaction = self.transaction()
        transaction.create(path, data)
        return str(transaction.commit()[0])

    def delete(self, path: str, version: int = -1) -> None:
        """Guarded deletion of a node."""
        transaction = self.transaction()
        transaction.delete(path, version)
        transaction.commit()

    def release(self) -> None:
        """Let the next one in. LockLost when it had been lost before: what was done in its name may have overlapped.

        A second time it does nothing.
        While disconnected the node is removed as soon as the connection is back; at the latest it goes with the session.
        """
        run_sync(self._release())

    def __enter__(self) -> Held:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            self.release()
        except (LockLost, NotHeld):
            if error is None:  # an error of the block says more than this one
                raise


class AsyncHeld(BaseHeld):
    """The same for asyncio. The block of `async with` is cancelled as soon as the lock is lost, and raises LockLost then."""

    _task: asyncio.Task[Any] | None = None  # the task that is in the block
    _cancelled: int | None = None  # by the loss: how many cancellations of the task there had been before

    def transaction(self) -> AsyncGuardedTransaction:
        """Writes that are applied all together and only while this lock is held, checked by the server."""
        return AsyncGuardedTransaction(self._context.driver, self)

    async def set(self, path: str, data: bytes, version: int = -1) -> Any:
        """Guarded write of an existing node; its new Stat. LockLost: stale holder. WriteRefused: no such node, other version."""
        transaction = self.transaction()
        transaction.set(path, data, version)
        return (await transaction.commit())[0]

    async def create(self, path: str, data: bytes = b"") -> str:
        """Guarded creation of a node; its path."""
        transaction = self.transaction()
        transaction.create(path, data)
        return str((await transaction.commit())[0])

    async def delete(self, path: str, version: int = -1) -> None:
        """Guarded deletion of a node."""
        transaction = self.transaction()
        transaction.delete(path, version)
        await transaction.commit()

    async def release(self) -> None:
        """Let the next one in. LockLost when it had been lost before: what was done in its name may have overlapped.

        A second time it does nothing. A task that is cancelled meanwhile has released it all the same.
        """
        await self._release()

    async def __aenter__(self) -> AsyncHeld:
        self._task = asyncio.current_task()
        self.on_lost(self._cancel)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        task, self._task = self._task, None
        by_loss = False
        if self._cancelled is not None:
            assert task is not None
            by_loss = task.uncancel() <= self._cancelled and isinstance(error, asyncio.CancelledError)
        try:
            await self._release()
        except (LockLost, NotHeld) as lost:
            if by_loss:
                raise lost from None
            if error is None:  # an error of the block says more than this one
                raise

    def _cancel(self) -> None:
        if self._task is not None:
            self._cancelled = self._task.cancelling()
            self._task.cancel()
