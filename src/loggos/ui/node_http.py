"""Requests to the nodes' HTTP ports, over connections that are kept open."""

from __future__ import annotations

import http.client
import select
import time
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any, Final

import msgspec

from loggos.base.limits import CONSOLE_DEADLINE_MS
from loggos.client.admin_api import (
    AdminClient,
    AdminError,
    describe_connect_error,
    describe_failures,
    exchange,
    open_connection,
)
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.security.basic_auth import format_basic
from loggos.security.profile import Profile
from loggos.ui.pool import Pool

IDLE_S_MAX: Final = 0.8 * CONSOLE_DEADLINE_MS / 1000  # longer than a page's refresh, and shorter than a node waits
ADMIN_TIMEOUT_S: Final = 12.0  # some calls wait 8 s for the reports of other nodes


class _Link:
    """A connection to one node, which is opened again when necessary."""

    def __init__(self, address: str, profile: Profile | None) -> None:
        self._address = address
        self._profile = profile
        self._connection: http.client.HTTPConnection | None = None
        self._idle_since_s = 0.0

    def send(self, path: str, body: bytes | None, timeout_s: float) -> tuple[int, Any]:
        """Return a response's status and content. Raises OSError if nothing was sent, and otherwise OutcomeUnknown."""
        if self._connection is None or not self._is_reusable(self._connection):
            self.close()
            self._connection = open_connection(self._address, self._profile.ssl_context() if self._profile else None)
        headers = {"Keep-Alive": f"timeout={IDLE_S_MAX:.0f}"}
        if self._profile is not None:
            headers["Authorization"] = format_basic(self._profile.user, self._profile.secret)
        try:
            return exchange(self._connection, path, body, headers, timeout_s)
        except OutcomeUnknown:
            self.close()
            raise
        finally:
            self._idle_since_s = time.monotonic()

    def _is_reusable(self, connection: http.client.HTTPConnection) -> bool:
        if connection.sock is None or time.monotonic() - self._idle_since_s > IDLE_S_MAX:
            return False
        poller = select.poll()
        poller.register(connection.sock, select.POLLIN)
        return not poller.poll(0)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


class NodeHttp:
    """One user's HTTP connections, for any thread."""

    def __init__(self, profile: Profile | None) -> None:
        self.profile = profile
        self._pools: dict[str, Pool[_Link]] = {}

    def request(self, addresses: Sequence[str], path: str, body: bytes | None, timeout_s: float) -> Any:
        """Return the response of the first node that serves a GET, or the POST of `body`. Raises as `AdminClient.call` does."""
        reasons: dict[str, str] = {}
        for address in addresses:
            try:
                with self._pool(address).lend() as link:
                    status, result = link.send(path, body, timeout_s)
            except OSError as error:
                reasons[address] = "timed out" if isinstance(error, TimeoutError) else describe_connect_error(error)
                continue
            except OutcomeUnknown:
                if body is not None:
                    raise
                reasons[address] = "no response"
                continue
            if status == HTTPStatus.OK:
                return result
            if status == HTTPStatus.GATEWAY_TIMEOUT:
                raise OutcomeUnknown(result)
            if status != HTTPStatus.SERVICE_UNAVAILABLE:
                raise AdminError(result, status)
            reasons[address] = result
        raise ConnectError(describe_failures(reasons) or "no node's address is known yet")

    def _pool(self, address: str) -> Pool[_Link]:
        return self._pools.setdefault(address, Pool(lambda: _Link(address, self.profile)))

    def close(self) -> None:
        """Close all connections. The next request opens another."""
        for pool in list(self._pools.values()):
            pool.clear()
        self._pools = {}


class PooledAdminClient(AdminClient):
    """A client of the admin API that uses the connections of `nodes`."""

    def __init__(self, consoles: Sequence[str], nodes: NodeHttp) -> None:
        super().__init__(consoles)
        self.profile = nodes.profile
        self._nodes = nodes

    def at(self, consoles: Sequence[str]) -> AdminClient:
        """Return a client for other addresses that shares the connections."""
        return PooledAdminClient(consoles, self._nodes)

    def call(self, route: str, /, *, timeout_s: float = ADMIN_TIMEOUT_S, **arguments: object) -> Any:
        """Call `route` on the first node that serves it."""
        return self._nodes.request(self.consoles, f"/api/v1/{route}", msgspec.json.encode(arguments), timeout_s)
