"""Who is to blame: errors as libraries raise them, and as a program's own mistakes look."""

from __future__ import annotations

import asyncio
import errno
import json
import socket
from collections.abc import Awaitable, Callable
from typing import Any

import aiohttp
import httpx
import pytest

from loggos.balance import Pool
from loggos.balance.pool import DeadlineExceededError, NoEndpointError, blames
from loggos.balance.types import Endpoint
from tests.balance.real.servers import HOST, Backend, free_port


class StatusError(Exception):
    """As aiohttp's: the status itself."""

    def __init__(self, status: int) -> None:
        self.status = status


class ResponseError(Exception):
    """As httpx's and requests': a response with a status code."""

    def __init__(self, status_code: int) -> None:
        self.response = type("Response", (), {"status_code": status_code})()


def caused(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "blamed"),
    [
        (ConnectionResetError(), True),
        (TimeoutError(), True),
        (EOFError(), True),
        (ValueError("a broken answer"), True),
        (json.JSONDecodeError("a broken answer", "", 0), True),
        (RuntimeError("the server said no"), True),
        (StatusError(503), True),
        (StatusError(404), False),
        (ResponseError(500), True),
        (ResponseError(422), False),
        (asyncio.CancelledError(), False),
        (KeyboardInterrupt(), False),
        (NoEndpointError(), False),
        (DeadlineExceededError(), True),
        (TypeError("a mistake"), False),
        (KeyError("a mistake"), False),
        (UnicodeEncodeError("ascii", "\u00fc", 0, 1, "cannot be written"), False),
        (OSError(errno.EMFILE, "too many open files"), False),
        (OSError(errno.ECONNREFUSED, "refused"), True),
        (FileNotFoundError(errno.ENOENT, "no such file", "settings.toml"), False),
        (FileNotFoundError(errno.ENOENT, "no such socket"), True),
        (socket.gaierror(socket.EAI_AGAIN, "no name service"), False),
        (socket.gaierror(socket.EAI_NONAME, "no such name"), True),
        (caused(ConnectionError("wrapped"), OSError(errno.EADDRNOTAVAIL, "no free port")), False),
        (caused(ConnectionError("a broken answer"), KeyError("field")), True),
    ],
)
def test_blame(error: BaseException, blamed: bool) -> None:
    assert blames(error) is blamed


def test_an_answer_that_is_not_http() -> None:
    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"220 mail.example ESMTP\r\n\r\n")
        writer.close()

    async def scenario() -> None:
        async with await asyncio.start_server(connected, HOST, 0) as server, aiohttp.ClientSession() as session:
            with pytest.raises(aiohttp.ClientResponseError) as raised:
                await session.get(f"http://{HOST}:{server.sockets[0].getsockname()[1]}/")
            assert raised.value.status == 400 and blames(raised.value)

    asyncio.run(scenario())


Send = Callable[[str], Awaitable[Any]]


async def httpx_get(url: str, **arguments: Any) -> None:
    async with httpx.AsyncClient() as client:
        await client.get(url, **arguments)


async def httpx_limit(url: str) -> None:
    """Two requests at once, where the client has one connection."""
    limits, timeout = httpx.Limits(max_connections=1), httpx.Timeout(None, pool=0.01)
    async with httpx.AsyncClient(limits=limits, timeout=timeout) as client, client.stream("GET", url):
        await client.get(url)


async def aiohttp_post(url: str, **arguments: Any) -> None:
    async with aiohttp.ClientSession() as session, session.post(url, **arguments) as answer:
        await answer.read()


async def a_broken_body() -> Any:
    yield b"one"
    raise ValueError("the caller's own")


@pytest.mark.parametrize(
    ("send", "blamed"),
    [
        (lambda url: httpx_get(url, headers={"X-A": "two\nlines"}), False),
        (lambda url: httpx_get("ftp" + url), False),
        (httpx_limit, False),
        (lambda url: httpx_get(f"http://{HOST}:{free_port()}"), True),
        (lambda url: aiohttp_post(url, data=a_broken_body()), False),
        (lambda url: aiohttp_post(url, data=object()), False),
        (lambda url: aiohttp_post("http://"), False),
        (lambda url: aiohttp_post(f"http://{HOST}:{free_port()}"), True),
    ],
)
def test_in_a_call(send: Send, blamed: bool) -> None:
    """Clients that a program uses by itself, as they are."""

    async def scenario() -> None:
        async with Backend() as server:
            pool = Pool([server.address])

            async def send_request(endpoint: Endpoint) -> None:
                await send(f"http://{endpoint.name}/")

            with pytest.raises(Exception):  # noqa: B017
                await pool.call(send_request)
            status = pool.status()[0]
            assert (status.failed, status.given_up) == ((1, 0) if blamed else (0, 1))

    asyncio.run(scenario())
