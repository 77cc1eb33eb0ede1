"""A pool beneath httpx: transports that send every request to the end point that the pool chooses.

    client = httpx.AsyncClient(transport=AsyncBalancedTransport(pool), base_url="http://users")
    client = httpx.Client(transport=BalancedTransport(pool), base_url="http://users")

The host of the URL is the service's name: it stays in the Host header and, with https, is what the certificate must show. Scheme
and path are the request's. Redirects and URLs that lead to other hosts go there, past the pool (httpx_service.py). A lease lasts
until the answer has been read or closed; deadlines of the plan hold until its head has come, httpx's own time-outs go on after
that. Failed tries are repeated as adapters/http.py and the pool's plan say; a body that is a stream is sent once. Errors are
httpx's, so that callers need not know of the pool: no end point is `ConnectError`, a deadline `PoolTimeout`, with the pool's own
error as the cause.
Must not know: policies.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from loggos.balance.adapters.http import MISSING, planned, verdict
from loggos.balance.adapters.upload import StreamedBody
from loggos.balance.pool.calls import AsyncCall, CallPlan, Classifier, check_for_threads, run_in_thread
from loggos.balance.pool.discovery import split_address
from loggos.balance.pool.errors import BudgetExhaustedError, DeadlineExceededError, PoolError
from loggos.base.errors import ConfigError

try:
    import httpx

    from loggos.balance.adapters.httpx_service import ServiceMatcher
except ImportError as error:
    raise ConfigError(MISSING.format(library="httpx", module=__name__)) from error

if TYPE_CHECKING:
    from loggos.balance.pool.lease import Lease
    from loggos.balance.pool.pool import Pool

UNSENT = (httpx.ConnectError, httpx.ConnectTimeout)
Key = Callable[[httpx.Request], bytes | None]


class _BaseTransport:
    """What both transports decide alike."""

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
        """The same request to the end point."""
        host, port = split_address(lease.endpoint.name)
        extensions = dict(request.extensions)
        if request.url.scheme == "https":
            extensions.setdefault("sni_hostname", request.url.host)
        return httpx.Request(
            request.method,
            request.url.copy_with(host=host, port=port),
            headers=request.headers,  # Host among them: the service's name
            stream=request.stream if isinstance(request.stream, httpx.ByteStream) else _Upload(request.stream, lease),
            extensions=extensions,
        )


def _translated(error: PoolError, request: httpx.Request) -> httpx.TransportError:
    """A pool's error as httpx's; the error of a try that the retry budget stopped is raised itself."""
    if isinstance(error, BudgetExhaustedError) and isinstance(error.__cause__, httpx.TransportError):
        error.__cause__.add_note(str(error))
        return error.__cause__
    if isinstance(error, DeadlineExceededError):
        return httpx.PoolTimeout(str(error), request=request)
    return httpx.ConnectError(str(error), request=request)


class _Upload(httpx.AsyncByteStream, httpx.SyncByteStream):
    """A body that the caller makes as it is sent."""

    def __init__(self, stream: httpx.AsyncByteStream | httpx.SyncByteStream, lease: Lease) -> None:
        self._stream = stream
        self._upload = StreamedBody(lease)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        assert isinstance(self._stream, httpx.AsyncByteStream)
        try:
            async for chunk in self._upload.wrap(self._stream):
                yield chunk
        except asyncio.CancelledError:  # httpx reads no answer before the body was sent
            self._upload.on_cancelled()
            raise

    def __iter__(self) -> Iterator[bytes]:
        assert isinstance(self._stream, httpx.SyncByteStream)
        return self._upload.wrap_sync(self._stream)


class _ProgressTrace:
    """Hears httpx's trace of a request. Until there is any, the request waits for the client's own limit of connections."""

    def __init__(self, trace: Callable[[str, dict[str, Any]], Awaitable[None]] | None) -> None:
        self._trace = trace
        self.begun = False

    async def __call__(self, event: str, details: dict[str, Any]) -> None:
        self.begun = True
        if self._trace is not None:
            await self._trace(event, details)


class AsyncBalancedTransport(_BaseTransport, httpx.AsyncBaseTransport):
    """For `httpx.AsyncClient`. `transport`: what sends (default: httpx's own); `key(request)`: for policies that hash; `service`:
    scheme and name of what the pool stands for, such as "http://users" (default: what the first request names).

    Closing the client closes `transport`; the pool stays open, since others may share it.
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
        await self._transport.aclose()


class _AsyncBody(httpx.AsyncByteStream):
    """The body of an answer; its end is the end of the lease."""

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
    """For `httpx.Client`; otherwise as `AsyncBalancedTransport`. The client's timeouts bound a try. ConfigError: the pool's plan
    asks for what only asyncio can do."""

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
        self._transport.close()


class _Body(httpx.SyncByteStream):
    """The body of an answer; its end is the end of the lease."""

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
