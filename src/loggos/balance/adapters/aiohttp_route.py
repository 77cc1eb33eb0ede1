"""Routes one attempt of an aiohttp request to one endpoint.

The request keeps the service's URL, which aiohttp uses for cookies, credentials, the Host header and redirects. The endpoint's
address replaces the service's name only while the connector is asked for a connection. The certificate must still match the
service's name.

This module must not depend on `Pool` or on policies.
"""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Any, cast

import aiohttp
from yarl import URL

from loggos.balance.pool.discovery import split_address
from loggos.base.limits import POOL_ENDPOINTS_MAX

if TYPE_CHECKING:
    from loggos.balance.pool.lease import Lease


def route_session(session: aiohttp.ClientSession, service: URL, lease: Lease) -> aiohttp.ClientSession:
    """Return a shallow copy of `session` that connects to the endpoint chosen in `lease` for URLs of the origin `service`.

    Call `detach()` on the copy after use, because it shares the original's connector.
    """
    routed_session = copy.copy(session)
    if session.connector is not None:
        routed_session._connector = cast(aiohttp.BaseConnector, _RoutingConnector(session.connector, service, lease))
    return routed_session


def connection_of(routed_session: aiohttp.ClientSession) -> aiohttp.connector.Connection:
    """Return the last connection that `routed_session`, a result of `route_session`, used."""
    connection: aiohttp.connector.Connection = cast(_RoutingConnector, routed_session.connector).connection
    return connection


@lru_cache(POOL_ENDPOINTS_MAX)
def _server(scheme: str, name: str) -> URL:
    """Return the URL scheme://host:port of the server whose endpoint name is `name` ("host:port")."""
    host, port = split_address(name)
    return URL.build(scheme=scheme, host=host, port=port)


class _RoutingConnector:
    """Wraps an aiohttp connector, so that connections to the service's name go to the endpoint that the pool chose."""

    def __init__(self, connector: aiohttp.BaseConnector, service: URL, lease: Lease) -> None:
        self._connector = connector
        self._service = service
        self._lease = lease
        self.connection: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connector, name)

    async def connect(self, req: aiohttp.ClientRequest, traces: list[Any], **limits: Any) -> Any:
        """Return a connection for `req`, to the chosen endpoint if the request is for the balanced service.

        A failure while waiting for a free connection under aiohttp's own limit does not count against the endpoint.
        """
        url = req.url
        if url.origin() != self._service:
            self._lease.succeeded()  # the endpoint returned a redirect, and is not responsible for its target
            return await self._connector.connect(req, traces, **limits)
        server = _server(url.scheme, self._lease.endpoint.name)
        req.url = server if req.proxy is None else url.with_host(server.host or "").with_port(server.port)
        if url.scheme == "https" and req.server_hostname is None:
            req.server_hostname = url.host
        queue: Any = _QueueTrace()
        try:
            self.connection = await self._connector.connect(req, [*traces, queue], **limits)
            self._lease.reached()
            return self.connection
        except BaseException:
            if queue.waiting:
                self._lease.given_up()
            raise
        finally:
            if req.proxy is None:  # a proxy needs the endpoint's address in the URL
                req.url = url


class _QueueTrace:
    """An aiohttp trace that records whether a request is queued because its client has reached its connection limit.

    A timeout in that queue is not the server's fault, so the load balancer does not count it against the server.
    """

    waiting = False

    async def send_connection_queued_start(self) -> None:
        self.waiting = True

    async def send_connection_queued_end(self) -> None:
        self.waiting = False

    def __getattr__(self, name: str) -> Callable[..., Awaitable[None]]:
        return _ignore_event


async def _ignore_event(*_: object) -> None:
    """Do nothing. It stands in for every aiohttp trace callback that `_QueueTrace` does not define."""
