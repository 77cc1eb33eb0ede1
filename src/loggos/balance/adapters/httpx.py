"""httpx transports that send each request to the endpoint that a pool chooses.

The host in the URL is the service's name. It stays in the Host header and, with HTTPS, the certificate must match it. Requests
and redirects for other hosts bypass the pool (httpx_service.py). A request counts as in flight at its endpoint until the response
has been read or closed.

This module must not depend on policies.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from loggos.balance.adapters.http import planned, verdict
from loggos.balance.adapters.upload import StreamedBody
from loggos.balance.pool.discovery import split_address
from loggos.balance.pool.errors import BudgetExhaustedError, DeadlineExceededError, PoolError
from loggos.balance.pool.retries import AsyncCall, CallPlan, Classifier, check_for_threads, run_in_thread
from loggos.base.errors import ConfigError
from loggos.base.extras import missing_extra

try:
    import httpx

    from loggos.balance.adapters.httpx_service import ServiceMatcher
except ImportError as error:
    raise ConfigError(missing_extra(__name__, "balance")) from error

if TYPE_CHECKING:
    from loggos.balance.pool.lease import Lease
    from loggos.balance.pool.pool import Pool

UNSENT = (httpx.ConnectError, httpx.ConnectTimeout)
Key = Callable[[httpx.Request], bytes | None]


class _BaseTransport:
    """The base of the synchronous and asynchronous httpx transports that send each request to a server of a `Pool`."""

    def __init__(self, pool: Pool, key: Key | None, service: str | None) -> None:
        self._pool = pool
        self._key = key
        self._service = ServiceMatcher(pool, service)

    def _plan(self, request: httpx.Request) -> CallPlan:
        plan = planned(self._pool.plan, request.method, isinstance(request.stream, httpx.ByteStream), UNSENT)
        return plan if self._key is None else replace(plan, key=self._key(request))

    @staticmethod
    def _classifier(plan: CallPlan) -> Classifier[httpx.Response]:
        return lambda response: verdict(response.status_code, response.headers, may_repeat=plan.idempotent)

    def _addressed(self, request: httpx.Request, lease: Lease) -> httpx.Request:
        """Return a copy of `request` whose URL has the address of the server that the load balancer chose in `lease`.

        The Host header and the TLS server name keep the host of the original URL.
        """
        host, port = split_address(lease.endpoint.name)
        extensions = dict(request.extensions)
        if request.url.scheme == "https":
            extensions.setdefault("sni_hostname", request.url.host)
        return httpx.Request(
            request.method,
            request.url.copy_with(host=host, port=port),
            headers=request.headers,  # includes Host, which stays the service's name
            stream=request.stream if isinstance(request.stream, httpx.ByteStream) else _Upload(request.stream, lease),
            extensions=extensions,
        )


def _translated(error: PoolError, request: httpx.Request) -> httpx.TransportError:
    """Return the httpx exception to raise in place of a load balancing error, so that callers catch only httpx's.

    If the retry budget prevented a retry after an httpx transport error, that original error is returned.
    """
    if isinstance(error, BudgetExhaustedError) and isinstance(error.__cause__, httpx.TransportError):
        error.__cause__.add_note(str(error))
        return error.__cause__
    if isinstance(error, DeadlineExceededError):
        return httpx.PoolTimeout(str(error), request=request)
    return httpx.ConnectError(str(error), request=request)


class _Upload(httpx.AsyncByteStream, httpx.SyncByteStream):
    """An httpx stream that wraps a streamed request body, so that an error in producing it is not counted against the server."""

    def __init__(self, stream: httpx.AsyncByteStream | httpx.SyncByteStream, lease: Lease) -> None:
        self._stream = stream
        self._upload = StreamedBody(lease)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        assert isinstance(self._stream, httpx.AsyncByteStream)
        try:
            async for chunk in self._upload.wrap(self._stream):
                yield chunk
        except asyncio.CancelledError:  # httpx reads no response before the whole body is sent
            self._upload.on_cancelled()
            raise

    def __iter__(self) -> Iterator[bytes]:
        assert isinstance(self._stream, httpx.SyncByteStream)
        return self._upload.wrap_sync(self._stream)


class _ProgressTrace:
    """An httpx trace callback that records whether a request has begun to connect or send.

    Until then it is waiting for a free connection of the client, so a timeout is not the endpoint's fault.
    """

    def __init__(self, trace: Callable[[str, dict[str, Any]], Awaitable[None]] | None) -> None:
        self._trace = trace
        self.begun = False

    async def __call__(self, event: str, details: dict[str, Any]) -> None:
        self.begun = True
        if self._trace is not None:
            await self._trace(event, details)


class AsyncBalancedTransport(_BaseTransport, httpx.AsyncBaseTransport):
    """A transport for `httpx.AsyncClient` that balances the requests for one service over a `Pool`.

        client = httpx.AsyncClient(transport=AsyncBalancedTransport(pool), base_url="http://users")

    - `pool`: the endpoints of the service. It stays open when the client is closed, so clients may share it.
    - `transport`: the transport that sends, by default `httpx.AsyncHTTPTransport()`. Give TLS options and limits to it.
    - `key`: a function `key(request)` that returns the hash key for hashing policies.
    - `service`: the service's scheme and name, such as "http://users". By default it is taken from the first request. Requests
      for other origins bypass the pool.

    Failed requests are retried according to the pool's `CallPlan`, except that a streamed body is sent only once. The plan's
    deadlines apply until the response headers arrive, and httpx's own timeouts also after that. Pool errors are raised as
    httpx's, with the original as the cause: `PoolTimeout` for a deadline, otherwise `ConnectError`.
    """

    def __init__(
        self,
        pool: Pool,
        transport: httpx.AsyncBaseTransport | None = None,
        *,
        key: Key | None = None,
        service: str | None = None,
    ) -> None:
        super().__init__(pool, key, service)
        self._transport = transport if transport is not None else httpx.AsyncHTTPTransport()

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send `request` to an endpoint of the pool, with retries, and return the response. httpx calls this."""
        if self._service.is_external(request):
            try:
                return await self._transport.handle_async_request(request)
            except httpx.ConnectError as error:
                if not self._service.adopts(request, error):
                    raise
        plan = self._plan(request)

        async def send(lease: Lease) -> httpx.Response:
            addressed = self._addressed(request, lease)
            if not (plan.try_timeout_s or plan.deadline_s) or not isinstance(self._transport, httpx.AsyncHTTPTransport):
                return await self._transport.handle_async_request(addressed)
            progress = addressed.extensions["trace"] = _ProgressTrace(addressed.extensions.get("trace"))
            try:
                return await self._transport.handle_async_request(addressed)
            except BaseException:
                if not progress.begun:
                    lease.given_up()
                raise

        try:
            response, lease = await AsyncCall(self._pool, send, plan, self._classifier(plan), httpx.Response.aclose).run()
        except PoolError as error:
            raise _translated(error, request) from error
        assert isinstance(response.stream, httpx.AsyncByteStream)
        response.stream = _AsyncBody(response.stream, lease)
        return response

    async def aclose(self) -> None:
        """Close the underlying transport. The pool stays open."""
        await self._transport.aclose()


