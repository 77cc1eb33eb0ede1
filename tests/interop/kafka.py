"""Runs one Apache Kafka broker on free loopback ports, as the reference with which tests compare Loggos."""

from __future__ import annotations

import base64
import shutil
import subprocess
import time
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from loggos.protocols.kafka.client import Kafka, KafkaFailure
from tests.interop import maven
from tests.reserved_ports import reserved_base

HOST = "127.0.0.1"
READY_WITHIN_S = 300
STOPPED_WITHIN_S = 30
JAVA = ("java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Djava.awt.headless=true")  # cheap to start


def missing() -> str | None:
    """Return the reason why Apache Kafka cannot run on this machine, or None if it can."""
    if shutil.which("java") is None:
        return "no java, so no Apache Kafka to compare with"
    return "Apache Kafka is not in Maven's cache, and cannot be fetched" if maven.class_path(maven.KAFKA) is None else None


def java(main: str, *words: str) -> list[str]:
    """Return the command line that runs Kafka's class `main` with these arguments."""
    return [*JAVA, "-cp", str(maven.class_path(maven.KAFKA)), main, *words]


@contextmanager
def running(folder: Path, settings: Mapping[str, str]) -> Iterator[str]:
    """Start a broker that is its own KRaft controller, and yield its address. The broker stops when the block ends."""
    address = prepare(folder, settings)
    with started(folder, address):
        yield address


def prepare(folder: Path, settings: Mapping[str, str]) -> str:
    """Configure a broker and format its storage. Returns the address at which it will listen."""
    port = reserved_base(2)
    plain = {
        "node.id": "1",
        "process.roles": "broker,controller",
        "controller.quorum.voters": f"1@{HOST}:{port + 1}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{HOST}:{port},CONTROLLER://{HOST}:{port + 1}",
        "log.dirs": str(folder / "data"),
        "offsets.topic.replication.factor": "1",
        "offsets.topic.num.partitions": "4",
        "transaction.state.log.replication.factor": "1",
        "transaction.state.log.min.isr": "1",
        "transaction.state.log.num.partitions": "4",
    }
    configuration, said = folder / "server.properties", folder / "output.log"
    configuration.write_text("".join(f"{name}={value}\n" for name, value in {**plain, **settings}.items()))
    cluster = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
    format_storage = java("kafka.tools.StorageTool", "format", f"--cluster-id={cluster}", "-c", str(configuration))
    with said.open("wb") as log:
        subprocess.run(format_storage, stdout=log, stderr=log, check=True)
    return f"{HOST}:{port}"


@contextmanager
def started(folder: Path, address: str) -> Iterator[None]:
    """Run the broker that was prepared in this folder. It can be started again with the same data."""
    configuration, said = folder / "server.properties", folder / "output.log"
    with said.open("ab") as log:
        process = subprocess.Popen(java("kafka.Kafka", str(configuration)), stdout=log, stderr=log, start_new_session=True)
    try:
        wait_until_ready(address, process, said)
        yield
    finally:
        process.terminate()
        try:
            process.wait(STOPPED_WITHIN_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def wait_until_ready(address: str, process: subprocess.Popen[bytes], said: Path) -> None:
    deadline = time.monotonic() + READY_WITHIN_S
    while True:
        try:
            with Kafka(address, 5.0) as kafka:
                if kafka.brokers():
                    return
        except KafkaFailure:
            pass
        assert process.poll() is None and time.monotonic() < deadline, said.read_text()[-3_000:]
        time.sleep(0.1)
