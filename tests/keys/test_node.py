"""What clients see of the keys in a node's configuration file. The files are in conftest.py."""

import json
import os
import re
import socket
import struct
import time
from contextlib import ExitStack, suppress

import pytest
from kazoo.exceptions import NoAuthError
from kazoo.security import make_digest_acl

from loggos import connect
from loggos.fleet.runner.client import shut_down_runner
from loggos.protocols.kafka.errors import Code
from tests.cli.kit import DEADLINE_S, error_line, kazoo_client, loggos
from tests.keys.nodes import http, running_node
from tests.operations.members.machines import Machine
from tests.reserved_ports import free_ports, reserved_base
from tests.streams.kafka.raw import Raw
from tests.waiting import wait_for

pytestmark = pytest.mark.process


def dial(port):
    return socket.create_connection(("127.0.0.1", port), DEADLINE_S)


def word(port, name):
    with dial(port) as connection, connection.makefile() as response:
        connection.sendall(name.encode())
        return response.read()


def open_session(connection, timeout_ms):
    """Return the negotiated timeout, or None if the node closes the connection."""
    with suppress(ConnectionError):
        connection.sendall(struct.pack(">iiqiqi16x?", 45, 0, 0, timeout_ms, 0, 16, False))
        if response := connection.recv(12, socket.MSG_WAITALL):
            return int.from_bytes(response[8:])
    return None


def kazoo(node, **options):
    return kazoo_client(f"127.0.0.1:{node.zookeeper}", timeout=30, **options)


def kafka(node, name, version, **message):
    with Raw(f"127.0.0.1:{node.kafka}") as connection:
        return connection.request(name, version, message)


def call_coordinator(nodes, name, version, **message):
    def accepted():
        responses = [kafka(node, name, version, **message) for node in nodes.values()]
        return [response for response in responses if response.error_code == Code.NONE]

    return wait_for(accepted, name)[0]


def webhdfs(node, method, path, query, user="operator", body=None):
    return http(node.webhdfs, f"/webhdfs/v1{path}?user.name={user}&op={query}", method, body)


def test_nodes_have_their_ids_roles_and_directories(configured):
    for number, node in configured.nodes.items():
        assert json.loads(http(node.http, "/status")[1])["node"] == number
        assert ("Mode: observer" in word(node.zookeeper, "srvr")) == (number == 3)
        assert (node.folder / "state/identity.json").exists()


def test_each_server_listens_at_its_port(configured):
    node = configured.nodes[1]
    assert word(node.zookeeper, "ruok") == "imok"
    assert "loggos_leader" in http(node.http, "/metrics")[1]
    assert "<html" in http(node.console, "/")[1]
    assert kafka(node, "ApiVersions", 0).error_code == Code.NONE
    assert "FileStatus" in webhdfs(node, "GET", "/", "GETFILESTATUS")[1]
    for port in (node.peer, node.replicas, node.blocks, node.fleet):
        dial(port).close()


def test_every_http_port_accepts_only_the_listed_public_names(configured):
    node = configured.nodes[1]
    paths = {node.http: "/status", node.console: "/", node.webhdfs: "/webhdfs/v1/?op=LISTSTATUS", node.fleet: "/"}
    browser = {"User-Agent": "Mozilla/5.0"}
    for port, path in paths.items():
        assert "Unknown host name" in http(port, path, Host="other.example.org", **browser)[1]
        assert http(port, path, Host="node.example.org", **browser)[0] == http(port, path)[0]


def test_s3_accepts_buckets_below_the_listed_names(configured):
    link = "/key?AWSAccessKeyId=alice&Signature=unchecked&Expires=99999999999"
    assert "NoSuchBucket" in http(configured.nodes[1].webhdfs, link, Host="absent.node.example.org")[1]
    assert "Unknown host name" in http(configured.nodes[1].webhdfs, link, Host="absent.other.example.org")[1]


def test_the_front_page_links_to_the_console_url(configured):
    assert "https://console.example.org/orders" in http(configured.nodes[1].http, "/")[1]


def test_only_a_node_with_anonymous_admin_serves_the_admin_api(configured):
    call = ("/api/v1/members/list", "POST", b"{}")
    statuses = [http(configured.nodes[n].http, *call, **{"Content-Type": "application/json"})[0] for n in (1, 2)]
    assert statuses == [200, 403]


