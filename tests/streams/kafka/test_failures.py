"""What the server does when an answer cannot be made: it is a fault of ours, and one client's matter."""

from __future__ import annotations

import asyncio
import gc
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from loggos.base.errors import NotReadyError
from loggos.host.environment import HostEnvironment
from loggos.node.config import Ports
from loggos.streams.kafka.apis import Api, Handler, Request, Response
from loggos.streams.kafka.connection import RawRequest
from loggos.streams.kafka.server import KafkaServer
from loggos.streams.state_machine import StreamsMachine

HEARTBEAT = bytes.fromhex("00000014 000c 0000 00000001 ffff 0001 67 00000001 0001 6d")


def fails(broker: Any, request: Request) -> Response:
    raise KeyError("a fault")


async def fails_later(broker: Any, request: Request) -> Response:
    raise KeyError("a fault")


async def is_not_ready(broker: Any, request: Request) -> Response:
    raise NotReadyError("no leader")


@pytest.mark.parametrize("handler, reported", [(fails, 1), (fails_later, 1), (is_not_ready, 0)])
def test_a_failed_request_ends_its_connection_alone(tmp_path: Path, handler: Handler, reported: int) -> None:
    async def run() -> None:
        stopped: list[str] = []
        env = HostEnvironment(tmp_path, lambda name, error: stopped.append(name))
        log_records: list[dict[str, Any]] = []
        env.loop.set_exception_handler(lambda loop, context: log_records.append(context))
        context = SimpleNamespace(env=env, config=SimpleNamespace(ports=Ports()))
        broker: Any = SimpleNamespace(context=context, machine=StreamsMachine())
        listener = KafkaServer(broker, [Api("Heartbeat", range(5), handler)])
        server = await env.network.listen("127.0.0.1", 0, listener.connection)
        _, other = await asyncio.open_connection("127.0.0.1", server.port)
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(HEARTBEAT)
        assert await reader.read() == b""
        assert len(log_records) == reported and not stopped
        assert len(listener.connections) == 1, "the other one"
        for each in (writer, other):
            each.close()
        server.close()
        await env.close()

    asyncio.run(run())


def test_a_request_that_arrives_at_shutdown_leaves_no_coroutine_behind(tmp_path: Path, recwarn: pytest.WarningsRecorder) -> None:
    async def run() -> None:
        env = HostEnvironment(tmp_path, lambda name, error: None)
        context = SimpleNamespace(env=env, config=SimpleNamespace(ports=Ports()))
        broker: Any = SimpleNamespace(context=context, machine=StreamsMachine())
        listener = KafkaServer(broker, [Api("Heartbeat", range(5), is_not_ready)])
        listener.dispatch(RawRequest(listener.connection(), memoryview(HEARTBEAT)[4:]))
        await env.close()

    asyncio.run(run())
    gc.collect()
    assert not [each for each in recwarn if "is_not_ready" in str(each.message)]
