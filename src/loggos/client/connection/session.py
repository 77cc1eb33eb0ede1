"""One ZooKeeper session on kazoo: its state, and calls that always end.

Rules: no call may wait without a bound (kazoo's own `get()` does, while it reconnects); a call whose outcome cannot be known
raises OutcomeUnknown and nothing else; `epoch` moves whenever a session ended, so what was made in an older session can be told
apart. Time is the clock that also counts while the machine sleeps, because the server's does.
Must not know: locks. Source: kazoo 2.11 `client.py`, `protocol/connection.py`.
"""

from __future__ import annotations

import atexit
import os
import re
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from kazoo.client import KazooClient
from kazoo.exceptions import (
    ConnectionClosedError,
    ConnectionLoss,
    KazooException,
    OperationTimeoutError,
    SessionExpiredError,
    SessionMovedError,
)
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.protocol.states import KazooState

from loggos.base.limits import CLOSE_S
from loggos.client.connection.handler import PROBE_SHARE, FailoverHandler
from loggos.client.connection.outage_log import SessionLogger
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.client.timeouts import now_s as now_s

T = TypeVar("T")
UNKNOWN_OUTCOMES = (
    ConnectionLoss,
    ConnectionClosedError,
    OperationTimeoutError,
    SessionExpiredError,
    SessionMovedError,
    KazooTimeoutError,
)
_VERSION = re.compile(r"Zookeeper version: (\d+)\.(\d+)")
_SILENCE_SHARE = PROBE_SHARE / 2  # of the session timeout: a server may have said a last word just after it was asked
_DISCONNECT_SHARE = 1 / 3  # of the session timeout: a server that has sent nothing for so long, though asked, is left unexamined


