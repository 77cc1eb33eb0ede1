"""Real nodes in three zones, of which the third has only a voter, with the commands and stock clients."""

import json
import os
import sys
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from loggos.fleet.runner.client import shut_down_runner
from tests.cli.kit import DEADLINE_S, error_line, loggos
from tests.keys.nodes import http, running_node
from tests.operations.members.test_maintenance import PARTITIONS, create_topic, led_by
from tests.reserved_ports import free_ports
from tests.waiting import wait_for

pytestmark = pytest.mark.process
PORTS = ("zookeeper", "http", "peer", "kafka", "replicas", "webhdfs", "blocks", "fleet", "proxy")
PLACES = {1: ("eu", "a"), 2: ("eu", "b"), 3: ("us", "a")}
VOTER = """
id = {id}
data = "state"
voters = {{ 1 = "127.0.0.1:{peers[0]}", 2 = "127.0.0.1:{peers[1]}", 3 = "127.0.0.1:{peers[2]}" }}
ports = {{ zookeeper = {zookeeper}, console = {http}, peer = {peer} }}
place = {{ region = "{place[0]}", zone = "{place[1]}" }}
security = {{ anonymous_admin = true }}
"""
SERVICES = """
streams = {{ port = {kafka}, replica_port = {replicas} }}
files = {{ port = {webhdfs}, block_port = {blocks} }}
fleet = {{ port = {fleet}, proxy_port = {proxy}, directory = "tasks", owner_pid = {pid} }}
"""
FLEET_FILE = f"""
[service.web]
command = 'cd "$TMPDIR" && printf $LOGGOS_ZONE > zone && exec {sys.executable} -m http.server -b 127.0.0.1 $PORT'
replicas = 2
spread = "zone"
route = "*"
"""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    free = free_ports(3 * len(PORTS))
    nodes = {number: SimpleNamespace(**{name: free.pop() for name in PORTS}) for number in PLACES}
    shared = {"peers": [node.peer for node in nodes.values()], "pid": os.getpid()}
    with ExitStack() as stack:
        for number, node in nodes.items():
            folder = tmp_path_factory.mktemp("zone")
            text = (VOTER + SERVICES * (number < 3)).format(id=number, place=PLACES[number], **vars(node), **shared)
            stack.callback(shut_down_runner, folder / "tasks", grace_ms=0)
            stack.enter_context(running_node(folder, text))
        probes = [(nodes[number].http, f"/health/{service}") for number in (1, 2) for service in ("streams", "fleet")]
        wait_for(lambda: all(http(*probe)[0] == 200 for probe in probes), "the start")
        yield nodes


def records_served(node):
    lines = http(node.http, "/metrics")[1].splitlines()
    return sum(float(line.split()[-1]) for line in lines if "records_out" in line and 'topic="orders"' in line)


def test_one_zone_leads_and_a_consumer_reads_in_another(nodes):
    cluster = ("--cluster", f"127.0.0.1:{nodes[1].zookeeper}")
    options = {"bootstrap.servers": f"127.0.0.1:{nodes[1].kafka}", "log_level": 0}
    admin = create_topic(SimpleNamespace(kafka=options["bootstrap.servers"]))
    refusal = lambda: error_line("members", "prefer", "frankfurt", *cluster, code=1)
    wait_for(lambda: "its zones are eu/a, eu/b, us/a" in refusal(), "all zones are known")
    assert b"prefer zone eu/b" in loggos("members", "prefer", "b", *cluster).stdout
    wait_for(lambda: led_by(admin, 2) == PARTITIONS, "node 2 leads the partitions")

    producer = Producer(options)
    received = []

    def is_served_nearby():
        producer.produce("orders", b"%d" % len(received), partition=0)
        assert producer.flush(DEADLINE_S) == 0
        received.append(int(consumer.poll(DEADLINE_S).value()))
        return records_served(nodes[1]) >= 5

    with closing(Consumer({**options, "group.id": "near", "client.rack": "eu/a"})) as consumer:
        consumer.assign([TopicPartition("orders", 0, 0)])
        wait_for(is_served_nearby, "the follower serves the consumer")
    assert received == list(range(len(received)))

    wait_for(lambda: json.loads(http(nodes[2].http, "/status")[1])["leader"] == 2, "node 2 leads the cluster")
    wait_for(lambda: all(http(node.http, "/health")[0] == 200 for node in nodes.values()), "all nodes follow it")
    status = loggos("status", *cluster).stdout.decode()
    assert "zone eu/b: node 2 (leader)\nzone us/a: node 3\nleaders prefer zone eu/b" in status
    assert "Topic orders has 6 partitions that would not survive the loss of a zone" in status
    assert b"prefer zone eu/b, but none of these nodes serves there" in loggos("status", "--only", *cluster).stdout
    assert b"us/a" in loggos("members", "ls", *cluster).stdout
    assert loggos("members", "prefer", "--cancel", *cluster).stdout == b"Leaders prefer no zone.\n"


@pytest.mark.full
def test_each_proxy_uses_the_replica_in_its_zone(nodes, tmp_path):
    (tmp_path / "fleet.toml").write_text(FLEET_FILE)
    loggos("fleet", "apply", str(tmp_path / "fleet.toml"), "--cluster", f"127.0.0.1:{nodes[1].zookeeper}")
    zones_behind = lambda number: {http(nodes[number].proxy, "/zone")[1] for _ in range(20)}
    wait_for(lambda: (zones_behind(1), zones_behind(2)) == ({"eu/a"}, {"eu/b"}), "each proxy stays in its zone")
