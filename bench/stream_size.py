"""Measures a broker with a large log: the cost of restarting it, replicating the log, compacting it and deleting it.

    python -m bench.stream_size [--gigabytes 10] [--partitions 1000] [--record bench/RESULTS.md]

The cluster has three nodes, and one topic with replicas on nodes 1 and 2. Node 2 is stopped while the topic is filled. The run
needs twice --gigabytes of disk space. The script uses the test suite's clusters, so it runs only in a checkout.
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from tests.chaos.streams.brokers import Brokers
from tests.waiting import wait_for

from loggos.bench import host_probe, report
from loggos.host.processes import peak_bytes, reset_peak

TOPIC, RECORD_BYTES, KEYS, SEGMENT_BYTES, DEADLINE_S = "much", 16_384, 4, 2 << 20, 900
COLUMNS = ("step", "seconds", "peak MB of the data process", "open files", "segments", "GB on disk")


class Steps:
    """Runs the steps of the benchmark, and collects one table row for each."""

    def __init__(self, brokers: Brokers, partitions: int) -> None:
        self.brokers, self.partitions = brokers, partitions
        self.client = {"bootstrap.servers": brokers.at(3), "log_level": 0}
        self.admin = AdminClient(self.client)
        self.rows: list[tuple[str, ...]] = []

    def run(self, size: int) -> None:
        brokers, settings = self.brokers, {"min.insync.replicas": "1", "segment.bytes": str(SEGMENT_BYTES)}
        wait_for(lambda: len(self.admin.list_topics(timeout=DEADLINE_S).brokers) == 3, "three brokers")
        topic = NewTopic(TOPIC, self.partitions, replica_assignment=[[1, 2]] * self.partitions, config=settings)
        self.admin.create_topics([topic])[TOPIC].result(DEADLINE_S)
        brokers[2].stop()
        self.step("fill", lambda: self.fill(size), lambda: self.has_in_sync(1))
        self.step("node 2 catches up", brokers[2].start, lambda: self.has_in_sync(2))
        for name, end in (("a stop", brokers[1].stop), ("SIGKILL", brokers[1].kill)):
            end()
            wait_for(lambda: self.has_in_sync(1), "only node 2 is in sync")
            self.step(f"in sync again after {name}", brokers[1].start, lambda: self.has_in_sync(2))
        self.step("compact", lambda: self.set({"cleanup.policy": "compact"}), self.is_compacted)
        self.step("expire", lambda: self.set({"cleanup.policy": "delete", "retention.ms": "1"}), lambda: not sum(self.sizes()))

    def step(self, name: str, begin: Callable[[], None], is_done: Callable[[], bool]) -> None:
        """Call `begin`, wait for `is_done`, and record the time and node 1's resource usage."""
        began = time.monotonic()
        begin()
        wait_for(lambda: is_done() or time.sleep(0.2), name, DEADLINE_S)
        took_s, process, sizes = time.monotonic() - began, self.brokers.data_process(1), self.sizes()
        usage = f"{peak_bytes(process) / 1e6:.0f}", str(process.num_fds()), str(len(sizes)), f"{sum(sizes) / 1e9:.1f}"
        self.rows.append((name, f"{took_s:.1f}", *usage))
        reset_peak(process)

    def fill(self, size: int) -> None:
        failed, value = list[object](), os.urandom(RECORD_BYTES)
        reporting = {"delivery.report.only.error": True, "on_delivery": lambda error, _: failed.append(error)}
        producer = Producer({**self.client, **reporting, "enable.idempotence": True})
        for number in range(size // RECORD_BYTES):
            while len(producer) > 4_000:
                producer.poll(0.01)
            producer.produce(TOPIC, value, b"%d" % (number % KEYS), partition=number // 32 % self.partitions)
        assert not producer.flush(DEADLINE_S) and not failed, failed[:1]

    def set(self, settings: dict[str, str]) -> None:
        entries = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in settings.items()]
        resource = ConfigResource(ConfigResource.Type.TOPIC, TOPIC, incremental_configs=entries)
        self.admin.incremental_alter_configs([resource])[resource].result(DEADLINE_S)

    def has_in_sync(self, in_sync: int) -> bool:
        """Return whether every partition has a leader and `in_sync` in-sync replicas."""
        found = self.brokers.partitions([TOPIC], unasked=1)
        return bool(found) and all(leader > 0 and count == in_sync for leader, count in found)

    def is_compacted(self) -> bool:
        """Return whether only each partition's last segment is uncompacted. A segment's name ends in its compaction count."""
        return len(list(self.brokers[1].data.glob("**/topics/*.0.log"))) <= self.partitions

    def sizes(self) -> list[int]:
        found = []
        for path in self.brokers[1].data.glob("**/topics/*.log"):
            with suppress(FileNotFoundError):
                found.append(path.stat().st_size)
        return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gigabytes", type=int, default=10)
    parser.add_argument("--partitions", type=int, default=1_000)
    parser.add_argument("--record", type=Path)
    options = parser.parse_args()
    result = report.BenchReport(f"streams: {options.gigabytes} GB in {options.partitions:,} partitions on one broker")
    with tempfile.TemporaryDirectory() as directory, Brokers.running(Path(directory)) as brokers:
        result.facts |= host_probe.machine_facts(Path(directory))
        steps = Steps(brokers, options.partitions)
        result.tables.append(report.Table("Node 1", COLUMNS, steps.rows))
        result.notes.append("compacting and expiring include the wait for the broker's next periodic check, up to 30 s")
        try:
            steps.run(options.gigabytes * 10**9)
        finally:
            report.write(result)
    if options.record:
        command = f"python -m bench.stream_size --gigabytes {options.gigabytes} --partitions {options.partitions}"
        report.record(result, options.record, command.split())


if __name__ == "__main__":
    main()
