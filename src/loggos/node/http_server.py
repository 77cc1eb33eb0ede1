"""A minimal HTTP server for the admin port and the fleet's API, built on h11.

A request must arrive within ADMIN_DEADLINE_MS and ADMIN_REQUEST_BYTES_MAX. At the connection limit, the oldest connection is
closed, since it has had the most time to send its request. A connection serves one request, unless the server keeps those open
whose request its gate has admitted. A page is a function from a request to a response.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from email.utils import formatdate
from typing import Final, NamedTuple, Protocol, cast

import h11

from loggos.base.interfaces import Clock, Network, Server, Spawner
from loggos.base.limits import ADMIN_CONNECTIONS_MAX, ADMIN_DEADLINE_MS
from loggos.base.lingering import linger
from loggos.base.stopping import HTTP_REQUESTS_S, wait_until
from loggos.node.origin_check import OriginCheck
from loggos.protocols.port_query import format_answer, is_port_query
from loggos.security.access import Client, client_of

logger = logging.getLogger(__name__)

ADMIN_REQUEST_BYTES_MAX: Final = 16 << 10  # the request line and headers
ADMIN_BODY_BYTES_MAX: Final = 1 << 20  # the arguments of a call of the admin API
API_PATH: Final = "/api/v1/"
JSON: Final = "application/json"
_LOGGED_PATH_CHARS = 200
_TEXT = "text/plain; charset=utf-8"
_BROWSER_HEADERS = {b"origin", b"referer", b"sec-fetch-site", b"accept-language"}


class HttpResponse(NamedTuple):
    """An HTTP response."""

    content_type: str
    body: bytes
    status: int = 200
    allow: str = ""  # the supported methods, which a response with the status 405 must name


class HttpRequest(NamedTuple):
    """An HTTP request: its path without the query, and its Accept header."""

    path: str
    accept: str = ""
    method: str = "GET"
    authorization: str = ""
    content_type: str = ""
    body: bytes = b""
    client: Client = Client("console", "")
    is_known: bool = False  # the previous request on its connection was admitted with the same credentials
    keeps_alive: bool = False  # it has a Keep-Alive header, with which the web console asks to keep an admitted connection
    query: str = ""


Page = Callable[[HttpRequest], HttpResponse]


class Gate(Protocol):
    """The interface to which the HTTP server hands the requests that need authentication, to be answered asynchronously."""

    spawner: Spawner

    def intercepts(self, request: HttpRequest) -> bool:
        """Return whether this HTTP request needs authentication, so that the server must pass it to `respond`."""

    async def respond(self, request: HttpRequest, page: Page, admitted: Callable[[], None]) -> HttpResponse:
        """Authorize an HTTP request and return its response. `page` renders the response if the request is for a page.

        Calling `admitted` turns off the connection's timeout.
        """


class _Connection(asyncio.Protocol):
    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=ADMIN_REQUEST_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._request: h11.Request | None = None
        self._body = bytearray()
        self._is_answering = False
        self._is_admitted = False
        self._is_invalid = False  # the request is refused before its end
        self._known_credentials: str | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._server.connections[self] = None
        self._await_request()

    def close_if_idle(self) -> None:
        assert self._transport is not None
        if self._is_invalid or (self._request is None and not self._http.trailing_data[0]):
            self._transport.close()

    def _await_request(self) -> None:
        assert self._transport is not None
        self._deadline = asyncio.get_running_loop().call_later(ADMIN_DEADLINE_MS / 1000, self._transport.abort)
        self._server.track(self)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._server.connections.pop(self, None)
        self._server.open.pop(self, None)
        if self._deadline is not None:
            self._deadline.cancel()

    def data_received(self, data: bytes) -> None:
        if self._is_answering:
            self._is_admitted = False  # A pipelined request is dropped, so the connection must close after this response.
            return
        try:
            self._http.receive_data(data)
            while not self._is_answering:
                event = self._http.next_event()
                if event in (h11.NEED_DATA, h11.PAUSED):
                    break
                self._on_event(event)
            if self._http.they_are_waiting_for_100_continue:
                self._ask_for_body()
        except h11.RemoteProtocolError as error:
            self._is_invalid = True
            self._refuse(error.error_status_hint or 400, str(error))
            error.__traceback__ = None  # one of h11's frames refers to the error, which makes a reference cycle

    def _ask_for_body(self) -> None:
        assert self._transport is not None
        self._transport.write(self._http.send(h11.InformationalResponse(status_code=100, headers=[])) or b"")

    def _on_event(self, event: object) -> None:
        if isinstance(event, h11.Request):
            self._request = event
        elif isinstance(event, h11.Data):
            self._body += event.data
            if len(self._body) > ADMIN_BODY_BYTES_MAX:
                raise h11.RemoteProtocolError(f"the request's body exceeds {ADMIN_BODY_BYTES_MAX} bytes", 413)
        elif self._request is not None:
            self._is_answering = True
            self._answer(self._request)

    def _answer(self, received: h11.Request) -> None:
        assert self._transport is not None

        def header(wanted: bytes) -> str:
            return b",".join([value for name, value in received.headers if name == wanted]).decode("latin-1")

        request = HttpRequest(
            path=received.target.decode("latin-1").partition("?")[0],
            query=received.target.decode("latin-1").partition("?")[2],
            accept=header(b"accept"),
            method=received.method.decode(),
            authorization=header(b"authorization"),
            content_type=header(b"content-type"),
            body=bytes(self._body),
            client=client_of(self._server.protocol, self._transport),
            is_known=header(b"authorization") == self._known_credentials,
            keeps_alive=bool(header(b"keep-alive")) and received.method != b"HEAD",
        )
        gate = self._server.gate
        if is_port_query(request.method, request.path):
            self._respond(request, HttpResponse(_TEXT, format_answer(self._server.zookeeper_port)))
        elif reason := self._rejection_reason(received):
            self._respond(request, HttpResponse(_TEXT, f"{reason}\n".encode(), 403))
        elif gate is not None and gate.intercepts(request):
            gate.spawner.spawn(self._respond_later(gate, request), self._server.protocol)
        else:
            self._respond(request, self._server.read_page(request))

    async def _respond_later(self, gate: Gate, request: HttpRequest) -> None:
        try:
            self._respond(request, await gate.respond(request, self._server.read_page, self._admit))
        except Exception as error:  # a task that raises would stop the node
            details = {"path": request.path[:_LOGGED_PATH_CHARS], "client": request.client.host}
            logger.exception(f"{self._server.protocol} request failed", details)
            self._refuse(500, f"internal error ({type(error).__name__}): see node.log, and check whether a change was made")

    def _admit(self) -> None:
        """Exempt the connection from the deadline and from eviction, because an administrator's call may take long."""
        self._is_admitted = True
        self._server.open.pop(self, None)
        if self._deadline is not None:
            self._deadline.cancel()

    def _respond(self, request: HttpRequest, response: HttpResponse) -> None:
        is_reusable = self._is_admitted and self._http.their_state is h11.DONE and not self._http.trailing_data[0]
        if (self._server.keeps_alive or request.keeps_alive) and is_reusable and not self._server.is_stopping:
            self._known_credentials = request.authorization
            self._send_and_continue(response)
        else:
            self._send(response, with_body=request.method != "HEAD")

    def _send_and_continue(self, response: HttpResponse) -> None:
        assert self._transport is not None
        if self._transport.is_closing():
            return
        if self._transport.get_write_buffer_size():  # The client sends requests without reading the responses.
            self._transport.abort()
            return
        headers = self._headers(response)
        events = (h11.Response(status_code=response.status, headers=headers), h11.Data(data=response.body), h11.EndOfMessage())
        self._transport.write(b"".join([self._http.send(event) or b"" for event in events]))
        self._http.start_next_cycle()
        self._request = None
        self._body.clear()
        self._is_answering = self._is_admitted = False
        self._await_request()

    def _rejection_reason(self, request: h11.Request) -> str:
        """Return why a browser's request is rejected for its Host or Origin header, or "" if it is allowed.

        Links from other sites are allowed. Clients other than browsers are not checked, because monitoring systems use
        whatever host name they were configured with.
        """
        headers = {name: value.decode("latin-1") for name, value in request.headers}
        is_browser = headers.keys() & _BROWSER_HEADERS or headers.get(b"user-agent", "").startswith("Mozilla")
        origins = self._server.origins
        return origins.rejection_reason(headers.get(b"host", ""), headers.get(b"origin"), None) if origins and is_browser else ""

    def _headers(self, response: HttpResponse) -> list[tuple[str, str]]:
        headers = [("content-type", response.content_type), ("content-length", str(len(response.body)))]
        if self._server.clock is not None:
            headers.append(("date", formatdate(self._server.clock.wall_ms() / 1000, usegmt=True)))
        if response.allow:
            headers.append(("allow", response.allow))
        if response.status == 401:
            headers.append(("www-authenticate", 'Basic realm="Loggos", charset="UTF-8"'))
        return headers

    def _send(self, response: HttpResponse, *, with_body: bool) -> None:
        headers = [*self._headers(response), ("connection", "close")]
        head = self._http.send(h11.Response(status_code=response.status, headers=headers)) or b""
        rest = (self._http.send(h11.Data(data=response.body)) or b"") if with_body else b""
        self._close(head + rest)

    def _refuse(self, status: int, reason: str) -> None:
        if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            is_head = self._request is not None and self._request.method == b"HEAD"  # h11 raises if its response has a body
            self._send(HttpResponse(_TEXT, f"{reason}\n".encode(), status), with_body=not is_head)
        else:
            self._close(b"")

    def _close(self, data: bytes) -> None:
        self._is_answering = True
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)
            if self._is_invalid and not self._server.is_stopping:
                assert self._deadline is not None
                self._deadline.cancel()
                self._deadline = linger(self._transport)
            else:
                self._transport.close()


