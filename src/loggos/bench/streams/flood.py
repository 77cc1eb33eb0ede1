"""A producer that saturates the brokers, as background load for another benchmark on the same nodes.

It runs as a subprocess with the bootstrap servers as its argument. When stdin closes, it prints how many records were
acknowledged. Retention keeps the topic at a few hundred megabytes.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]

from loggos.bench.streams.load import PARTITIONS, QUEUE, TIMEOUT_S, LoadError
from loggos.bench.streams.peers import BROKERS
from loggos.host.processes import child_environment

RECORD_BYTES: Final = 1_024
RETENTION: Final = {"retention.bytes": str(32 << 20), "segment.bytes": str(16 << 20)}  # per partition


@contextmanager
def flooded(servers: str) -> Iterator[dict[str, float]]:
    """Run a producer that saturates the brokers during the `with` block.

    After the block, the yielded dict holds the number of records sent and the elapsed seconds. Raises LoadError if it fails.
    """
    command = [sys.executable, "-m", "loggos.bench.streams.flood", servers]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=child_environment())
    result: dict[str, float] = {}
    try:
        assert process.stdout is not None
        process.stdout.readline()  # wait until it has started
        yield result
    finally:
        out, _ = process.communicate()
    if process.returncode:
        raise LoadError("the background producer failed: see its error above")
    result |= json.loads(out)


def _make_topic(servers: str) -> str:
    admin = AdminClient({"bootstrap.servers": servers, "log_level": 2})
    name = "flood"
    deadline = time.monotonic() + TIMEOUT_S
    while len(admin.list_topics(timeout=TIMEOUT_S).brokers) < BROKERS and time.monotonic() < deadline:
        time.sleep(0.05)
    admin.create_topics([NewTopic(name, len(PARTITIONS), BROKERS, config=RETENTION)])[name].result(TIMEOUT_S)
    return name


def flood(servers: str) -> dict[str, float]:
    """Produce as fast as possible until stdin closes. Returns the number of records and the elapsed seconds."""
    name = _make_topic(servers)
    value = os.urandom(RECORD_BYTES)
    failed = list[object]()
    callbacks = {"delivery.report.only.error": True, "on_delivery": lambda error, _: failed.append(error)}
    settings = {"bootstrap.servers": servers, "log_level": 2, "acks": "all", "enable.idempotence": True, "linger.ms": 5}
    producer = Producer({**settings, **callbacks, **QUEUE})
    print("begun", flush=True)
    began = time.monotonic()
    sent = 0
    while not select.select([sys.stdin], [], [], 0)[0]:
        try:
            for _ in range(100):
                producer.produce(name, value)
                sent += 1
        except BufferError:
            producer.poll(0.01)
    if producer.flush(TIMEOUT_S) or failed:
        raise LoadError(f"records were not acknowledged: {failed[:1]}")
    return {"records": sent, "seconds": time.monotonic() - began}


if __name__ == "__main__":
    print(json.dumps(flood(sys.argv[1])))
