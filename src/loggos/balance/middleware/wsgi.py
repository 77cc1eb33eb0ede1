"""Load reports for a WSGI application (Flask, Django, Pyramid, …).

    app = ReportLoadWSGI(app)

The same header and the same probe path as asgi.py. A request is in flight from its arrival until the server has closed the answer
(PEP 3333: `close()` is called also when the client went away), or the application has raised. Its latency is the time that the
application takes for it, not that of sending. Threads share one meter under a
lock; processes do not: a server that forks workers reports the load of the worker that answers.
Must not know: pools, policies. Source: PEP 3333.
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

    OnClose = Callable[[float], None]  # told how many seconds the server spent on sending
    ExcInfo = tuple[type[BaseException], BaseException, TracebackType] | tuple[None, None, None] | None


class ReportLoadWSGI:
    """`app` with load reports; arguments and `drain` as in `ReportLoadASGI`."""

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
        self.draining = True

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        method = environ.get("REQUEST_METHOD", "GET")
        path = environ.get("PATH_INFO", "")  # below SCRIPT_NAME, the prefix that the application is served under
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
    """The application's answer, which tells once that it is over: when the server closes it. It shows the server what the
    application's own would: its length, where it has one, and a file as the very object that the server knows how to send."""
    if hasattr(body, "read") or (isinstance(file_wrapper, type) and isinstance(body, file_wrapper)):
        try:
            body.close = _CloseHook(body, on_close, clock).close  # type: ignore[attr-defined]  # as wsgiref's own wrapper has it
        except AttributeError:
            on_close(0.0)  # an object that takes no attributes: its sending cannot be seen
        return body
    return _SizedResponse(body, on_close, clock) if hasattr(body, "__len__") else _TimedResponse(body, on_close, clock)


class _CloseHook:
    """`close` of an answer, and the end of its request. From here on the server sends, and the application has no more to do."""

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
    """An answer of unknown length, whose parts the application makes one after another."""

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
    """A list, as a rule: of one part, its length is that of the answer."""

    def __len__(self) -> int:
        return len(self._body)  # type: ignore[arg-type]  # made for such bodies only