class HttpServer:
    """An HTTP server that serves `pages` by path. A path that ends with a slash, except "/", also serves everything below it.

    `on_refused()` is called for each connection that is closed because of the connection limit. `protocol` names the server in
    the audit log. `clock` gives the Date header of each response.
    """

    def __init__(
        self,
        pages: Mapping[str, Page],
        connections_max: int = ADMIN_CONNECTIONS_MAX,
        on_refused: Callable[[], None] = lambda: None,
        origins: OriginCheck | None = None,
        gate: Gate | None = None,
        *,
        protocol: str = "console",
        keeps_alive: bool = False,
        clock: Clock | None = None,
    ) -> None:
        self.clock = clock
        self.protocol = protocol
        self.keeps_alive = keeps_alive
        self.gate = gate
        self.zookeeper_port = 0  # for protocols/port_query.py
        self.pages = dict(pages)
        self.origins = origins
        self.connections: dict[_Connection, None] = {}
        self.is_stopping = False
        self.open: dict[_Connection, None] = {}  # those that may be evicted, the oldest first
        self._connections_max = connections_max
        self._on_refused = on_refused
        self._server: Server | None = None

    async def listen(self, network: Network, host: str, port: int) -> int:
        """Start listening and return the port. Raises OSError if the port is taken."""
        self._server = await network.listen(host, port, lambda: _Connection(self))
        return self._server.port

    def read_page(self, request: HttpRequest) -> HttpResponse:
        """Return the requested page, or an error if the method or the path is not supported."""
        page = self.page(request.path)
        if request.method not in ("GET", "HEAD"):
            return HttpResponse(_TEXT, b"only GET and HEAD are supported\n", 405, allow="GET, HEAD")
        if page is None:
            return HttpResponse(_TEXT, f"no such page; the pages are {' '.join(sorted(self.pages))}\n".encode(), 404)
        return page(request)

    def page(self, path: str) -> Page | None:
        """Return the handler for a URL path, by exact match or else by the longest prefix, or None."""
        if path in self.pages:
            return self.pages[path]
        prefixes = [prefix for prefix in self.pages if prefix != "/" and prefix.endswith("/") and path.startswith(prefix)]
        return self.pages[max(prefixes, key=len)] if prefixes else None

    def track(self, connection: _Connection) -> None:
        """Track a new connection, and close the oldest one if the limit is exceeded."""
        self.open[connection] = None
        if len(self.open) > self._connections_max:
            oldest = next(iter(self.open))
            del self.open[oldest]
            oldest.abort()
            self._on_refused()

    async def finish(self) -> None:
        """Stop listening, and wait until the requests that have begun to arrive are answered, for at most HTTP_REQUESTS_S."""
        self.close()
        self.is_stopping = True
        for connection in list(self.connections):
            connection.close_if_idle()
        if not await wait_until(lambda: not self.connections, HTTP_REQUESTS_S):
            logger.warning(f"stopping with unanswered {self.protocol} requests", {"count": len(self.connections)})

    def close(self) -> None:
        """Stop listening."""
        if self._server is not None:
            self._server.close()