@pytest.mark.parametrize(("node", "wanted_ms", "given_ms"), [(1, 1, 3000), (1, 10**6, 30_000), (2, 1, 7000), (2, 10**6, 9000)])
def test_session_timeouts_are_limited_by_ticks_or_by_their_own_keys(configured, node, wanted_ms, given_ms):
    with dial(configured.nodes[node].zookeeper) as connection:
        assert open_session(connection, wanted_ms) == given_ms


def test_the_superuser_bypasses_acls(configured):
    credentials = [("digest", "super:password")]
    with kazoo(configured.nodes[2], auth_data=credentials) as client:
        client.create("/guarded", b"value", [make_digest_acl("owner", "other", all=True)])
        with pytest.raises(NoAuthError):
            client.get("/guarded")
    with kazoo(configured.nodes[1], auth_data=credentials) as client:
        client.sync("/")
        assert client.get("/guarded")[0] == b"value"


def test_client_addresses_are_published_only_on_request(configured):
    for number, is_published in ((1, True), (2, False)):
        node = configured.nodes[number]
        with kazoo(node) as client:
            assert (f";127.0.0.1:{node.zookeeper}" in client.get("/zookeeper/config")[0].decode()) == is_published


def test_connections_from_one_address_are_limited(configured):
    port = configured.nodes[3].zookeeper
    with ExitStack() as stack:
        timeouts = [open_session(stack.enter_context(dial(port)), 40_000) for _ in range(5)]
    assert timeouts[0] and not all(timeouts)


def test_an_empty_container_is_deleted_sooner_than_by_default(configured):
    with connect(configured.fleet.hosts) as cluster:
        with cluster.lock("/container"):
            assert cluster.kazoo.exists("/container")
        wait_for(lambda: not cluster.kazoo.exists("/container"), "the deletion", deadline_s=29)


def test_only_the_listed_four_letter_words_are_answered(configured):
    port = configured.nodes[2].zookeeper
    assert "Mode: " in word(port, "srvr")
    assert "not in the whitelist" in word(port, "ruok")


def test_a_topic_gets_the_default_partitions_and_replicas_in_both_regions(configured):
    configured.fleet.cli("topic", "create", "defaults")
    partitions = wait_for(lambda: kafka(configured.nodes[1], "Metadata", 1, topics=[{"name": "defaults"}]).topics[0].partitions)
    assert len(partitions) == 6
    assert all(sorted(partition.replica_nodes) in ([1, 3], [2, 3]) for partition in partitions)


def test_an_unknown_topic_is_not_created(configured):
    response = kafka(configured.nodes[1], "Metadata", 4, topics=[{"name": "unknown"}], allow_auto_topic_creation=True)
    assert response.topics[0].error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert "unknown" not in configured.fleet.cli("topic", "ls").stdout


def test_brokers_give_out_their_advertised_hosts_and_racks(configured):
    brokers = kafka(configured.nodes[1], "Metadata", 1, topics=[]).brokers
    expected = {("localhost", node.kafka, "r1") for node in configured.nodes.values()}
    assert {(broker.host, broker.port, broker.rack) for broker in brokers} == expected


def test_the_first_rebalance_waits(configured):
    began = time.monotonic()
    member = {"protocol_type": "consumer", "protocols": [{"name": "range", "metadata": b""}]}
    call_coordinator(configured.nodes, "JoinGroup", 0, group_id="classic", session_timeout_ms=60_000, **member)
    assert time.monotonic() - began > 3.4


def test_consumers_are_given_the_heartbeat_interval(configured):
    member = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["none"], "topic_partitions": []}
    assert call_coordinator(configured.nodes, "ConsumerGroupHeartbeat", 0, group_id="g", **member).heartbeat_interval_ms == 1234


def test_a_file_gets_the_default_block_size_and_replicas_in_both_regions(configured, tmp_path):
    node = configured.nodes[1]
    assert webhdfs(node, "PUT", "/open", "MKDIRS&permission=777")[0] == 200
    assert webhdfs(node, "PUT", "/open/by-http", "CREATE", body=bytes(3 << 20))[0] == 201
    (tmp_path / "by-command").write_bytes(bytes(3 << 20))
    configured.fleet.cli("fs", "put", str(tmp_path / "by-command"), "/open/")
    for path in ("/open/by-http", "/open/by-command"):
        blocks = json.loads(webhdfs(node, "GET", path, "GETFILEBLOCKLOCATIONS")[1])["BlockLocations"]["BlockLocation"]
        assert [block["length"] for block in blocks] == [1 << 20] * 3
        for block in blocks:
            assert sorted(each.rpartition("/")[0] for each in block["topologyPaths"]) == ["/east/z1/r1", "/west/z1/r1"]


