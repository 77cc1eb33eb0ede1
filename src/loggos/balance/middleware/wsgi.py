"""Load reports for a WSGI application, such as one built with Flask, Django or Pyramid.

A request is in flight until the application raises or the server closes the response, which PEP 3333 requires even if the client
has disconnected. The time spent sending the response does not count as latency.

This module must not depend on `Pool` or on policies. Source: PEP 3333.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from loggos.balance.middleware.asgi import probe_body
from loggos.balance.middleware.header import HEADER, PROBE_PATH, render_report
from loggos.balance.middleware.meter import LoadMeter, RequestTicket

if TYPE_CHECKING:
    from types import TracebackType
    from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

    OnClose = Callable[[float], None]  # receives the seconds that the server spent sending
    ExcInfo = tuple[type[BaseException], BaseException, TracebackType] | tuple[None, None, None] | None


class ReportLoadWSGI:
    """WSGI middleware that adds the load report header `endpoint-load-metrics` to every response.

        app = ReportLoadWSGI(app)

    The arguments are those of `ReportLoadASGI`. Threads share one meter, but processes do not: a server with several worker
    processes reports the load of the one that responds.
    """

    def __init__(
        self,
        app: WSGIApplication,
        *,
        probe_path: str | None = PROBE_PATH,
        meter: LoadMeter | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._app = app
        self._probe_path = probe_path
        self._clock = clock
        self._lock = threading.Lock()
        self.meter = meter if meter is not None else LoadMeter()
        self.draining = False

    def drain(self) -> None:
        """Answer `probe_path` with 503, so that health checks take this server out of rotation. Requests are still served."""
        self.draining = True

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        method = environ.get("REQUEST_METHOD", "GET")
        path = environ.get("PATH_INFO", "")  # excludes SCRIPT_NAME, the prefix under which the application is mounted
        if self._probe_path in (path, environ.get("SCRIPT_NAME", "") + path) and method in ("GET", "HEAD"):
            return self._answer_probe(method, start_response)

        def start_with_report(
            status: str, headers: list[tuple[str, str]], exc_info: ExcInfo = None, /
        ) -> Callable[[bytes], object]:
            with self._lock:
                report = self.meter.report(self._clock(), besides=1)
            return start_response(status, [*headers, (HEADER, render_report(report))], exc_info)

        with self._lock:
            ticket = self.meter.started(self._clock())
        try:
            body = self._app(environ, start_with_report)
        except BaseException:
            self._finished(ticket, 0.0)
            raise
        return _wrap_response(
            body, environ.get("wsgi.file_wrapper"), lambda waited_s: self._finished(ticket, waited_s), self._clock
        )

    def _finished(self, ticket: RequestTicket, waited_s: float) -> None:
        with self._lock:
            now_s = self._clock()
            self.meter.finished(ticket.without(waited_s, now_s), now_s)

    def _answer_probe(self, method: str, start_response: StartResponse) -> Iterable[bytes]:
        with self._lock:
            report = self.meter.report(self._clock())
        body = probe_body(report)
        headers = [
            ("content-type", "application/json"),
            ("content-length", str(len(body))),
            ("cache-control", "no-store"),
            (HEADER, render_report(report)),
        ]
        start_response("503 Service Unavailable" if self.draining else "200 OK", headers)
        return [body] if method == "GET" else []


def _wrap_response(body: Iterable[bytes], file_wrapper: object, on_close: OnClose, clock: Callable[[], float]) -> Iterable[bytes]:
    """Wrap the response so that `on_close` is called once, when the server closes it.

    The server's optimizations keep working: a sized body keeps its length, and a file wrapper stays the same object.
    """
    if hasattr(body, "read") or (isinstance(file_wrapper, type) and isinstance(body, file_wrapper)):
        try:
            # wsgiref's own wrapper does the same
            body.close = _CloseHook(body, on_close, clock).close  # type: ignore[attr-defined]
        except AttributeError:
            on_close(0.0)  # the object accepts no attributes, so its closing cannot be observed
        return body
    return _SizedResponse(body, on_close, clock) if hasattr(body, "__len__") else _TimedResponse(body, on_close, clock)


class _CloseHook:
    """A wrapper for a WSGI response's `close` method, which calls `on_close` once to report that the request has ended.

    `on_close` receives the seconds since the application returned, so that time spent sending is not counted as latency.
    """

    def __init__(self, body: Iterable[bytes], on_close: OnClose, clock: Callable[[], float]) -> None:
        self._close: Callable[[], object] | None = getattr(body, "close", None)
        self._on_close: OnClose | None = on_close
        self._clock = clock
        self._made_s = clock()

    def close(self) -> None:
        on_close, self._on_close = self._on_close, None
        waited_s = self._waited_s()
        try:
            if self._close is not None:
                self._close()
        finally:
            if on_close is not None:
                on_close(waited_s)

    def _waited_s(self) -> float:
        return self._clock() - self._made_s


class _TimedResponse(_CloseHook):
    """A WSGI response that measures how long the server takes to send its chunks, to exclude that from the latency."""

    def __init__(self, body: Iterable[bytes], on_close: OnClose, clock: Callable[[], float]) -> None:
        super().__init__(body, on_close, clock)
        self._body = body
        self._sending_s = 0.0

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self._body:
            before_s = self._clock()
            try:
                yield chunk
            finally:
                self._sending_s += self._clock() - before_s

    def _waited_s(self) -> float:
        return self._sending_s


class _SizedResponse(_TimedResponse):
    """A wrapper that times the sending of a WSGI response and preserves its `len()`, which servers use to set Content-Length."""

    def __len__(self) -> int:
        return len(self._body)  # type: ignore[arg-type]  # used only for sized bodies
