"""A launcher exits although another keeps asking for its report."""

import asyncio
import io

import pytest

from loggos.fleet.redis.launcher import Launcher
from tests.balance.pool.kit import virtual


class WithoutRedis(Launcher):
    def __init__(self):
        pass

    async def _answer(self, words):
        return b"{}"


class Writer(io.BytesIO):
    async def drain(self):
        pass


@pytest.mark.parametrize("turns", range(4))
def test_a_connection_that_is_cancelled_as_a_request_arrives_ends(turns):
    async def scenario():
        reader = asyncio.StreamReader()
        serving = asyncio.create_task(WithoutRedis()._serve(reader, Writer()))
        await asyncio.sleep(1)
        reader.feed_data(b"report\n")
        for _ in range(turns):
            await asyncio.sleep(0)
        serving.cancel()
        await asyncio.sleep(1)
        return serving.done()

    assert virtual(scenario)