class ClientSession:
    """The connection's state, its epochs, and bounded calls. `changed` is notified whenever anything here moves."""

    def __init__(self, client: KazooClient, requested_s: float, operation_timeout_s: float, logger: SessionLogger) -> None:
        self.client = client
        self._handler: FailoverHandler | None = (
            client.handler if isinstance(client.handler, FailoverHandler) else None
        )  # None: the caller's own handler
        self.operation_timeout_s = operation_timeout_s
        self.changed = threading.Condition()
        self.epoch = 0  # sessions that have ended
        self.disconnects = 0  # of the connection, whether or not the session outlived them
        self.connected = False
        self.closed = False
        self.listeners: set[Callable[[], None]] = set()  # called after `changed` was notified of a new state; they are quick
        self._requested_s = requested_s
        self._logger = logger
        self._process = os.getpid()
        self._server_info: str | None = None  # what it says of itself
        self.has_containers: bool | None = None  # of the server; None: not asked yet
        self._subscribers: dict[str, list[Callable[[], object]]] = {}  # path -> those who wait for an event there
        self._probed_s = 0.0  # since when the question was open about which the server was last examined
        client.add_listener(self._on_state)
        _EXIT_HOOK.add(self)

    @property
    def timeout_s(self) -> float:
        """The session timeout the server granted; where that could not be learned, a cautious guess (two default ticks)."""
        negotiated = self._logger.negotiated_ms
        return negotiated / 1000 if negotiated is not None else min(self._requested_s, 4.0)

    @property
    def session_id(self) -> int | None:
        """The session's id, or None while not connected."""
        identity = self.client.client_id
        return None if identity is None else int(identity[0])

    def __str__(self) -> str:
        return f"{self._logger.servers}, {'closed' if self.closed else 'connected' if self.connected else 'not connected'}"

    def start(self, timeout_s: float | None) -> None:
        """Connect, or raise ConnectError."""
        try:
            self.client.start_async()
            if not self.wait_connected(None if timeout_s is None else now_s() + timeout_s):
                raise self.connect_error(timeout_s)
        except BaseException:
            self.close()
            raise

    def connect_error(self, timeout_s: float | None) -> ConnectError:
        """What to raise when the first connection did not come about in that time."""
        hosts = ", ".join(f"{host}:{port}" for host, port in self.client.hosts)
        reason = f" ({self._logger.reason})" if self._logger.reason else ""
        return ConnectError(
            f"no ZooKeeper-compatible server answered at {hosts} within {timeout_s:g} s{reason}: "
            "check the addresses and that a quorum is up"
        )

    def close(self, seconds: float = CLOSE_S) -> None:
        """End the session: the server removes its ephemeral nodes at once. In a forked child: nothing, it is the parent's.

        `seconds`: how long to wait for the server's answer.
        """
        was_connected = self.connected
        if self._mark_closed():
            if self._handler is not None:
                self._handler.set_close_deadline(seconds)
                if not was_connected:
                    self._handler.disconnect()  # whoever answers there has not greeted us so far
            self.client.stop()
            self.client.close()

    def close_at_exit(self, seconds: float) -> None:
        """The interpreter ends: tell the server, if there is one, and leave the rest as it is."""
        if self.connected:
            self.close(seconds)
        else:
            self._mark_closed()

    def __reduce__(self) -> Any:
        """Asked by pickle of whatever stands on a session: a Cluster, its locks, what is held."""
        raise TypeError(
            "a connection to a cluster belongs to one process, with all that was made from it: "
            "call loggos.connect() in the other one, or send it a DistributedLock"
        )

    def _mark_closed(self) -> bool:
        """From now on nothing here works. False: that was so before, or it is the parent's session."""
        if self.is_inherited:
            return False
        with self.changed:
            if self.closed:
                return False
            self.closed, self.connected = True, False
            self.epoch += 1
            self.changed.notify_all()
        self._notify_listeners()
        return True

    def _on_state(self, state: str) -> None:
        with self.changed:
            self.connected = state == KazooState.CONNECTED and not self.closed
            self.disconnects += not self.connected
            if state == KazooState.LOST:
                self.epoch += 1
            self.changed.notify_all()
        self._notify_listeners()
        if state == KazooState.CONNECTED:
            self._logger.connected()
        elif not self.closed:
            self._logger.lost()
        if self._handler is not None:
            self._handler.resuming, self._handler.timeout_s = state != KazooState.LOST, self.timeout_s

    def _notify_listeners(self) -> None:
        for listener in tuple(self.listeners):
            listener()

    @property
    def is_inherited(self) -> bool:
        """Is this the session of the process that this one was forked from?"""
        return os.getpid() != self._process

    def check_usable(self) -> None:
        if self.is_inherited:
            raise ConnectError("this connection was made by the parent process: call loggos.connect() again after a fork")
        if self.closed:
            raise ConnectError("this connection was closed: call loggos.connect() for another")

    def wait_connected(self, deadline_s: float | None) -> bool:
        """Wait until connected. False when the deadline passed first; ConnectError when it never will be."""
        self.check_usable()  # before the lock: after a fork it may be held by a thread that is not there
        with self.changed:
            while not self.connected:
                self.check_usable()
                remaining = None if deadline_s is None else deadline_s - now_s()
                if remaining is not None and remaining <= 0:
                    return False
                self.changed.wait(remaining)
        return True

    def server_info(self) -> str:
        """What the server says of itself (the four-letter word `srvr`), asked once. ConnectError when it could not be asked."""
        self.check_usable()
        if self._server_info is None:
            self._server_info = self._fetch_server_info()
        return self._server_info

    def _fetch_server_info(self) -> str:
        try:
            return str(self.client.command(b"srvr"))
        except (OSError, KazooException, AttributeError) as error:  # the last: kazoo has no socket at this moment
            raise ConnectError("the server could not be asked what it is (four-letter word srvr): try again") from error

    @property
    def hosts(self) -> str:
        """The servers' addresses, without the chroot."""
        return self._logger.servers.partition("/")[0]

    def kafka_address(self) -> str:
        """Where the server's node speaks Kafka's protocol, by the four-letter word `conf`; "" if it does not say."""
        self.check_usable()
        try:
            lines = str(self.client.command(b"conf")).splitlines()
        except (OSError, KazooException, AttributeError) as error:
            raise ConnectError("the server could not be asked where its Kafka is (four-letter word conf): try again") from error
        return next((line.removeprefix("kafka=") for line in lines if line.startswith("kafka=")), "")

    def supports_containers(self) -> bool:
        """Has the server nodes that go after their last child? ZooKeeper before 3.5 has none, and never answers who asks."""
        if self.has_containers is None:
            try:
                version = _VERSION.search(self.server_info())
            except ConnectError:
                return False
            self.has_containers = version is not None and (int(version[1]), int(version[2])) >= (3, 5)
        return self.has_containers

    def disable_containers(self) -> None:
        """The server refused one."""
        self.has_containers = False

    @contextmanager
    def subscribed(self, path: str, callback: Callable[[], object]) -> Iterator[None]:
        """While the block runs, `ring` is called for each event of a watch on `path` that was set with `heard`.

        kazoo keeps a watcher until it fires: one that all share leaves nothing behind when somebody gives up waiting.
        """
        with self.changed:
            self._subscribers.setdefault(path, []).append(callback)
        try:
            yield
        finally:
            with self.changed:
                self._subscribers[path].remove(callback)
                if not self._subscribers[path]:
                    del self._subscribers[path]

    def on_watch_event(self, event: Any) -> None:
        """The watcher to give to kazoo. An event without a path says that the connection broke, and all watches with it."""
        with self.changed:
            paths = [event.path] if event.path is not None else list(self._subscribers)
            callbacks = [callback for path in paths for callback in self._subscribers.get(path, ())]
        for callback in callbacks:
            callback()

    def call(self, start: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """The answer to an asynchronous kazoo method. The protocol's own errors come as they are; the rest is OutcomeUnknown."""
        self.check_usable()
        return self.result(start(*args, **kwargs))

    def result(self, pending: Any) -> Any:
        """What a kazoo result in the making comes to, within the operation timeout."""
        sent_s, end_s = now_s(), now_s() + self.operation_timeout_s
        try:
            while not pending.wait(min(self.timeout_s * PROBE_SHARE, max(end_s - now_s(), 0))) and now_s() < end_s:
                self.check_for_hang(sent_s)
            return pending.get(timeout=0)
        except UNKNOWN_OUTCOMES as error:
            raise outcome_unknown(type(error).__name__) from error

    # --- servers that hang ------------------------------------------------------------------------------------------------

    def check_for_hang(self, sent_s: float) -> None:
        """A question has been open since then. If the server is gone, the connection is soon left for another's.

        To be called every DOUBT_SHARE of the session timeout while the question is open: a server may hang between two answers.
        """
        if self._handler is None or not self.connected:
            return
        silence_s = self._handler.silence_s(sent_s)
        if silence_s >= self.timeout_s * _DISCONNECT_SHARE:
            self._handler.disconnect()
            return
        if silence_s < self.timeout_s * _SILENCE_SHARE:
            return
        with self.changed:
            if self._probed_s >= sent_s:
                return
            self._probed_s = now_s()
        try:
            threading.Thread(target=self._probe_server, args=(self._handler, sent_s), name="loggos-doubt", daemon=True).start()
        except RuntimeError:
            pass  # the interpreter is ending

    def _probe_server(self, handler: FailoverHandler, sent_s: float) -> None:
        handler.use_probe_timeout()
        try:
            self._fetch_server_info()
        except ConnectError:
            if self.connected and handler.silence_s(sent_s) >= self.timeout_s * _SILENCE_SHARE:
                handler.disconnect()


class _ExitHook:
    """Ends what is still open when the interpreter does, so that a script that releases nothing leaves no lock behind.

    Not before the processes that `multiprocessing` started have ended: they may work under the lock. Its own finalizers run after
    that, also in processes of its making, which skip atexit before Python 3.13.
    """

    def __init__(self) -> None:
        self._open: weakref.WeakSet[ClientSession] = weakref.WeakSet()
        self._left_to_multiprocessing = 0  # the process in which it is
        atexit.register(self._at_exit)  # as early as can be, so that it runs after what the user has registered

    def add(self, session: ClientSession) -> None:
        util = sys.modules.get("multiprocessing.util")
        if util is not None and self._left_to_multiprocessing != os.getpid():
            self._left_to_multiprocessing = os.getpid()
            util.Finalize(None, self._close_all, exitpriority=-1)
        self._open.add(session)

    def _at_exit(self) -> None:
        if self._left_to_multiprocessing != os.getpid():
            self._close_all()

    def _close_all(self) -> None:
        end_s = now_s() + CLOSE_S
        for session in list(self._open):
            session.close_at_exit(max(end_s - now_s(), 0.1))


_EXIT_HOOK = _ExitHook()


def outcome_unknown(reason: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"no answer from the server ({reason}): what was asked was done once or not at all; "
        "wait for the connection, then read before you repeat it"
    )