class _AsyncBody(httpx.AsyncByteStream):
    """An asynchronous response body that notifies the pool that the request has ended, when it is closed or fails."""

    def __init__(self, stream: httpx.AsyncByteStream, lease: Lease) -> None:
        self._stream = stream
        self._lease = lease

    async def __aiter__(self) -> AsyncIterator[bytes]:
        try:
            async for chunk in self._stream:
                yield chunk
        except BaseException as error:
            self._lease.close(error)
            raise

    async def aclose(self) -> None:
        try:
            await self._stream.aclose()
        finally:
            self._lease.close()


class BalancedTransport(_BaseTransport, httpx.BaseTransport):
    """A transport for `httpx.Client`. The arguments and behavior are those of `AsyncBalancedTransport`.

    Only httpx's own timeouts limit an attempt. Raises `ConfigError` if the pool's plan has `try_timeout_s` or `hedge_after_s`,
    which need asyncio.
    """

    def __init__(
        self,
        pool: Pool,
        transport: httpx.BaseTransport | None = None,
        *,
        key: Key | None = None,
        service: str | None = None,
    ) -> None:
        check_for_threads(pool.name, pool.plan)
        super().__init__(pool, key, service)
        self._transport = transport if transport is not None else httpx.HTTPTransport()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send `request` to an endpoint of the pool, with retries, and return the response. httpx calls this."""
        if self._service.is_external(request):
            try:
                return self._transport.handle_request(request)
            except httpx.ConnectError as error:
                if not self._service.adopts(request, error):
                    raise
        plan = self._plan(request)

        def send(lease: Lease) -> httpx.Response:
            return self._transport.handle_request(self._addressed(request, lease))

        try:
            response, lease = run_in_thread(self._pool, send, plan, self._classifier(plan), httpx.Response.close)
        except PoolError as error:
            raise _translated(error, request) from error
        assert isinstance(response.stream, httpx.SyncByteStream)
        response.stream = _Body(response.stream, lease)
        return response

    def close(self) -> None:
        """Close the underlying transport. The pool stays open."""
        self._transport.close()


class _Body(httpx.SyncByteStream):
    """A response body that notifies the pool that the request has ended, when it is closed or fails."""

    def __init__(self, stream: httpx.SyncByteStream, lease: Lease) -> None:
        self._stream = stream
        self._lease = lease

    def __iter__(self) -> Iterator[bytes]:
        try:
            yield from self._stream
        except BaseException as error:
            self._lease.close(error)
            raise

    def close(self) -> None:
        try:
            self._stream.close()
        finally:
            self._lease.close()
