"""Runs one sequence of steps on a cluster, and saves it for replay when it fails."""

from __future__ import annotations

import tempfile
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any
from zlib import crc32

import msgspec

from loggos.protocols.kafka.schema import requests
from tests.streams.kafka.others import OLDEST_IN_KAFKA_4
from tests.streams.model import groups, reads, steps, topics, transactions, writes
from tests.streams.model.client import Client, Exchange, Mismatch, expect
from tests.streams.model.cluster import ClusterUnderTest
from tests.streams.model.simulated import simulated_loggos
from tests.streams.model.state import Model


def _pipeline(model: Model, step: steps.Pipeline) -> None:
    write = step.write
    if isinstance(write, steps.Produce):
        attempt = writes.Attempt(model, write, model.partition(write), None, model.client.version("Produce"))
        check = lambda response: attempt.check(response.responses[0].partition_responses[0])
        first = Exchange(attempt.partition.leader, "Produce", writes.request([attempt]), check)
    else:
        first = reads.delete_records(model, write)
    read = msgspec.structs.replace(step.read, topic=write.topic, partition=write.partition)
    if isinstance(read, steps.Fetch):
        model.client.exchange(first, reads.fetch(model, msgspec.structs.replace(read, min_bytes=0)))
    else:
        model.client.exchange(first, reads.list_offsets(model, read))


HANDLERS: dict[type, Callable[[Model, Any], Exchange | None]] = {
    steps.Setup: lambda model, step: topics.await_brokers(model),
    steps.CreateTopic: topics.create_topic,
    steps.DeleteTopic: topics.delete_topic,
    steps.AddPartitions: topics.add_partitions,
    steps.Configure: topics.configure,
    steps.Describe: topics.describe,
    steps.Restart: topics.restart,
    steps.Produce: writes.produce,
    steps.Fetch: reads.fetch,
    steps.ListOffsets: reads.list_offsets,
    steps.DeleteRecords: reads.delete_records,
    steps.Wait: reads.wait,
    steps.Pipeline: _pipeline,
    steps.Transact: transactions.transact,
    steps.Group: groups.group,
}


@cache
def advertised() -> dict[str, range]:
    """Return the API versions that both Loggos and Kafka 4 support, so that both systems receive the same requests."""
    with simulated_loggos(0, 1, 0.2) as cluster:
        client = Client(cluster, {})
        cluster.sleep(3)
        found = {}
        for each in client.request(1, "ApiVersions", {}, 0).api_keys:
            request = requests()[each.api_key]
            oldest = OLDEST_IN_KAFKA_4.get(request.name, request.versions.start)
            found[request.name] = range(max(each.min_version, oldest), each.max_version + 1)
    return found


class Sequence:
    """Runs steps on `kafka`, or on its own simulated Loggos cluster if that is None. Call `close` at the end.

    `is_lost` is set after a mismatch that may have left the model out of step with the broker's state.
    """

    def __init__(self, setup: steps.Setup, kafka: ClusterUnderTest | None) -> None:
        offered = advertised()
        self.steps: list[steps.Step] = []
        self.is_lost = False
        self._exit = ExitStack()
        cluster = kafka or self._exit.enter_context(simulated_loggos(setup.version, setup.brokers, setup.disk_latency_ms))
        prefix = f"model-{uuid.uuid4().hex[:8]}-" if kafka else "model-"
        self.model = Model(Client(cluster, offered), prefix, list(range(1, cluster.size + 1)))

    def run(self, step: steps.Step) -> None:
        """Run one step. If the broker disagrees with the model, raise Mismatch with the command that replays the sequence."""
        client = self.model.client
        self.steps.append(step)
        client.choice = step.version
        try:
            client.exchange(HANDLERS[type(step)](self.model, step))
            self.model.allow_background_work()
            expect(not client.cluster.crashes(), "a broker crashed", client.cluster.crashes())
        except (Mismatch, OSError) as error:
            is_single = not isinstance(step, steps.Pipeline | steps.Transact) and not getattr(step, "spread", False)
            is_refused = is_single and isinstance(error, Mismatch) and error.is_refusal
            is_read = isinstance(step, steps.Fetch | steps.ListOffsets | steps.Describe)
            self.is_lost = bool(client.cluster.crashes()) or not (is_read or is_refused)
            what = f"a broker crashed: {client.cluster.crashes()}" if client.cluster.crashes() else error
            raise Mismatch(f"{what}\n  at step {len(self.steps)}: {step}\n  replay: {self._save()}") from error

    def _save(self) -> str:
        data = msgspec.json.Encoder().encode_lines(self.steps)
        path = Path(tempfile.gettempdir()) / "loggos-model" / f"{crc32(data):08x}.jsonl"
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(data)
        return f"python -m tests.streams.model --replay {path}" + " --kafka" * (self.model.client.cluster.system == "kafka")

    def close(self) -> None:
        client = self.model.client
        with self._exit:
            client.disconnect()
            if client.cluster.system == "kafka":
                names = [f"{self.model.prefix}{name}" for name in (0, 1, 2, "barrier")]
                client.request(1, "DeleteTopics", {"topic_names": names, **topics.TIMEOUT}, 5)
                client.disconnect()
