"""Seeded random frames and replicas. No callback may fail, no stream may stall, and nothing may be left over."""

import asyncio
import gc
import random
from contextlib import suppress

import pytest
from h2.settings import SettingCodes

from loggos.proxy.bodies import as_chunks
from loggos.proxy.client import Client
from tests.proxy.http2_client import connect, fields_of
from tests.proxy.rig import with_proxy
from tests.proxy.test_compression import DECODERS, HTML, TEXT, head
from tests.proxy.test_http2 import BLOCK, opening
from tests.waiting import async_wait_for

pytestmark = pytest.mark.slow

SEEDS = range(4)


async def respond(replica, chance):
    """Send a body of the size in the path, or break it off."""
    with suppress(OSError, EOFError, ValueError, RuntimeError):  # the proxy has cancelled, or the path is random
        _, size, fate = (await replica.until()).split()[1].split(b"/")
        body = TEXT[: int(size)]
        framings = [(f"Content-Length: {len(body)}", body), ("Transfer-Encoding: chunked", as_chunks(body, True))]
        framing, body = chance.choice(framings)
        data = head("HTTP/1.1 103 X") * chance.randrange(2) + head("HTTP/1.1 200 OK", HTML, "Connection: close", framing) + body
        if fate == b"broken":
            data = data[: chance.randrange(len(data))]
        while data:
            replica.send(data[: (step := chance.choice([9, 5000, 100_000]))])
            data = data[step:]
            await asyncio.sleep(0)
        replica.writer.write_eof()
        await replica.rest()
    replica.close()


async def visit(client, chance):
    expected = {}
    for _ in range(25):
        size, fate = chance.choice([0, 1, 2000, 65_535, 200_000]), chance.choice(["whole", "whole", "broken", "cancelled"])
        coding = ("accept-encoding", chance.choice(["gzip", "zstd", "br"]))
        stream = client.request(fields_of("POST", f"/{size}/{fate}", coding), ends=False)
        await client.upload(stream, bytes(chance.choice([0, 0, 10, 70_000])))
        if chance.random() < 0.3:
            client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: client.h2.local_settings.initial_window_size + 9000})
            await client.ping()
        if fate == "cancelled" and not client.replies[stream].is_complete:
            client.h2.reset_stream(stream)
        else:
            expected[stream] = None if fate == "broken" else TEXT[:size]
    for stream, body in expected.items():
        reply = await client.reply(stream)
        if body is None:
            assert not reply.is_complete or reply.status == 502
        else:
            coding = reply.fields.get("content-encoding")
            assert reply.is_complete and (DECODERS[coding]().decompress(reply.body) if coding else reply.body) == body
    client.peer.close()


async def send_noise(client, chance):
    client.peer.send(opening(1).serialize())
    for _ in range(10):
        payload = chance.choice([BLOCK, chance.randbytes(chance.choice([0, 1, 4, 4, 5, 6, 8])), b"\xff" * 3000 + b"\0"])
        kind, flags = chance.choice([0, 1, 1, *range(12)]), chance.choice([0, 1, 4, 5, chance.randrange(256)])
        stream = 0 if kind in (4, 6, 7) else chance.choice([1, 1, 3])
        client.peer.send(len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload)
        await asyncio.sleep(0)
    client.peer.close()


@pytest.mark.parametrize("seed", SEEDS)
@with_proxy()
async def test_each_response_is_whole_or_fails_visibly_beside_clients_that_send_noise(rig, seed, tmp_path):
    chance = random.Random(seed)
    await rig.serve()

    async def serve():
        while True:
            tasks.create_task(respond(await rig.accepted.get(), random.Random(chance.random())))

    async with asyncio.TaskGroup() as tasks:
        serving = tasks.create_task(serve())
        roles = [(role, random.Random(chance.random())) for role in (visit, *[send_noise] * 6)]
        await asyncio.gather(*[role(await connect(rig, tmp_path), own) for role, own in roles])
        await async_wait_for(lambda: not rig.proxy.connections)
        serving.cancel()
    assert not any(buffer.pending for buffer in rig.proxy.tls_buffers)
    assert not [each for each in gc.get_objects() if Client in type(each).__mro__ and each.proxy is rig.proxy]
