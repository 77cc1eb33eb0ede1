"""Load reports for an ASGI 3 application, such as one built with Starlette, FastAPI, Django or Quart.

A request is in flight from its arrival until the application returns, fails or is cancelled. Time spent waiting for the client to
send the body or to read the response does not count as latency.

This module must not depend on `Pool` or on policies. Source: the ASGI specification, HTTP connection scope.
"""

from __future__ import annotations

import json
import time
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
from typing import Any, Final

from loggos.balance.middleware.header import HEADER, PROBE_PATH, render_report
from loggos.balance.middleware.meter import LoadMeter
from loggos.balance.types import LoadReport

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]

_HEADER: Final = HEADER.encode("ascii")


def probe_body(report: LoadReport) -> bytes:
    """Return a load report as the JSON body of a response to `GET /-/load`, for people and monitoring systems."""
    return json.dumps({"in_flight": report.in_flight, "latency_s": round(report.latency_s, 9)}).encode("ascii") + b"\n"


class ReportLoadASGI:
    """ASGI middleware that adds the load report header `endpoint-load-metrics` to every HTTP response.

        app = ReportLoadASGI(app)

    - `app`: the application to wrap.
    - `probe_path`: GET and HEAD requests for this path are answered with the load report, without calling the application and
      without being counted. None disables that.
    - `meter`: the `LoadMeter` to use, by default a new one.
    - `clock`: returns monotonic time in seconds.

    Lifespan and WebSocket connections pass through and are not counted.
    """

    def __init__(
        self,
        app: Application,
        *,
        probe_path: str | None = PROBE_PATH,
        meter: LoadMeter | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._app = app
        self._probe_path = probe_path
        self._clock = clock
        self.meter = meter if meter is not None else LoadMeter()
        self.draining = False

    def drain(self) -> None:
        """Answer `probe_path` with 503, so that health checks take this server out of rotation. Requests are still served."""
        self.draining = True

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
        elif scope["method"] in ("GET", "HEAD") and self._is_probe(scope):
            await self._answer_probe(scope["method"], send)
        else:
            await self._serve(scope, receive, send)

    def _is_probe(self, scope: Scope) -> bool:
        """Return whether the request is for `probe_path`, where the server reports its load.

        The path matches with or without the ASGI `root_path`, because only some servers include that.
        """
        path = scope["path"]
        root = scope.get("root_path", "").rstrip("/")
        return self._probe_path is not None and path in (self._probe_path, root + self._probe_path)

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        waited_s = 0.0

        async def receive_timed() -> Message:
            nonlocal waited_s
            before_s = self._clock()
            message = await receive()
            if message["type"] == "http.request":  # a wait for `http.disconnect` runs concurrently with the real work
                waited_s += self._clock() - before_s
            return message

        async def send_with_report(message: Message) -> None:
            nonlocal waited_s
            if message["type"] == "http.response.start":
                report = self.meter.report(self._clock(), besides=1)
                headers: Iterable[tuple[bytes, bytes]] = message.get("headers") or ()
                message = {**message, "headers": [*headers, (_HEADER, render_report(report).encode("ascii"))]}
            before_s = self._clock()
            try:
                await send(message)
            finally:
                waited_s += self._clock() - before_s

        ticket = self.meter.started(self._clock())
        try:
            await self._app(scope, receive_timed, send_with_report)
        finally:
            now_s = self._clock()
            self.meter.finished(ticket.without(waited_s, now_s), now_s)

    async def _answer_probe(self, method: str, send: Send) -> None:
        report = self.meter.report(self._clock())
        body = probe_body(report)
        headers = [
            (b"content-type", b"application/json"),
            (b"content-length", str(len(body)).encode("ascii")),
            (b"cache-control", b"no-store"),
            (_HEADER, render_report(report).encode("ascii")),
        ]
        await send({"type": "http.response.start", "status": 503 if self.draining else 200, "headers": headers})
        await send({"type": "http.response.body", "body": body if method == "GET" else b""})
