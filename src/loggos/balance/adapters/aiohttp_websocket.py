"""One attempt to open a WebSocket at one endpoint. A rejected handshake is classified like any other HTTP response.

This module must not depend on how endpoints are chosen.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import aiohttp
from yarl import URL

from loggos.balance.adapters.aiohttp_route import connection_of, route_session
from loggos.balance.adapters.http import verdict
from loggos.balance.pool.retries import GOOD, Verdict

if TYPE_CHECKING:
    from loggos.balance.pool.lease import Lease


class OpenWebSocket(NamedTuple):
    """The result of a successful WebSocket handshake: the open socket, and the aiohttp connection that carries it."""

    socket: aiohttp.ClientWebSocketResponse
    connection: aiohttp.connector.Connection


async def open_socket(
    session: aiohttp.ClientSession, url: URL, arguments: dict[str, Any], lease: Lease
) -> OpenWebSocket | aiohttp.ClientResponseError:
    """Open a WebSocket for `url` at the server that the load balancer chose in `lease`, and return it with its connection.

    If the server rejects the handshake, the error is returned and not raised, so that its HTTP status can decide on a retry.
    """
    routed_session = route_session(session, url.origin(), lease)
    try:
        return OpenWebSocket(await routed_session.ws_connect(url, **arguments), connection_of(routed_session))
    except aiohttp.ClientResponseError as rejection:
        return rejection
    except (ValueError, RuntimeError):  # an invalid request or a closed session
        lease.given_up()
        raise
    finally:
        routed_session.detach()


def classify_handshake(result: OpenWebSocket | aiohttp.ClientResponseError) -> Verdict:
    """Return whether a WebSocket handshake succeeded and whether to retry it, as a `Verdict`.

    A retry is always safe, because no message has been sent yet.
    """
    return GOOD if isinstance(result, OpenWebSocket) else verdict(result.status, result.headers or {}, may_repeat=True)


async def discard_handshake(result: OpenWebSocket | aiohttp.ClientResponseError) -> None:
    """Close the WebSocket that a handshake opened, if any, when a retry or a concurrent attempt supersedes that handshake."""
    if isinstance(result, OpenWebSocket):
        await result.socket.close()
