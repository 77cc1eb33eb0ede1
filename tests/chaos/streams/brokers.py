"""Three nodes that serve streams, each with a data process that can be struck alone."""

from __future__ import annotations

import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress

import psutil

from loggos.node.ports import DATA, KAFKA
from loggos.protocols.kafka.client import Kafka, KafkaFailure
from tests.interop.cluster import HOST, Node, ProcessCluster
from tests.waiting import wait_for


class Brokers(ProcessCluster):
    """A `Cluster` with streams."""

    def configuration(self, node: Node, coordination: Mapping[str, object]) -> str:
        port = node.ports.zookeeper
        streams = ["[streams]", f"port = {port + KAFKA}", f"replica_port = {port + DATA}", "first_rebalance_ms = 0"]
        return super().configuration(node, coordination) + "\n".join(streams) + "\n"

    def at(self, number: int) -> str:
        """Where Kafka's clients reach this node."""
        return f"{HOST}:{self[number].ports.zookeeper + KAFKA}"

    @property
    def servers(self) -> str:
        return ",".join(map(self.at, self.nodes))

    def data_process(self, number: int) -> psutil.Process:
        """Of this node, once it has one."""
        process = self[number].process
        assert process is not None
        found: list[psutil.Process] = wait_for(psutil.Process(process.pid).children, f"node {number} has a data process")
        return found[0]

    def signal_all(self, number: int, sent: signal.Signals) -> None:
        """To the node and its data process."""
        data = self.data_process(number)
        self[number].signal(sent)
        with suppress(psutil.NoSuchProcess):  # a node that wakes first may have ended it
            data.send_signal(sent)

    def partitions(self, topics: Sequence[str], unasked: int = 0) -> list[tuple[int, int]]:
        """Of each partition its leader and how many are in sync, by the word of another node than `unasked`; none while nobody
        answers."""
        try:
            with Kafka(",".join(self.at(number) for number in self.nodes if number != unasked)) as kafka:
                reported = kafka.any().ask("Metadata", {"topics": [{"name": topic} for topic in topics]}).topics
        except KafkaFailure:
            return []
        return [(each.leader_id, len(each.isr_nodes)) for topic in reported for each in topic.partitions]

    def wait_in_sync(self, topics: Sequence[str]) -> None:
        """Until every replica of these is."""

        def are_in_sync() -> bool:
            found = self.partitions(topics)
            return bool(found) and all(leader > 0 and count == len(self.nodes) for leader, count in found)

        wait_for(are_in_sync, "all replicas are in sync")

    def wait_others_lead(self, topics: Sequence[str], node: int) -> None:
        """Until none of these is led by this node, or by nobody."""

        def do_others_lead() -> bool:
            led_by = {leader for leader, _ in self.partitions(topics, unasked=node)}
            return bool(led_by) and not led_by & {node, -1}

        wait_for(do_others_lead, f"others lead what node {node} led")

    def most_leading(self, topics: Sequence[str]) -> int:
        """The node that leads most of them."""
        led = [leader for leader, _ in self.partitions(topics)]
        return max(self.nodes, key=led.count)
