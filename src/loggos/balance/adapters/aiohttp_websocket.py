"""One try to open a websocket at one end point. A refusal (an HTTP status) is an answer like any other, and judged as one.

Must not know: how end points are chosen.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import aiohttp
from yarl import URL

from loggos.balance.adapters.aiohttp_route import connection_of, route_session
from loggos.balance.adapters.http import verdict
from loggos.balance.pool.calls import GOOD, Verdict

if TYPE_CHECKING:
    from loggos.balance.pool.lease import Lease


class OpenWebSocket(NamedTuple):
    """A websocket and what it runs on."""

    socket: aiohttp.ClientWebSocketResponse
    connection: aiohttp.connector.Connection


async def open_socket(
    session: aiohttp.ClientSession, url: URL, arguments: dict[str, Any], lease: Lease
) -> OpenWebSocket | aiohttp.ClientResponseError:
    """At the lease's end point; `url`: the service's. `arguments`: aiohttp's."""
    routed_session = route_session(session, url.origin(), lease)
    try:
        return OpenWebSocket(await routed_session.ws_connect(url, **arguments), connection_of(routed_session))
    except aiohttp.ClientResponseError as rejection:
        return rejection
    except (ValueError, RuntimeError):  # what cannot be sent, a session that is closed
        lease.given_up()
        raise
    finally:
        routed_session.detach()


def classify_handshake(result: OpenWebSocket | aiohttp.ClientResponseError) -> Verdict:
    """What it says of the end point. Nothing was said yet that may not be said again."""
    return GOOD if isinstance(result, OpenWebSocket) else verdict(result.status, result.headers or {}, may_repeat=True)


async def discard_handshake(result: OpenWebSocket | aiohttp.ClientResponseError) -> None:
    """Lets go of one that is not used."""
    if isinstance(result, OpenWebSocket):
        await result.socket.close()
