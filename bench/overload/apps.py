"""The application behind the proxy, for WSGI and for ASGI.

A request's query says what to do and for how long, as in `?id=7&kind=sleep&seconds=0.1`, so the seed of the traffic fixes the
work too. The ids of completed requests are appended to the file $WORK_LOG.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final
from urllib.parse import parse_qsl

BODY: Final = b"done\n"
EVENT: Final = b"data: tick\n\n"
EVENT_INTERVAL_S: Final = 1.0
DOWNLOAD_BYTES: Final = 20 << 20
PIECE_BYTES: Final = 64 << 10
POOL_SIZE: Final = int(os.environ.get("POOL_SIZE", "0"))
Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]

_idle_connections: list[Any] = []
_pool = asyncio.Semaphore(POOL_SIZE)  # serves its waiters in order, as database pools do and asyncio.Queue does not


def _parse(query: str) -> tuple[str, str, float]:
    fields = dict(parse_qsl(query))
    return fields["id"], fields["kind"], float(fields["seconds"])


def _log(number: str) -> None:
    with open(os.environ["WORK_LOG"], "a") as log:
        log.write(f"{number}\n")


def _events(seconds: float) -> Iterator[bytes]:
    for _ in range(round(seconds / EVENT_INTERVAL_S)):
        yield EVENT
        time.sleep(EVENT_INTERVAL_S)
    yield BODY


def wsgi(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterator[bytes]:
    """Send an event stream or a download, or sleep and then respond."""
    number, kind, seconds = _parse(environ["QUERY_STRING"])
    if kind == "events":
        start_response("200 OK", [("Content-Type", "text/event-stream")])
        return _events(seconds)
    if kind == "download":
        start_response("200 OK", [("Content-Length", str(DOWNLOAD_BYTES))])
        return (bytes(PIECE_BYTES) for _ in range(DOWNLOAD_BYTES // PIECE_BYTES))
    time.sleep(seconds)
    _log(number)
    start_response("200 OK", [("Content-Length", str(len(BODY)))])
    return iter([BODY])


async def _compute(seconds: float) -> None:
    """Block the event loop. The wall clock ends the work, so that the capacity does not vary with the machine's speed."""
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        sum(range(1000))


async def _query(seconds: float) -> None:
    async with _pool:
        connection = _idle_connections.pop()
        await connection.execute("SELECT pg_sleep(%s)", [seconds])
        _idle_connections.append(connection)


WORK: Final[dict[str, Callable[[float], Awaitable[None]]]] = {"sleep": asyncio.sleep, "compute": _compute, "query": _query}


async def _start(receive: Receive, send: Send) -> None:
    await receive()
    for _ in range(POOL_SIZE):
        import psycopg  # only the servers with a pool need it

        _idle_connections.append(await psycopg.AsyncConnection.connect(os.environ["DATABASE"], autocommit=True))
    await send({"type": "lifespan.startup.complete"})


async def _stream(seconds: float, send: Send) -> None:
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-type", b"text/event-stream")]})
    for _ in range(round(seconds / EVENT_INTERVAL_S)):
        await send({"type": "http.response.body", "body": EVENT, "more_body": True})
        await asyncio.sleep(EVENT_INTERVAL_S)
    await send({"type": "http.response.body", "body": BODY})


async def _talk(seconds: float, receive: Receive, send: Send) -> None:
    await receive()
    await send({"type": "websocket.accept"})
    await asyncio.sleep(seconds)
    await send({"type": "websocket.send", "bytes": BODY})
    await receive()


async def asgi(scope: Message, receive: Receive, send: Send) -> None:
    """Hold a WebSocket, send an event stream, or work and then respond."""
    if scope["type"] == "lifespan":
        await _start(receive, send)
        return
    number, kind, seconds = _parse(scope["query_string"].decode())
    if kind == "websocket":
        await _talk(seconds, receive, send)
    elif kind == "events":
        await _stream(seconds, send)
    else:
        await WORK[kind](seconds)
        _log(number)
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(BODY))]})
        await send({"type": "http.response.body", "body": BODY})
