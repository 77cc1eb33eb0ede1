"""One try of an aiohttp session at one end point.

The request keeps the service's URL, by which aiohttp finds cookies, credentials, the Host header and where a redirect leads. Only
where it asks its connector for a connection to the service, the end point's address takes the place of the service's name; a
certificate must still show the name. Must not know: pools, policies.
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
    """The session, for one request: it shares all with `session`, but connections to `service` go to the end point. To be
    detached at the end."""
    routed_session = copy.copy(session)
    if session.connector is not None:
        routed_session._connector = cast(aiohttp.BaseConnector, _RoutingConnector(session.connector, service, lease))
    return routed_session


def connection_of(routed_session: aiohttp.ClientSession) -> aiohttp.connector.Connection:
    """The connection that a routed session had last."""
    connection: aiohttp.connector.Connection = cast(_RoutingConnector, routed_session.connector).connection
    return connection


@lru_cache(POOL_ENDPOINTS_MAX)
def _server(scheme: str, name: str) -> URL:
    """The end point's own URL."""
    host, port = split_address(name)
    return URL.build(scheme=scheme, host=host, port=port)


class _RoutingConnector:
    """A connector, but for the way to the service."""

    def __init__(self, connector: aiohttp.BaseConnector, service: URL, lease: Lease) -> None:
        self._connector = connector
        self._service = service
        self._lease = lease
        self.connection: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connector, name)

    async def connect(self, req: aiohttp.ClientRequest, traces: list[Any], **limits: Any) -> Any:
        """A connection for the request. One that waits for the connector's own limit has not met the end point."""
        url = req.url
        if url.origin() != self._service:
            self._lease.succeeded()  # with a redirect; what comes of that is not its doing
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
            if req.proxy is None:  # a proxy is told the address
                req.url = url


class _QueueTrace:
    """Hears, as aiohttp's traces do, whether a request waits for the connector's limit."""

    waiting = False

    async def send_connection_queued_start(self) -> None:
        self.waiting = True

    async def send_connection_queued_end(self) -> None:
        self.waiting = False

    def __getattr__(self, name: str) -> Callable[..., Awaitable[None]]:
        return _ignore_event


async def _ignore_event(*_: object) -> None:
    """What else happens to a connection."""
