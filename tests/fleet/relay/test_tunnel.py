"""Both ends of a tunnel, joined by a stream in memory, before a server that echoes."""

import asyncio
import os
import socket
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest

from loggos.fleet.relay.tunnel import DATA_BYTES_MAX, WINDOW, Tunnel


async def echo(reader, writer):
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
    writer.close()


@asynccontextmanager
async def tunnel(*, is_served=True):
    """Yield a function that returns a connection through it with its task, and the sizes of the near end's frames."""
    ours, theirs = asyncio.StreamReader(), asyncio.StreamReader()
    sizes = []
    async with asyncio.timeout(120), await asyncio.start_server(echo, "127.0.0.1", 0) as server, asyncio.TaskGroup() as tasks:

        async def reach():
            if not is_served:
                raise ConnectionRefusedError
            return await asyncio.open_connection(*server.sockets[0].getsockname())

        async def connect():
            client, accepted = socket.socketpair()
            carried = near.open(partial(asyncio.open_connection, sock=accepted))
            return *await asyncio.open_connection(sock=client), carried

        near = Tunnel(lambda frame: (sizes.append(len(frame)), theirs.feed_data(frame)), tasks)
        ends = [tasks.create_task(each) for each in (near.receive(ours), Tunnel(ours.feed_data, tasks).receive(theirs, reach))]
        yield connect, sizes
        for end in ends:
            end.cancel()


async def round_trip(connect, data):
    reader, writer, carried = await connect()
    writer.write(data)
    writer.write_eof()
    answer = await reader.read()
    writer.close()
    await carried
    return answer


def test_many_connections_get_their_own_bytes_to_the_end():
    async def scenario():
        messages = [os.urandom(size) for size in (0, 1, 3 * WINDOW * DATA_BYTES_MAX, *range(100, 120))]
        async with tunnel() as (connect, _):
            assert await asyncio.gather(*(round_trip(connect, each) for each in messages)) == messages

    asyncio.run(scenario())


@pytest.mark.slow
def test_a_client_that_does_not_read_is_held_back_and_holds_up_no_other():
    async def scenario():
        async with tunnel() as (connect, sizes):
            _, writer, carried = await connect()
            writer.write(bytes(128 << 20))
            for _ in range(300):
                assert await round_trip(connect, b"ping") == b"ping"
            assert sum(sizes) < 64 << 20  # what the sockets' buffers can hold
            writer.transport.abort()
            await carried

    asyncio.run(scenario())


def test_a_connection_that_the_far_end_cannot_open_is_closed():
    async def scenario():
        async with tunnel(is_served=False) as (connect, _):
            reader, writer, _ = await connect()
            assert await reader.read() == b""
            writer.close()

    asyncio.run(scenario())
