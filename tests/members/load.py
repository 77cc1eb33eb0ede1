"""A program that writes to all three services until its input ends, and then checks that nothing acknowledged is missing.

It uses the profile in $LOGGOS_PROFILE, and captures every packet of its network namespace meanwhile. For each line of input, it
waits until all services have acknowledged further writes, and prints their counts. After the line "reconnect", it first reads
the profile again. Its last line is the result, as JSON.
"""

from __future__ import annotations

import json
import signal
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, OperationTimeoutError, SessionExpiredError

import loggos
from loggos.base.addresses import split_address
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.security.profile import Profile, find_profile

PAYLOAD = b"confidential-payload-"
CONTROL = b"sent-in-clear-on-purpose"
PAUSE_S = 0.5
LIFETIME_S = 1_800  # the program ends by then, whatever happens to its test
RETRIABLE = (ConnectionLoss, OperationTimeoutError, SessionExpiredError, loggos.ConnectError, loggos.OutcomeUnknown)
ALL_PROTOCOLS = 3  # ETH_P_ALL


def payload(number: int) -> bytes:
    """Every tenth one is too large to be packed with other small files."""
    return (PAYLOAD + b"%d;" % number) * (60_000 if number % 10 == 0 else 1)


class Writer(threading.Thread):
    def __init__(self, write: Callable[[int], object], stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self.write = write
        self.stop = stop
        self.acknowledged: list[int] = []
        self.retriable = Counter[str]()
        self.has_stopped = False  # stays False if an error that is not retriable ends the thread

    def run(self) -> None:
        for number in range(int(LIFETIME_S / PAUSE_S)):
            if self.stop.wait(PAUSE_S):
                break
            try:
                self.write(number)
                self.acknowledged.append(number)
            except RETRIABLE as error:
                self.retriable[type(error).__name__] += 1
        self.has_stopped = True


def capture(sniffer: socket.socket, seen: Counter[str]) -> None:
    while True:
        packet = sniffer.recv(1 << 17)
        seen.update(packets=1, payloads=PAYLOAD in packet, controls=CONTROL in packet)


def kafka_settings(profile: Profile) -> dict[str, object]:
    return {
        "bootstrap.servers": ",".join(f"{split_address(address)[0]}:9092" for address in profile.cluster),
        "security.protocol": "SASL_SSL",
        "ssl.ca.pem": profile.ca,
        "sasl.mechanism": "PLAIN",
        "sasl.username": profile.user,
        "sasl.password": profile.secret,
        "log_level": 0,
    }


class Clients:
    """One client per service: kazoo, librdkafka and the fsspec file system."""

    def __init__(self, ca_file: Path) -> None:
        profile = find_profile()
        ca_file.write_text(profile.ca)
        auth = [("digest", f"{profile.user}:{profile.secret}")]
        retry = {"max_tries": -1, "max_delay": 1}
        self.kazoo = KazooClient(
            ",".join(profile.cluster), 30, auth_data=auth, connection_retry=retry, use_ssl=True, ca=str(ca_file)
        )
        self.kazoo.start(120)
        self.read_profile()

    def read_profile(self) -> None:
        """A client that started with one node needs this: librdkafka finds others only after minutes, and kazoo never."""
        profile = find_profile()
        self.kazoo.set_hosts(",".join(profile.cluster))
        self.producer = Producer({**kafka_settings(profile), "enable.idempotence": True})
        self.fs = LoggosFileSystem(skip_instance_cache=True)

    def create_znode(self, number: int) -> None:
        self.kazoo.create(f"/load/{number}", PAYLOAD, makepath=True)

    def send_record(self, number: int) -> None:
        errors = []
        producer = self.producer
        producer.produce("load", PAYLOAD, str(number), on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        assert errors == [None], errors

    def write_file(self, number: int) -> None:
        self.fs.pipe(f"/load/{number}", payload(number))

    def record_keys(self) -> list[int]:
        consumer = Consumer({**kafka_settings(find_profile()), "group.id": "check", "enable.partition.eof": True})
        consumer.assign([TopicPartition("load", 0, OFFSET_BEGINNING)])
        keys = []
        while not (record := consumer.poll()).error():
            keys.append(int(record.key()))
        assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
        consumer.close()
        return keys

    def missing(self, writers: dict[str, Writer]) -> dict[str, list[int]]:
        found = {
            "znodes": {int(name) for name in self.kazoo.get_children("/load")},
            "records": set(self.record_keys()),
            "files": {number for number in writers["files"].acknowledged if self.fs.cat(f"/load/{number}") == payload(number)},
        }
        return {name: sorted(set(writer.acknowledged) - found[name]) for name, writer in writers.items()}


def main(directory: Path) -> None:
    signal.alarm(LIFETIME_S)
    seen = Counter[str]()
    sniffer = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS))
    sniffer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 20)
    threading.Thread(target=capture, args=(sniffer, seen), daemon=True).start()
    with socket.socket(type=socket.SOCK_DGRAM) as control:
        control.bind(("127.0.0.1", 0))
        control.sendto(CONTROL, control.getsockname())
    stop = threading.Event()
    clients = Clients(directory / "ca.pem")
    writes = {"znodes": clients.create_znode, "records": clients.send_record, "files": clients.write_file}
    writers = {name: Writer(write, stop) for name, write in writes.items()}
    for writer in writers.values():
        writer.start()
    for line in sys.stdin:
        if line.strip() == "reconnect":
            clients.read_profile()
        for writer, count in [(writer, len(writer.acknowledged)) for writer in writers.values()]:
            while len(writer.acknowledged) < count + 2:
                assert writer.is_alive(), "a client saw an error that is not retriable"
                time.sleep(PAUSE_S)
        print(json.dumps({name: len(writer.acknowledged) for name, writer in writers.items()}), flush=True)
    stop.set()
    for writer in writers.values():
        writer.join()
        assert writer.has_stopped, "a client saw an error that is not retriable"
    retriable = {name: writer.retriable for name, writer in writers.items()}
    print(json.dumps({"missing": clients.missing(writers), "retriable": retriable, "capture": dict(seen)}), flush=True)
    clients.kazoo.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