def test_the_superuser_and_the_members_of_a_group_pass_its_permissions(configured):
    node = configured.nodes[1]
    assert webhdfs(node, "PUT", "/staff", "MKDIRS&permission=770")[0] == 200
    assert webhdfs(node, "PUT", "/staff", "SETOWNER&owner=carol&group=staff")[0] == 200
    assert [webhdfs(node, "GET", "/staff", "LISTSTATUS", user)[0] for user in ("operator", "alice", "bob")] == [200, 200, 403]


def test_a_node_refuses_another_clusters_data_and_a_wrong_peer_port(tmp_path):
    client, console, peer, other = free_ports(4)
    text = f'id = 1\ndata = "{tmp_path}/state"\nvoters.1 = "127.0.0.1:{peer}"\n'
    text += f"ports.zookeeper = {client}\nports.console = {console}\n"
    with running_node(tmp_path, text):
        wait_for(lambda: http(console, "/health")[0] == 200)
    for line, reason in {'cluster = "other"': "'other'", f"ports.peer = {other}": "ports.peer"}.items():
        (tmp_path / "node.toml").write_text(text + line)
        assert reason in error_line("node", "--config", str(tmp_path / "node.toml"), code=2)


def test_commands_find_the_ports_that_the_system_has_picked(tmp_path):
    text = f"""
        id = 1
        data = "state"
        voters.1 = "127.0.0.1:{free_ports(1)[0]}"
        ports = {{ zookeeper = 0, console = 0 }}
        security.anonymous_admin = true
        streams.port = 0
        files = {{ port = 0, replication = 1 }}
        fleet = {{ port = 0, proxy_port = 0, owner_pid = {os.getpid()} }}
    """
    log = tmp_path / "state/node.log"
    with ExitStack() as stack:
        stack.callback(shut_down_runner, tmp_path / "state-fleet", grace_ms=0)
        stack.enter_context(running_node(tmp_path, text))
        port = int(wait_for(lambda: log.exists() and re.search(r"zookeeper=\W?127.0.0.1:(\d+)", log.read_text()))[1])
        console = int(wait_for(lambda: re.search(r"consolePort=(\d+)", word(port, "conf")))[1])
        assert console
        wait_for(lambda: all(http(console, f"/health/{name}")[0] == 200 for name in ("streams", "files", "fleet")))
        wait_for(lambda: "waits_for" not in http(console, "/status")[1])
        cluster = {"LOGGOS_CLUSTER": f"127.0.0.1:{port}"}
        loggos("topic", "send", "orders", "--value", "1", **cluster)
        loggos("fs", "put", str(log), "/", **cluster)
        assert b"/node.log" in loggos("run", "--", "loggos", "fs", "ls", "/", **cluster).stdout
        loggos("backup", str(tmp_path / "backup"), "--unencrypted", **cluster)


def test_a_node_from_a_zoo_cfg_takes_the_keys_of_its_toml_file(tmp_path):
    port, console = free_ports(2)
    (tmp_path / "zk").mkdir()
    lines = (f"dataDir={tmp_path}/zk", f"clientPort={port}", "clientPortAddress=127.0.0.1", f"admin.serverPort={console}")
    (tmp_path / "zoo.cfg").write_text("\n".join(lines))
    text = "coordination.session_ms_min = 7000\nfiles = { port = 0, replication = 1 }"
    with running_node(tmp_path, text, ("zookeeper", "zoo.cfg")):
        wait_for(lambda: http(console, "/health/files")[0] == 200)
        with dial(port) as connection:
            assert open_session(connection, 1) == 7000
        loggos("fs", "mkdir", "/made", LOGGOS_CLUSTER=f"127.0.0.1:{port}")


def test_a_joining_machine_samples_as_often_as_the_cluster(tmp_path):
    base = reserved_base(3) + 10
    flags = ["--advertise", "127.0.0.1", "--base-port"]
    first, second = (Machine(tmp_path / str(port), flags=[*flags, str(port)]) for port in (base, base + 10))
    with ExitStack() as stack:
        stack.callback(first.kill)
        stack.callback(second.kill)
        founded = first.start("init")
        first.kill()
        first.files.config.write_text(first.files.config.read_text().replace("[fleet]\n", "[fleet]\nsample_s = 2\ngpus = 1\n"))
        first.start_again()
        wait_for(lambda: "refused" not in http(base + 3, "/live")[1])
        second.start(*founded["join"][0].split()[1:])
        assert "sample_s = 2" in second.files.config.read_text()
        assert "gpus" not in second.files.config.read_text()
