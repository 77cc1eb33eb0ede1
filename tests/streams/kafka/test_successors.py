"""Who asks for a partition's leader in the moment in which it is lost is notified of its successor."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from loggos.streams.kafka.metadata import _await_new_leaders

PATIENCE_S = 60


@pytest.mark.parametrize("ends", ["with a successor", "without one in time"])
def test_a_client_waits_while_a_partition_gets_another_leader(ends: str) -> None:
    async def run() -> None:
        lost, rows = {1: None}, [SimpleNamespace(leader=1), SimpleNamespace(leader=2)]
        topics = SimpleNamespace(partitions=rows)
        broker: Any = SimpleNamespace(node=2, topics=topics, has_just_lost=lambda node: node in lost)
        request: Any = SimpleNamespace(message=SimpleNamespace(topics=None))
        asking = asyncio.create_task(_await_new_leaders(broker, request))
        await asyncio.sleep(0.05)
        assert not asking.done()
        if ends == "with a successor":
            rows[0] = SimpleNamespace(leader=3)
        else:
            lost.clear()
        await asyncio.wait_for(asking, PATIENCE_S)

    asyncio.run(run())
