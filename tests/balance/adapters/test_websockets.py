"""Websockets through the pool: who gets them, how long they count, and what a refusal means."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
import pytest
from aiohttp import web

from loggos.balance import CallPlan, Pool
from loggos.balance.adapters.aiohttp import BalancedSession
from tests.balance.real.servers import HOST


class Chat:
    """A server that answers each message with its own address and the message. `refuse`: a status instead of a websocket."""

    def __init__(self) -> None:
        self.refuse = 0
        self.hosts: list[str] = []

    async def talk(self, request: web.Request) -> web.StreamResponse:
        self.hosts.append(request.headers["Host"])
        if self.refuse:
            return web.Response(status=self.refuse)
        socket = web.WebSocketResponse(protocols=["chat"])
        await socket.prepare(request)
        async for message in socket:
            if message.data == "vanish":
                assert request.transport is not None
                request.transport.abort()
                break
            await socket.send_str(f"{self.address} {message.data}")
        return socket

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[Chat]:
        app = web.Application()
        app.router.add_get("/chat", self.talk)
        runner = web.AppRunner(app, shutdown_timeout=0.1)
        await runner.setup()
        site = web.TCPSite(runner, HOST, 0)
        await site.start()
        self.address = f"{HOST}:{runner.addresses[0][1]}"
        yield self
        await runner.cleanup()


@asynccontextmanager
async def two(plan: CallPlan | None = None) -> AsyncIterator[tuple[Chat, Chat, Pool, BalancedSession]]:
    async with Chat().serving() as one, Chat().serving() as other:
        pool = Pool([one.address, other.address], "least_request", plan=plan)
        async with BalancedSession(pool, "http://users") as session:
            yield one, other, pool, session


def counts(pool: Pool) -> list[int]:
    return [status.in_flight for status in pool.status()]


def test_sockets_are_spread_and_count_until_they_are_closed() -> None:
    async def scenario() -> None:
        async with two() as (one, other, pool, session):
            first = await session.ws_connect("/chat", protocols=["chat"])
            async with session.ws_connect("ws://users/chat") as second:
                assert counts(pool) == [1, 1], "the second goes where the first is not"
                received = []
                for socket in (first, second):
                    await socket.send_str("hello")
                    received.append(await socket.receive_str())
                assert sorted(received) == sorted(f"{chat.address} hello" for chat in (one, other))
            assert sum(counts(pool)) == 1 and first.protocol == "chat"
            await first.close()
            assert counts(pool) == [0, 0] and one.hosts == other.hosts == ["users"]
            assert [status.succeeded for status in pool.status()] == [1, 1], "that it was opened is the outcome"

    asyncio.run(scenario())


def test_a_refusal_is_tried_elsewhere_where_a_request_would_be() -> None:
    async def scenario() -> None:
        async with two() as (one, other, pool, session):
            one.refuse = 503
            for _ in range(3):
                async with session.ws_connect("/chat") as socket:
                    await socket.send_str("hello")
                    assert (await socket.receive_str()).startswith(other.address)
            one.refuse = other.refuse = 404
            with pytest.raises(aiohttp.WSServerHandshakeError, match="404"):
                await session.ws_connect("/chat")
            assert counts(pool) == [0, 0] and all(status.usable for status in pool.status())

    asyncio.run(scenario())


def test_a_socket_that_breaks_is_given_back() -> None:
    async def scenario() -> None:
        async with two() as (_, _, pool, session):
            async with session.ws_connect("/chat") as socket:
                await socket.send_str("vanish")
                assert (await socket.receive()).type in (aiohttp.WSMsgType.CLOSED, aiohttp.WSMsgType.CLOSE)
            del socket
            async with session.ws_connect("/chat"):
                assert sum(counts(pool)) == 1

    asyncio.run(scenario())


def test_a_long_talk_is_no_slow_server() -> None:
    """A pool with a deadline sends nothing that cannot be answered in time: the life of a websocket does not count for that."""

    async def scenario() -> None:
        clock = [0.0]
        async with Chat().serving() as chat:
            pool = Pool([chat.address], plan=CallPlan(deadline_s=5.0), clock=lambda: clock[0])
            async with BalancedSession(pool, "http://users") as session:
                async with session.ws_connect("/chat"):
                    clock[0] += 3600
                async with session.ws_connect("/chat"):
                    assert counts(pool) == [1]

    asyncio.run(scenario())
