"""Measures how long a librdkafka consumer with `client.rack` receives nothing when the follower that it reads from freezes.

python -m bench.frozen_follower loggos
python -m bench.frozen_follower kafka       needs Java and Maven
"""

from __future__ import annotations

import argparse
import json
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

import psutil
from confluent_kafka import Consumer, Producer, TopicPartition, libversion
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.interop import kafka
from tests.keys.nodes import running_node
from tests.reserved_ports import free_ports

from loggos.protocols.kafka.client_timeouts import LIBRDKAFKA_TIMEOUTS

NODES = (1, 2, 3)
LEADER, FOLLOWER = 1, 2
TOPIC = "orders"
STEP_WITHIN_S = 120
SEND_EVERY_S = 0.1
AFTER_RECOVERY_S = 5  # a consumer that returned to the frozen follower would show a second pause
NEARBY = {"client.rack": f"zone{FOLLOWER}"}
CONSUMERS: dict[str, Mapping[str, object]] = {
    "without client.rack": {},
    "client.rack": NEARBY,
    "client.rack and client-config": {**NEARBY, **LIBRDKAFKA_TIMEOUTS},
}
NODE = """
id = {node}
data = "state"
voters = {{ {voters} }}
ports = {{ zookeeper = {own[0]}, console = {own[1]}, peer = {peer} }}
place = {{ zone = "zone{node}" }}
streams = {{ port = {port}, replica_port = {own[2]} }}
"""


def start_loggos(stack: ExitStack, folder: Path, node: int, port: int, peers: Mapping[int, int]) -> int:
    """Start one node in a zone of its own, and return its process id."""
    voters = ", ".join(f'{number} = "{kafka.HOST}:{peer}"' for number, peer in peers.items())
    text = NODE.format(node=node, voters=voters, own=free_ports(3), peer=peers[node], port=port)
    return int(stack.enter_context(running_node(folder, text)).pid)


def start_kafka(stack: ExitStack, folder: Path, node: int, port: int, peers: Mapping[int, int]) -> int:
    """Start one Apache broker in a rack of its own, and return its process id."""
    settings = {
        "node.id": node,
        "process.roles": "broker,controller",
        "controller.quorum.voters": ",".join(f"{number}@{kafka.HOST}:{peer}" for number, peer in peers.items()),
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{kafka.HOST}:{port},CONTROLLER://{kafka.HOST}:{peers[node]}",
        "log.dirs": folder,
        "offsets.topic.num.partitions": 1,
        "broker.rack": f"zone{node}",
        "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    }
    path = folder.with_suffix(".properties")
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    formatting = kafka.java("kafka.tools.StorageTool", "format", "--cluster-id=frozen-follower-benchA", "-c", str(path))
    subprocess.run(formatting, stdout=subprocess.DEVNULL, check=True)
    process = stack.enter_context(subprocess.Popen(kafka.java("kafka.Kafka", str(path)), stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    return process.pid


class Reader:
    """A consumer that records the broker from which it fetches, and its longest pause between records."""

    def __init__(self, settings: Mapping[str, object]) -> None:
        self.expected_broker = FOLLOWER if "client.rack" in settings else LEADER
        self.broker = -1
        self.count = 0
        self.pause_s = 0.0
        self.last_s = time.monotonic()
        own = {"group.id": "unused", "enable.auto.commit": False, "statistics.interval.ms": 500, "stats_cb": self._on_statistics}
        self.consumer = Consumer({**settings, **own})
        self.consumer.assign([TopicPartition(TOPIC, 0, 0)])

    def _on_statistics(self, text: str) -> None:
        self.broker = json.loads(text)["topics"].get(TOPIC, {}).get("partitions", {}).get("0", {}).get("broker", -1)

    def poll(self) -> None:
        """Take the records that have arrived, and check that none is skipped or repeated."""
        self.pause_s = max(self.pause_s, time.monotonic() - self.last_s)
        while (record := self.consumer.poll(0)) is not None:
            assert record.offset() == self.count, record.error()
            self.count += 1
            self.last_s = time.monotonic()


def repeat(step: Callable[[], object], until: Callable[[], bool], what: str) -> None:
    """Call `step` at intervals until a condition holds."""
    deadline = time.monotonic() + STEP_WITHIN_S
    while not until():
        assert time.monotonic() < deadline, f"waited {STEP_WITHIN_S} s for {what}"
        step()
        time.sleep(SEND_EVERY_S)


def measure(stack: ExitStack, address: str, follower: psutil.Process) -> dict[str, float]:
    """Freeze the follower under a trickle of records, and return each consumer's longest pause in seconds."""
    common: dict[str, str | int | float | bool] = {"bootstrap.servers": address, "log_level": 0}
    admin = AdminClient(common)
    repeat(lambda: None, lambda: len(admin.list_topics(timeout=STEP_WITHIN_S).brokers) == len(NODES), "the brokers")
    admin.create_topics([NewTopic(TOPIC, 1, replica_assignment=[list(NODES)])])[TOPIC].result()
    repeat(lambda: None, lambda: TOPIC in admin.list_topics(timeout=STEP_WITHIN_S).topics, "the topic")
    producer = Producer(common)
    readers = [Reader({**common, **settings}) for settings in CONSUMERS.values()]

    def step() -> None:
        producer.produce(TOPIC, b"record", partition=0)
        for reader in readers:
            reader.poll()

    repeat(step, lambda: all(each.count > 50 and each.broker == each.expected_broker for each in readers), "nearby reads")
    for reader in readers:
        reader.pause_s = 0.0
        stack.callback(reader.consumer.close)
    for process in (follower, *follower.children(recursive=True)):
        process.suspend()
        stack.callback(process.resume)
    frozen_s = time.monotonic()
    repeat(step, lambda: all(each.last_s > frozen_s + 2 for each in readers), "the consumers")
    end_s = time.monotonic() + AFTER_RECOVERY_S
    repeat(step, lambda: all(each.last_s > end_s for each in readers), "further records")
    return {name: round(reader.pause_s, 1) for name, reader in zip(CONSUMERS, readers, strict=True)}


def main() -> None:
    """Measure one system, and print the result as JSON."""
    systems = {"loggos": start_loggos, "kafka": start_kafka}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("system", choices=systems)
    start = systems[parser.parse_args().system]
    ports = dict(zip(NODES, free_ports(len(NODES)), strict=True))
    peers = dict(zip(NODES, free_ports(len(NODES)), strict=True))
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        pids = {node: start(stack, Path(folder, str(node)), node, ports[node], peers) for node in NODES}
        pauses = measure(stack, f"{kafka.HOST}:{ports[LEADER]}", psutil.Process(pids[FOLLOWER]))
        print(json.dumps({"librdkafka": libversion()[0], "longest_pause_s": pauses}), flush=True)


if __name__ == "__main__":
    main()
