"""Three programs as their users write them, each with a Kafka of the test's own in the place of a container."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Callable

import pytest

aiokafka = pytest.importorskip("aiokafka")
confluent_kafka = pytest.importorskip("confluent_kafka")
pytestmark = [pytest.mark.process, pytest.mark.interop]
PATIENCE_S = 60


def test_a_service_on_aiokafka_answers_each_order_with_an_invoice(kafka_bootstrap_servers: str) -> None:
    """It reads, works, writes and commits, and is stopped and started on the way."""

    async def serve(count: int) -> None:
        consumer = aiokafka.AIOKafkaConsumer(
            "orders", bootstrap_servers=kafka_bootstrap_servers, group_id="billing",
            auto_offset_reset="earliest", enable_auto_commit=False,
        )  # fmt: skip
        producer = aiokafka.AIOKafkaProducer(bootstrap_servers=kafka_bootstrap_servers, acks="all")
        await consumer.start()
        await producer.start()
        try:
            for _ in range(count):
                order = json.loads((await consumer.getone()).value)
                await producer.send_and_wait("invoices", json.dumps({"order": order["id"], "euro": 2 * order["pieces"]}).encode())
                await consumer.commit()
        finally:
            await producer.stop()
            await consumer.stop()

    async def main() -> list[int]:
        producer = aiokafka.AIOKafkaProducer(bootstrap_servers=kafka_bootstrap_servers)
        await producer.start()
        for number in range(10):
            await producer.send_and_wait("orders", json.dumps({"id": number, "pieces": number}).encode())
        await producer.stop()
        await serve(4)
        await serve(6)
        reader = aiokafka.AIOKafkaConsumer("invoices", bootstrap_servers=kafka_bootstrap_servers, auto_offset_reset="earliest")
        await reader.start()
        found = [json.loads((await reader.getone()).value)["order"] for _ in range(10)]
        await reader.stop()
        return found

    assert asyncio.run(asyncio.wait_for(main(), PATIENCE_S)) == list(range(10))


def test_a_faststream_application(kafka_bootstrap_servers: str) -> None:
    faststream = pytest.importorskip("faststream")
    kafka = pytest.importorskip("faststream.kafka")
    broker = kafka.KafkaBroker(kafka_bootstrap_servers)
    app = faststream.FastStream(broker)
    seen: list[str] = []
    done = asyncio.Event()

    @broker.subscriber("names", auto_offset_reset="earliest")
    @broker.publisher("greetings")
    async def greet(name: str) -> str:
        return f"hello {name}"

    @broker.subscriber("greetings", auto_offset_reset="earliest")
    async def receive(greeting: str) -> None:
        seen.append(greeting)
        if len(seen) == 2:
            done.set()

    async def main() -> None:
        async with broker:
            await broker.start()
            await broker.publish("ada", "names")
            await broker.publish("grace", "names")
            await asyncio.wait_for(done.wait(), PATIENCE_S)
        assert app.broker is broker

    asyncio.run(main())
    assert sorted(seen) == ["hello ada", "hello grace"]


def test_workers_share_jobs_and_try_again_what_failed(kafka_bootstrap_servers: str) -> None:
    """As celery does it: a queue, several workers, a job that fails is put back with its number of tries."""
    results: dict[int, int] = {}
    is_over = threading.Event()

    def work(run: Callable[[int, int], None]) -> None:
        settings = {"group.id": "workers", "auto.offset.reset": "earliest", "enable.auto.commit": False, "log_level": 2}
        consumer = confluent_kafka.Consumer({"bootstrap.servers": kafka_bootstrap_servers, **settings})
        producer = confluent_kafka.Producer({"bootstrap.servers": kafka_bootstrap_servers, "log_level": 2})
        consumer.subscribe(["jobs"])
        while not is_over.is_set():
            message = consumer.poll(0.1)
            if message is None or message.error():
                continue
            job = json.loads(message.value())
            try:
                run(job["number"], job["tries"])
            except ValueError:
                producer.produce("jobs", json.dumps(job | {"tries": job["tries"] + 1}).encode())
                assert producer.flush(PATIENCE_S) == 0
            try:
                consumer.commit(message, asynchronous=False)
            except confluent_kafka.KafkaException as error:  # another worker has just come or gone: the job may be done twice
                assert error.args[0].name() in ("REBALANCE_IN_PROGRESS", "ILLEGAL_GENERATION"), error
        consumer.close()

    def run(number: int, tries: int) -> None:
        if number % 3 == 0 and tries < 2:
            raise ValueError("not yet")
        results[number] = tries
        if len(results) == 12:
            is_over.set()

    producer = confluent_kafka.Producer({"bootstrap.servers": kafka_bootstrap_servers, "log_level": 2})
    for number in range(12):
        producer.produce("jobs", json.dumps({"number": number, "tries": 0}).encode())
    assert producer.flush(PATIENCE_S) == 0
    workers = [threading.Thread(target=work, args=(run,)) for _ in range(3)]
    for worker in workers:
        worker.start()
    assert is_over.wait(PATIENCE_S)
    for worker in workers:
        worker.join()
    assert results == {number: 2 if number % 3 == 0 else 0 for number in range(12)}
