"""Runs the streams simulation with aiokafka's idempotent producer and consumer as the clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final

import aiokafka  # type: ignore[import-untyped]
from aiokafka.errors import KafkaError, OutOfOrderSequenceNumber  # type: ignore[import-untyped]

from loggos.base.interfaces import Environment
from loggos.sim.checkers.history import Violation
from tests.streams.simulation.checker import Acked
from tests.streams.simulation.client import PORT, Read
from tests.streams.simulation.copies import Committed
from tests.streams.simulation.run import PARTITIONS, TOPIC, Run

PLACES: Final = [aiokafka.TopicPartition(TOPIC, place) for place in range(PARTITIONS)]


class AioRun(Run):
    ADOPTS = ("aiokafka",)
    RACK = ""  # the consumers' `client.rack`

    def _options(self, name: str) -> dict[str, Any]:
        return {
            "bootstrap_servers": [f"{address}:{PORT}" for address in self.nodes.values()],
            "client_id": name,
            "request_timeout_ms": 3_000,
            "metadata_max_age_ms": 5_000,
        }

    def _producer(self, number: int) -> Callable[[Environment], Coroutine[Any, Any, None]]:
        draws = self.env.rng(f"producer {number}")

        async def main(ports: Environment) -> None:
            await self.is_made.wait()
            make = lambda: aiokafka.AIOKafkaProducer(enable_idempotence=True, **self._options(f"p{number}"))
            producer, sent, is_stuck = await started(make), [0] * PARTITIONS, asyncio.Event()
            while not self.is_over:
                if is_stuck.is_set():
                    await producer.stop()
                    producer = await started(make)
                    is_stuck.clear()
                place = draws.randint(0, PARTITIONS - 1)
                value = b"%d %d" % (number, sent[place])
                sent[place] += 1
                now_ms = ports.clock.wall_ms()  # Without an explicit timestamp, aiokafka's C extension reads the real clock.
                try:
                    future = await producer.send(TOPIC, value, partition=place, timestamp_ms=now_ms)
                except KafkaError:
                    continue
                future.add_done_callback(partial(self._reported, place, value, is_stuck))
                await asyncio.sleep(self.PACE_S)

        return main

    def _reported(self, place: int, value: bytes, is_stuck: asyncio.Event, future: asyncio.Future[Any]) -> None:
        """Record the result of a send, and set `is_stuck` if the producer must be replaced.

        A failed send may or may not have been written. If it was not, the sequence numbers have a gap, and the broker rejects the
        producer's later batches.
        """
        if isinstance(future.exception(), OutOfOrderSequenceNumber):
            is_stuck.set()
        elif future.exception() is None:
            self.history.acked.append(Acked(place, future.result().offset, value))
            self.acked_s[place] = self.env.loop.time()

    def _consumer(self, number: int) -> Callable[[Environment], Coroutine[Any, Any, None]]:
        async def main(ports: Environment) -> None:
            await self.is_made.wait()
            options = {"auto_offset_reset": "none", "enable_auto_commit": False, **self._options(f"r{number}")}
            consumer = await started(lambda: aiokafka.AIOKafkaConsumer(client_rack=self.RACK, **options))
            consumer.assign(PLACES)
            following = dict.fromkeys(PLACES, 0)
            for place in PLACES:
                consumer.seek(place, 0)
            while not self.is_over:
                try:
                    found = await consumer.getmany(timeout_ms=200)
                except KafkaError as error:
                    self.history.wrong.append(Violation("refused", f"a consumer got {error!r}"))
                    return
                for place, records in found.items():
                    for record in records:
                        if record.offset != following[place]:
                            what = f"{place} continues with {record.offset} after {following[place] - 1}"
                            self.history.wrong.append(Violation("skipped", what))
                        following[place] = record.offset + 1
                    self.history.read(place.partition, [Read(record.offset, 0, 0, record.value) for record in records])

        return main

    async def watch(self, group: str, reported: list[Committed], is_over: Callable[[], bool]) -> None:
        """Poll the group's committed offsets until `is_over()` is true, and append each result to `reported`."""
        options = {"group_id": group, "enable_auto_commit": False, **self._options("watcher")}
        consumer = await started(lambda: aiokafka.AIOKafkaConsumer(client_rack=self.RACK, **options))
        while not is_over():
            for place in PLACES:
                asked_s = self.env.loop.time()
                offset = await consumer.committed(place) or 0
                reported.append(Committed(place.partition, asked_s, self.env.loop.time(), offset))
            await asyncio.sleep(self.PACE_S)


async def started(make: Callable[[], Any]) -> Any:
    while True:
        client = make()
        try:
            await client.start()
            return client
        except KafkaError:
            await stop(client)
            await asyncio.sleep(0.2)


@asynccontextmanager
async def opened(make: Callable[[], Any]) -> AsyncIterator[Any]:
    client = await started(make)
    try:
        yield client
    finally:
        await stop(client)


async def stop(client: Any) -> None:
    """Stop a client. aiokafka leaks the CancelledError of a fetch that was waiting to retry, which would end the caller."""
    try:
        await client.stop()
    except asyncio.CancelledError:
        if asyncio.current_task().cancelling():
            raise
        await client._client.close()
