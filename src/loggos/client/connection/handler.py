"""The connection beneath a session, and how long a server may leave it without an answer.

A server that hangs (stopped, or its machine dead) breaks no connection. kazoo leaves it after two thirds of the session timeout,
and takes up to a whole one to see that it cannot be reached: too late for a lock, which must be confirmed within two thirds.

Rules
- A server that has left a question open for a share of the session timeout is asked what it is, on a connection of its own: a
  slow one answers that at once, and is kept, since leaving it would make the outcome of every open write unknown.
- One that answers nothing is left for another; it is the last to be tried again.
- The first tries after a loss are short, so that there is time for several servers; later ones are patient.
- In a forked child nothing here does anything: the connection is the parent's.
Must not know: sessions' contents, locks. Source: kazoo 2.11 `protocol/connection.py` and `handlers/threading.py`, whose calls
of `select` and `create_connection` are all made by its connection's thread, but for four-letter words.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable
from typing import Any, TypeVar

from kazoo.handlers.threading import SequentialThreadingHandler

from loggos.base.limits import CONNECT_TRIES_SHORT
from loggos.client.timeouts import now_s

PROBE_SHARE = 1 / 12  # of the session timeout: an open question is followed by `srvr` after it, which has the same time
CONNECT_SHARE = 1 / 6  # of the session timeout: to reach a server, and again to be taken back by it
_CONNECT_S_MAX = 5.0  # however long they are: no server in reach needs longer
_COMMAND_S = 3.0  # for the answer to a four-letter word: a cold server on a busy machine takes a second
_PROBE_S_MIN = 0.5  # for the same from a server that is in doubt, however short the sessions are


F = TypeVar("F", bound=Callable[..., object])


def inline_watcher(watcher: F) -> F:
    """Mark a watcher that is quick: it hears of its event before any later answer, whatever other watchers do meanwhile."""
    watcher.__dict__[inline_watcher.__name__] = True
    return watcher


class FailoverHandler(SequentialThreadingHandler):  # type: ignore[misc]  # kazoo has no types
    """kazoo's handler of threads and sockets, with less patience."""

    def __init__(self, timeout_s: float) -> None:
        super().__init__()
        self.timeout_s = timeout_s  # of the session
        self.resuming = False  # is there a session that a server only has to take back?
        self.received_s = now_s()  # when the server last sent anything
        self._process = os.getpid()
        self._socket: Any = None
        self._established: Any = None  # the socket whose server has taken the session
        self._failures = 0  # tries since the last of them
        self._hung_address: tuple[str, int] | None = None
        self._close_deadline_s: float | None = None
        self._command_timeout = threading.local()  # how long this thread waits for the answer to one

    def silence_s(self, sent_s: float) -> float:
        """For how long nothing at all has come, nor lies unread, although a question has been open since then."""
        connection = self._socket
        if connection is None or connection.fileno() < 0 or super().select([connection], [], [], 0)[0]:
            return 0.0
        return now_s() - max(sent_s, self.received_s)

    def use_probe_timeout(self) -> None:
        """The four-letter words of this thread are to be answered soon."""
        self._command_timeout.seconds = max(self.timeout_s * PROBE_SHARE, _PROBE_S_MIN)

    def disconnect(self) -> None:
        """Break the connection, and try its server last."""
        connection = self._socket
        try:
            self._hung_address = connection.getpeername()[:2]
            socket.socket.shutdown(connection, socket.SHUT_RDWR)  # wakes the thread that waits for it
        except (OSError, AttributeError):
            pass  # gone already

    def set_close_deadline(self, seconds: float) -> None:
        """No wait from here on lasts longer: the session is being closed."""
        self._close_deadline_s = now_s() + seconds

    # --- what kazoo calls -------------------------------------------------------------------------------------------------

    def create_connection(self, *args: Any, **options: Any) -> Any:
        if "address" not in options:  # a four-letter word, on a connection of its own
            options["timeout"] = getattr(self._command_timeout, "seconds", _COMMAND_S)
            return super().create_connection(*args, **options)
        self._failures += 1
        if options["address"] == self._hung_address:
            self._hung_address = None
            raise ConnectionRefusedError("it did not answer a moment ago: the others come first")
        options["timeout"] = self._cap_timeout(self._connect_timeout_s(options["timeout"]))
        return super().create_connection(*args, **options)

    def select(self, readers: list[Any], writers: list[Any], others: list[Any], timeout: float | None = None) -> Any:
        self._socket = (readers or writers)[0]
        if len(readers) > 1:  # kazoo's main loop: the session stands
            self._established, self._failures = self._socket, 0
        elif self._socket is not self._established and self.resuming:
            timeout = self._connect_timeout_s(timeout)
        ready = super().select(readers, writers, others, self._cap_timeout(timeout))
        if self._socket in ready[0]:
            self.received_s = now_s()
        return ready

    def dispatch_callback(self, callback: Any) -> None:
        if getattr(callback.func, inline_watcher.__name__, False):
            callback.func(*callback.args)
        else:
            super().dispatch_callback(callback)

    def stop(self) -> None:
        if os.getpid() == self._process:
            super().stop()

    def _connect_timeout_s(self, timeout: float | None) -> float:
        """How long one try may take, of the time that kazoo would give it."""
        short = self._failures <= CONNECT_TRIES_SHORT
        seconds = min(self.timeout_s * CONNECT_SHARE, _CONNECT_S_MAX) if short else self.timeout_s / 2
        return seconds if timeout is None else min(timeout, seconds)

    def _cap_timeout(self, timeout: float | None) -> float | None:
        if self._close_deadline_s is None:
            return timeout
        remaining_s = self._close_deadline_s - now_s()
        if remaining_s <= 0:
            raise ConnectionAbortedError("the session is being closed")
        return remaining_s if timeout is None else min(timeout, remaining_s)
