"""A program that writes to all three services, and checks that nothing acknowledged is missing.

It uses the profile in $LOGGOS_PROFILE. Each line of its input names a method of `Load`, whose result it prints as a line of JSON.
"""

from __future__ import annotations

import json
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, NoNodeError

import loggos
from loggos.base.addresses import split_address
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.security.profile import Profile, find_profile

PAYLOAD = b"confidential-payload-"
PAUSE_S = 0.25
LIFETIME_S = 3_600  # the program ends by then, whatever happens to its test; no test that uses it may have a longer timeout
RETRIABLE = (ConnectionLoss, loggos.ConnectError, loggos.OutcomeUnknown)  # an expired session is not among them
Numbers = dict[str, list[int]]  # the numbers of writes, by service


def payload(number: int) -> bytes:
    return PAYLOAD + b"%d;" % number


def file_content(number: int) -> bytes:
    """Every 40th file is too large to be packed with other small files."""
    return payload(number) * (60_000 if number % 40 == 0 else 1)


class Writer(threading.Thread):
    def __init__(self, write: Callable[[int], object], stop: threading.Event, first: int) -> None:
        super().__init__(daemon=True)
        self.write = write
        self.stop = stop
        self.number = first
        self.acknowledged: list[int] = []
        self.retriable = Counter[str]()
        self.has_stopped = False  # stays False if an error that is not retriable ends the thread

    def run(self) -> None:
        while not self.stop.wait(PAUSE_S):
            try:
                self.write(self.number)
                self.acknowledged.append(self.number)
            except RETRIABLE as error:
                self.retriable[type(error).__name__] += 1
            self.number += 1
        self.has_stopped = True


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
            ",".join(profile.cluster), 40, auth_data=auth, connection_retry=retry, use_ssl=True, ca=str(ca_file)
        )
        self.kazoo.start(120)
        self.session = self.kazoo.client_id[0]
        self.read_profile()

    def read_profile(self) -> None:
        """A client that started with one node needs this: librdkafka finds others only after minutes, and kazoo never."""
        profile = find_profile()
        self.kazoo.set_hosts(",".join(profile.cluster))
        self.producer = Producer({**kafka_settings(profile), "enable.idempotence": True})
        self.fs = LoggosFileSystem(skip_instance_cache=True)

    def close(self) -> None:
        assert self.kazoo.client_id[0] == self.session, "the ZooKeeper session has expired"
        self.kazoo.stop()
        del self.producer

    def create_znode(self, number: int) -> None:
        self.kazoo.create(f"/load/{number}", payload(number), makepath=True)

    def send_record(self, number: int) -> None:
        errors = []
        producer = self.producer
        producer.produce("load", payload(number), str(number), on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        assert errors == [None], errors

    def write_file(self, number: int) -> None:
        self.fs.pipe(f"/load/{number}", file_content(number))

    def has_znode(self, number: int) -> bool:
        try:
            return self.kazoo.retry(self.kazoo.get, f"/load/{number}")[0] == payload(number)
        except NoNodeError:
            return False

    def has_file(self, number: int) -> bool:
        try:
            return self.fs.cat_file(f"/load/{number}") == file_content(number)
        except FileNotFoundError:
            return False

    def records(self) -> dict[int, bytes]:
        consumer = Consumer({**kafka_settings(find_profile()), "group.id": "check", "enable.partition.eof": True})
        consumer.assign([TopicPartition("load", 0, OFFSET_BEGINNING)])
        found = {}
        while not (record := consumer.poll()).error():
            assert int(record.key()) > next(reversed(found), -1), "a record is repeated or out of order"
            found[int(record.key())] = record.value()
        assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
        consumer.close()
        return found

    def missing(self, expected: Numbers) -> Numbers:
        records = self.records()
        checks = {"znodes": self.has_znode, "records": lambda each: records.get(each) == payload(each), "files": self.has_file}
        return {name: [number for number in expected[name] if not check(number)] for name, check in checks.items()}


class Load:
    def __init__(self, directory: Path) -> None:
        self._ca_file = directory / "ca.pem"
        self._writers: dict[str, Writer] = {}
        self._remembered: Numbers = {"znodes": [], "records": [], "files": []}

    def start(self) -> None:
        """Start to write. What is expected from now on is what `remember` has kept, and the writes that follow."""
        clients = self._clients = Clients(self._ca_file)
        self._stop = threading.Event()
        first = max((writer.number for writer in self._writers.values()), default=0)
        writes = {"znodes": clients.create_znode, "records": clients.send_record, "files": clients.write_file}
        self._writers = {name: Writer(write, self._stop, first) for name, write in writes.items()}
        for name, writer in self._writers.items():
            writer.acknowledged += self._remembered[name]
            writer.start()

    def reconnect(self) -> None:
        """Give the clients the addresses that the profile has at present."""
        self._clients.read_profile()

    def wait(self) -> dict[str, int]:
        """Wait until each service has acknowledged a write that began after this call, and return the counts of all writes."""
        for writer, count in [(writer, len(writer.acknowledged)) for writer in self._writers.values()]:
            while len(writer.acknowledged) < count + 2:
                assert writer.is_alive(), "a client saw an error that is not retriable"
                time.sleep(PAUSE_S)
        return {name: len(writer.acknowledged) for name, writer in self._writers.items()}

    def remember(self) -> None:
        """Keep what has been acknowledged so far, for the next `start`."""
        self._remembered = {name: list(writer.acknowledged) for name, writer in self._writers.items()}

    def stop(self) -> dict[str, object]:
        """Stop writing, and return the acknowledged writes that cannot be read back, and the counts of retriable errors."""
        self._stop.set()
        for writer in self._writers.values():
            writer.join()
            assert writer.has_stopped, "a client saw an error that is not retriable"
        missing = self._clients.missing({name: writer.acknowledged for name, writer in self._writers.items()})
        self._clients.close()
        return {"missing": missing, "retriable": {name: writer.retriable for name, writer in self._writers.items()}}


def main(directory: Path) -> None:
    signal.alarm(LIFETIME_S)
    load = Load(directory)
    for line in sys.stdin:
        print(json.dumps(getattr(load, line.strip())()), flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
