"""A minimal read-only HTTP server for the console, built on h11.

It supports GET and HEAD, with one request per connection. A request must arrive within CONSOLE_DEADLINE_MS and
CONSOLE_REQUEST_BYTES_MAX. At the connection limit, the oldest connection is closed, since it has had the most time to send its
request. A page is a function from a request to a response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import NamedTuple, cast

import h11

from loggos.base.interfaces import Network, Server
from loggos.base.limits import CONSOLE_CONNECTIONS_MAX, CONSOLE_DEADLINE_MS, CONSOLE_REQUEST_BYTES_MAX
from loggos.node.origin_check import OriginCheck

_BROWSER_HEADERS = {b"origin", b"referer", b"sec-fetch-site", b"accept-language"}


class ConsoleResponse(NamedTuple):
    """An HTTP response."""

    content_type: str
    body: bytes
    status: int = 200


class ConsoleRequest(NamedTuple):
    """An HTTP request: its path without the query, and its Accept header."""

    path: str
    accept: str = ""


Page = Callable[[ConsoleRequest], ConsoleResponse]


class _Connection(asyncio.Protocol):
    def __init__(self, console: ConsoleServer) -> None:
        self._console = console
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=CONSOLE_REQUEST_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._deadline: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._deadline = asyncio.get_running_loop().call_later(CONSOLE_DEADLINE_MS / 1000, self._transport.abort)
        self._console.track(self)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._console.open.pop(self, None)
        if self._deadline is not None:
            self._deadline.cancel()

    def data_received(self, data: bytes) -> None:
        try:
            self._http.receive_data(data)
            event = self._http.next_event()
            if isinstance(event, h11.Request):
                self._answer(event)
        except h11.RemoteProtocolError as error:
            self._refuse(error)

    def _answer(self, request: h11.Request) -> None:
        path = request.target.decode("latin-1").partition("?")[0]
        page = self._console.page(path)
        with_body = request.method != b"HEAD"
        if reason := self._rejection_reason(request):
            self._send(403, "text/plain; charset=utf-8", f"{reason}\n".encode(), with_body=with_body)
        elif request.method not in (b"GET", b"HEAD"):
            self._send(405, "text/plain; charset=utf-8", b"only GET and HEAD are supported\n", with_body=True)
        elif page is None:
            known = " ".join(sorted(self._console.pages)).encode()
            self._send(404, "text/plain; charset=utf-8", b"no such page; the pages are " + known + b"\n", with_body=with_body)
        else:
            accept = b",".join([value for name, value in request.headers if name == b"accept"]).decode("latin-1")
            content_type, body, status = page(ConsoleRequest(path, accept))
            self._send(status, content_type, body, with_body=with_body)

    def _rejection_reason(self, request: h11.Request) -> str:
        """Return why a browser's request is rejected for its Host or Origin header, or "" if it is allowed.

        Links from other sites are allowed. Clients other than browsers are not checked, because monitoring systems use
        whatever host name they were configured with.
        """
        headers = {name: value.decode("latin-1") for name, value in request.headers}
        is_browser = headers.keys() & _BROWSER_HEADERS or headers.get(b"user-agent", "").startswith("Mozilla")
        origins = self._console.origins
        return origins.rejection_reason(headers.get(b"host", ""), headers.get(b"origin"), None) if origins and is_browser else ""

    def _send(self, status: int, content_type: str, body: bytes, *, with_body: bool) -> None:
        headers = [("content-type", content_type), ("content-length", str(len(body))), ("connection", "close")]
        head = self._http.send(h11.Response(status_code=status, headers=headers)) or b""
        rest = (self._http.send(h11.Data(data=body)) or b"") if with_body else b""
        self._close(head + rest)

    def _refuse(self, error: h11.RemoteProtocolError) -> None:
        if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            self._send(error.error_status_hint or 400, "text/plain; charset=utf-8", f"{error}\n".encode(), with_body=True)
        else:
            self._close(b"")

    def _close(self, data: bytes) -> None:
        if self._transport is not None:
            self._transport.write(data)
            self._transport.close()


class ConsoleServer:
    """An HTTP server that serves `pages` by path. A path that ends with a slash, except "/", also serves everything below it.

    `on_refused()` is called for each connection that is closed because of the connection limit.
    """

    def __init__(
        self,
        pages: Mapping[str, Page],
        connections_max: int = CONSOLE_CONNECTIONS_MAX,
        on_refused: Callable[[], None] = lambda: None,
        origins: OriginCheck | None = None,
    ) -> None:
        self.pages = dict(pages)
        self.origins = origins
        self.open: dict[_Connection, None] = {}  # the oldest first
        self._connections_max = connections_max
        self._on_refused = on_refused
        self._server: Server | None = None

    async def listen(self, network: Network, host: str, port: int) -> int:
        """Start listening and return the port. Raises OSError if the port is taken."""
        self._server = await network.listen(host, port, lambda: _Connection(self))
        return self._server.port

    def page(self, path: str) -> Page | None:
        """Return the handler for a URL path, by exact match or else by the longest prefix, or None."""
        if path in self.pages:
            return self.pages[path]
        parts = path.split("/")
        prefixes = ["/".join(parts[:count]) + "/" for count in range(len(parts) - 1, 1, -1)]  # the longest first
        return next((self.pages[prefix] for prefix in prefixes if prefix in self.pages), None)

    def track(self, connection: _Connection) -> None:
        """Track a new connection, and close the oldest one if the limit is exceeded."""
        self.open[connection] = None
        if len(self.open) > self._connections_max:
            oldest = next(iter(self.open))
            del self.open[oldest]
            oldest.abort()
            self._on_refused()

    def close(self) -> None:
        """Stop listening."""
        if self._server is not None:
            self._server.close()
