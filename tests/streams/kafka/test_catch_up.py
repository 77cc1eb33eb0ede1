"""Administrative requests wait for a read barrier, but a broker without a quorum still answers them."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

from loggos.protocols.kafka.topic_config import SCHEMA
from loggos.streams.kafka.apis import Api
from loggos.streams.kafka.catch_up import CatchUp
from tests.streams.kafka.secured_broker import secured_broker
from tests.streams.kafka.test_authorization import EVERYTHING


def test_requests_wait_for_a_barrier_unless_one_is_overdue() -> None:
    async def run() -> None:
        barriers: list[Any] = []
        timers: list[Any] = []
        loop = SimpleNamespace(call_later=lambda delay_s, *call: timers.append(call) or asyncio.Future())
        broker = SimpleNamespace(read_barrier=barriers.append, context=SimpleNamespace(env=SimpleNamespace(loop=loop)))
        handler: Any = CatchUp().applied_to(Api("DescribeConfigs", range(1), lambda broker, request: {})).handler

        async def send() -> Any:
            task = asyncio.create_task(handler(broker, None))
            await asyncio.sleep(0)
            return task

        first = await send()
        assert not first.done()
        expire, argument = timers.pop()
        expire(argument)
        assert await first == {}
        assert (await send()).done()
        barriers.pop()(True)
        third = await send()
        assert not third.done()
        barriers.pop()(True)
        assert await third == {}

    asyncio.run(run())


def test_a_schema_comes_with_a_warning_if_the_barrier_fails() -> None:
    with secured_broker() as broker:
        broker.add_topic("orders")
        client = broker.client(*EVERYTHING)
        request = {"resources": [{"resource_type": 2, "resource_name": "orders", "configuration_keys": [SCHEMA]}]}
        assert not client.request("DescribeConfigs", 4, request).results[0].error_message
        broker.log.has_quorum = False
        assert "no quorum" in client.request("DescribeConfigs", 4, request).results[0].error_message
