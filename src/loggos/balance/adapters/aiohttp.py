"""An aiohttp session that sends each request to the endpoint that a pool chooses.

A real aiohttp session sends the request with its URL unchanged, and only the connection is redirected to the endpoint. So
cookies, credentials, headers, certificates and redirects all refer to the service's name.

This module must not depend on policies.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any

from loggos.balance.adapters.http import planned, verdict
from loggos.balance.adapters.upload import StreamedBody
from loggos.balance.pool.errors import BudgetExhaustedError, DeadlineExceededError, PoolError
from loggos.balance.pool.retries import AsyncCall, CallPlan, Verdict
from loggos.base.errors import ConfigError
from loggos.base.extras import missing_extra

try:
    import aiohttp
    from yarl import URL

    from loggos.balance.adapters.aiohttp_request import RequestContext, WebSocketContext
    from loggos.balance.adapters.aiohttp_route import route_session
    from loggos.balance.adapters.aiohttp_websocket import classify_handshake, discard_handshake, open_socket
except ImportError as error:
    raise ConfigError(missing_extra(__name__, "balance")) from error

if TYPE_CHECKING:
    from loggos.balance.pool.lease import Lease
    from loggos.balance.pool.pool import Pool

UNSENT = (aiohttp.ClientConnectorError,)
WEBSOCKET = {"ws": "http", "wss": "https"}  # WebSocket scheme -> the HTTP scheme of the same server
Key = Callable[[str, URL], bytes | None]


class BalancedSession:
    """An aiohttp client session that balances the requests for one service over a `Pool`.

        async with BalancedSession(pool, "http://users") as session:
            async with session.get("/42") as response:
                print(await response.json())

    - `pool`: the endpoints of the service.
    - `base_url`: the service's scheme and name. Requests for other origins bypass the pool.
    - `session`: the `aiohttp.ClientSession` to send with. By default one is created, and closed with this object.
    - `key`: a function `key(method, url)` that returns the hash key for hashing policies.
    - `options`: arguments for the created session, such as `headers`, `auth` or `connector`.

    Failed requests are retried according to the pool's `CallPlan`. A body is sent again only if it is bytes, text or JSON. Pool
    errors are raised as aiohttp's, with the original as the cause: `ServerTimeoutError` for a deadline, otherwise
    `ClientConnectionError`. The constructor raises `ConfigError` for an invalid `base_url`, or if both `session` and `options`
    are given.
    """

    def __init__(
        self, pool: Pool, base_url: str, session: aiohttp.ClientSession | None = None, *, key: Key | None = None, **options: Any
    ) -> None:
        if session is not None and options:
            raise ConfigError(f"cannot combine `session` with {', '.join(options)}: pass the options to aiohttp.ClientSession")
        self._base = URL(base_url)
        if self._base.scheme not in ("http", "https") or not self._base.host:
            raise ConfigError(f"invalid base URL {base_url!r}: use a scheme and the service's name, such as http://users")
        self._origin = self._base.origin()
        self._pool = pool
        self._external_session = session
        self._session = session
        self._options = options
        self._key = key

    @property
    def session(self) -> aiohttp.ClientSession:
        """The underlying `aiohttp.ClientSession`, with its cookie jar and headers. Access it inside the event loop."""
        if self._session is None:
            self._session = aiohttp.ClientSession(**self._options)
        return self._session

    def request(self, method: str, url: str | URL, **arguments: Any) -> RequestContext:
        """Prepare a request for `url`, which is a path of the service or an absolute URL. Keyword arguments go to aiohttp.

        With `async with`, the response is streamed and counts as in flight until the block ends. With `await`, the whole body is
        read first.
        """
        return RequestContext(self, method.upper(), url, arguments)

    def get(self, url: str | URL, **arguments: Any) -> RequestContext:
        """Prepare a GET request. See `request`."""
        return self.request("GET", url, **arguments)

    def head(self, url: str | URL, *, allow_redirects: bool = False, **arguments: Any) -> RequestContext:
        """Prepare a HEAD request, which does not follow redirects by default. See `request`."""
        return self.request("HEAD", url, allow_redirects=allow_redirects, **arguments)

    def options(self, url: str | URL, **arguments: Any) -> RequestContext:
        """Prepare an OPTIONS request. See `request`."""
        return self.request("OPTIONS", url, **arguments)

    def post(self, url: str | URL, **arguments: Any) -> RequestContext:
        """Prepare a POST request. See `request`."""
        return self.request("POST", url, **arguments)

    def put(self, url: str | URL, **arguments: Any) -> RequestContext:
        """Prepare a PUT request. See `request`."""
        return self.request("PUT", url, **arguments)

    def patch(self, url: str | URL, **arguments: Any) -> RequestContext:
        """Prepare a PATCH request. See `request`."""
        return self.request("PATCH", url, **arguments)

    def delete(self, url: str | URL, **arguments: Any) -> RequestContext:
        """Prepare a DELETE request. See `request`."""
        return self.request("DELETE", url, **arguments)

    def ws_connect(self, url: str | URL, **arguments: Any) -> WebSocketContext:
        """Open a WebSocket, with `async with` or `await`. It counts as a request in flight until it is closed."""
        return WebSocketContext(self, url, arguments)

    async def close(self) -> None:
        """Close the aiohttp session if this object created it. The pool and a session that was passed in stay open."""
        session, self._session = self._session, self._external_session
        if session is not None and session is not self._external_session:
            await session.close()

    async def __aenter__(self) -> BalancedSession:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.close()

    async def send(self, method: str, given: str | URL, arguments: dict[str, Any]) -> tuple[aiohttp.ClientResponse, Lease | None]:
        """Send a request to the URL `given`, with retries. This is internal: applications call `request`.

        Return the unread response, and the `Lease` that counts it as in flight at its endpoint until the caller closes the lease.
        The lease is None if the URL is not the service's, so that the pool was bypassed.
        """
        session = self.session
        url = self._absolute_url(given)
        if url is None or url.origin() != self._origin:
            return await session.request(method, url or given, **arguments), None
        plan = self._plan(method, url, arguments)
        check = arguments.get("raise_for_status")
        check = session.raise_for_status if check is None else check
        arguments = {**arguments, "raise_for_status": False}  # classify the response first, and raise only for the final one
        is_streamed = inspect.isasyncgen(arguments.get("data"))  # a generator can be sent only once

        async def send(lease: Lease) -> aiohttp.ClientResponse:
            upload = None
            if is_streamed:
                upload = StreamedBody(lease)
                arguments["data"] = upload.wrap(arguments["data"])
            routed_session = route_session(session, self._origin, lease)
            try:
                return await routed_session.request(method, url, **arguments)
            except (asyncio.CancelledError, TimeoutError):
                if upload is not None:
                    upload.on_cancelled()
                raise
            except (ValueError, RuntimeError):  # an invalid request or a closed session
                lease.given_up()
                raise
            finally:
                routed_session.detach()

        def classify(response: aiohttp.ClientResponse) -> Verdict:
            if response.history and response.url.origin() != self._origin:
                return Verdict()  # redirected, so the response is from another host
            return verdict(response.status, response.headers, may_repeat=plan.idempotent)

        try:
            response, lease = await AsyncCall(self._pool, send, plan, classify, _discard).run()
        except PoolError as error:
            raise _translated(error) from error
        try:
            if callable(check):
                await check(response)
            elif check:
                response.raise_for_status()
        except BaseException as error:
            response.close()
            lease.close(error)
            raise
        return response, lease

    async def connect(self, given: str | URL, arguments: dict[str, Any]) -> aiohttp.ClientWebSocketResponse:
        """Open a WebSocket to the URL `given`, which counts as in flight at its endpoint until it closes.

        This is internal: applications call `ws_connect`.
        """
        url = self._absolute_url(given)
        if url is not None and url.scheme in WEBSOCKET:
            url = url.with_scheme(WEBSOCKET[url.scheme])
        if url is None or url.origin() != self._origin:
            socket: aiohttp.ClientWebSocketResponse = await self.session.ws_connect(url or given, **arguments)
            return socket
        plan = self._plan("GET", url, {})
        send = partial(open_socket, self.session, url, arguments)
        try:
            opened, lease = await AsyncCall(self._pool, send, plan, classify_handshake, discard_handshake).run()
        except PoolError as error:
            raise _translated(error) from error
        if isinstance(opened, aiohttp.ClientResponseError):
            lease.close(opened)
            raise opened
        lease.stay()
        opened.connection.add_callback(lease.close)
        return opened.socket

    def _absolute_url(self, url: str | URL) -> URL | None:
        """Return `url` resolved against the balanced service's base URL, or None if it is invalid, which aiohttp then reports."""
        try:
            return self._base.join(URL(url))
        except ValueError:
            return None

    def _plan(self, method: str, url: URL, arguments: dict[str, Any]) -> CallPlan:
        plan = planned(self._pool.plan, method, isinstance(arguments.get("data"), (bytes, str, type(None))), UNSENT)
        return plan if self._key is None else replace(plan, key=self._key(method, url))


async def _discard(response: aiohttp.ClientResponse) -> None:
    response.release()


def _translated(error: PoolError) -> aiohttp.ClientError:
    """Return the aiohttp exception to raise in place of a load balancing error, so that callers catch only aiohttp's.

    If the retry budget prevented a retry after an aiohttp error, that original error is returned.
    """
    if isinstance(error, BudgetExhaustedError) and isinstance(error.__cause__, aiohttp.ClientError):
        error.__cause__.add_note(str(error))
        return error.__cause__
    if isinstance(error, DeadlineExceededError):
        return aiohttp.ServerTimeoutError(str(error))
    return aiohttp.ClientConnectionError(str(error))
