"""A large backup of the last release is restored in parts into three nodes, while the command or a broker is killed."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from types import SimpleNamespace

import psutil
import pytest
from confluent_kafka import Producer

from loggos import connect
from loggos.backups.partial_restore.topics import restore_topic
from loggos.client import kafka_admin
from loggos.client.admin_api import AdminClient
from loggos.protocols.kafka.client import Kafka
from loggos.security.profile import load_profile
from loggos.testing import start_cluster
from tests.backups.partial_restore.test_end_to_end import DEADLINE_S, reader, records
from tests.chaos.releases import released
from tests.cli.kit import LOGGOS, environment
from tests.reserved_ports import reserved_base
from tests.skip_ledger import has_released_commit

pytestmark = [pytest.mark.process, pytest.mark.full]
NOISE = random.Random(1).randbytes(1 << 20)
FILE_MIB = 200
RECORDS = 30_000


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    if not has_released_commit():
        pytest.skip("the last release is not in this checkout's history")
    folder = tmp_path_factory.mktemp("released")
    variables = environment(PYTHONPATH=str(released(folder, "0ca8ef90")))
    former = [sys.executable, "-m", "loggos"]
    flags = ["--no-fleet", "--no-console", "--json", f"--data={folder / 'data'}", f"--base-port={reserved_base(3)}"]
    with subprocess.Popen([*former, "up", *flags], stdout=subprocess.PIPE, env=variables) as up:
        try:
            node = json.loads(up.stdout.readline())["nodes"][0]
            with connect(node["zookeeper"]) as client, client.fs.open("/large", "wb", replication=1) as file:
                for number in range(FILE_MIB):
                    file.write(bytes([number]) + NOISE)
            producer = Producer({"bootstrap.servers": node["kafka"], "enable.idempotence": True, "batch.num.messages": 30})
            for number in range(RECORDS):
                producer.produce("orders", NOISE[:500], b"%d" % number, 0)
            assert not producer.flush(DEADLINE_S)
            subprocess.run([*former, "backup", folder / "backups", "--cluster", node["zookeeper"]], env=variables, check=True)
        finally:
            up.terminate()
    return str(folder / "backups")


@pytest.fixture(scope="module")
def three(url):
    with start_cluster(3, kafka=True, files=True, secure=True) as cluster:
        yield cluster


def test_a_killed_restore_is_repeated_in_less_memory_than_its_file(url, three):
    command = [*LOGGOS, "restore", url, "--path", "/large", "--as", "/back/large", "--profile", three.profile]
    with three.connect() as client:
        with subprocess.Popen(command, env=environment(), stderr=subprocess.PIPE) as process:
            assert process.stderr.readline().startswith(b"restoring")
            process.kill()
        (left,) = client.fs.ls("/back")
        assert "_restoring-" in left
        peak_bytes = 0
        with subprocess.Popen(command, env=environment()) as process:
            while process.poll() is None:
                peak_bytes = max(peak_bytes, psutil.Process(process.pid).memory_info().rss)
                time.sleep(0.05)
        assert process.returncode == 0 and peak_bytes < FILE_MIB << 20
        assert client.fs.ls("/back") == ["/back/large"]
        with client.fs.open("/back/large") as file:
            assert all(file.read(len(NOISE) + 1) == bytes([number]) + NOISE for number in range(FILE_MIB))


def test_a_topic_is_restored_exactly_once_although_its_leader_dies(url, three):
    profile = load_profile(three.profile)
    with Kafka(three.kafka, profile=profile) as kafka:

        def kill_leader(*_):
            if not three.faults.any:
                (staging,) = kafka_admin.topics(kafka)
                three.faults.kill(kafka_admin.topic(kafka, staging["topic"])["partitions"][0]["leader"])

        restore_topic(reader(url, kill_leader), kafka, AdminClient(profile.consoles, profile), "orders", "orders")
    with three.connect() as client:
        settings = {**client._kafka_settings, "bootstrap.servers": three.kafka, "log_level": 0}
    (found,) = records(SimpleNamespace(settings=settings), "orders", partitions=1)
    assert [int(key) for key, *_ in found] == list(range(RECORDS))
