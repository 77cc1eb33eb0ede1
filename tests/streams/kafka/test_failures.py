"""What the door does when an answer cannot be made: it is a fault of ours, and one client's matter."""

from __future__ import annotations

import asyncio
import gc
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from loggos.base.errors import NotReadyError
from loggos.host.environment import HostEnvironment
from loggos.streams.kafka.apis import Api, Handler, Request, Response
from loggos.streams.kafka.connection import RawRequest
from loggos.streams.kafka.server import KafkaServer
from loggos.streams.state_machine import StreamsMachine

HEARTBEAT = bytes.fromhex("00000014 000c 0000 00000001 ffff 0001 67 00000001 0001 6d")


def fails(broker: Any, ask: Request) -> Response:
    raise KeyError("a fault")


async def fails_later(broker: Any, ask: Request) -> Response:
    raise KeyError("a fault")


async def is_not_ready(broker: Any, ask: Request) -> Response:
    raise NotReadyError("no leader")


@pytest.mark.parametrize("handler, reported", [(fails, 1), (fails_later, 1), (is_not_ready, 0)])
def test_a_failed_request_ends_its_connection_alone(tmp_path: Path, handler: Handler, reported: int) -> None:
    async def run() -> None:
        stopped: list[str] = []
        world = HostEnvironment(tmp_path, lambda name, error: stopped.append(name))
        told: list[dict[str, Any]] = []
        world.loop.set_exception_handler(lambda loop, context: told.append(context))
        broker: Any = SimpleNamespace(context=SimpleNamespace(env=world), machine=StreamsMachine())
        door = KafkaServer(broker, [Api("Heartbeat", range(5), handler)])
        server = await world.network.listen("127.0.0.1", 0, door.connection)
        _, other = await asyncio.open_connection("127.0.0.1", server.port)
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(HEARTBEAT)
        assert await reader.read() == b""
        assert len(told) == reported and not stopped
        assert len(door.connections) == 1, "the other one"
        for each in (writer, other):
            each.close()
        server.close()
        await world.close()

    asyncio.run(run())


def test_a_request_that_arrives_at_shutdown_leaves_no_coroutine_behind(tmp_path: Path, recwarn: pytest.WarningsRecorder) -> None:
    async def run() -> None:
        world = HostEnvironment(tmp_path, lambda name, error: None)
        broker: Any = SimpleNamespace(context=SimpleNamespace(env=world), machine=StreamsMachine())
        door = KafkaServer(broker, [Api("Heartbeat", range(5), is_not_ready)])
        door.dispatch(RawRequest(door.connection(), memoryview(HEARTBEAT)[4:]))
        await world.close()

    asyncio.run(run())
    gc.collect()
    assert not [each for each in recwarn if "is_not_ready" in str(each.message)]
