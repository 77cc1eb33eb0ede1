"""What health checks, dashboards and exporters ask of ZooKeeper's admin server and of `/metrics`, of real nodes."""

from __future__ import annotations

import json
import re
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient

from tests.chaos.load import client
from tests.interop.cluster import HOST, Node, ProcessCluster
from tests.waiting import wait_for

pytestmark = [pytest.mark.process]

# Keys of Apache ZooKeeper 3.9.6's answers that are about a server and not about its Java.
KEYS = {
    "ruok": "",
    "monitor": "version server_state ephemerals_count num_alive_connections avg_latency outstanding_requests znode_count "
    "global_sessions non_mtls_remote_conn_count last_client_response_size packets_sent packets_received max_client_response_size "
    "connection_drop_probability watch_count auth_failed_count min_latency max_file_descriptor_count approximate_data_size "
    "open_file_descriptor_count local_sessions uptime max_latency outstanding_tls_handshake min_client_response_size "
    "non_mtls_local_conn_count",
    "stat": "version read_only server_stats node_count connections secure_connections",
    "srvr": "version read_only server_stats node_count",
    "configuration": "client_port data_dir data_log_dir tick_time max_client_cnxns min_session_timeout max_session_timeout "
    "server_id",
    "connections": "connections secure_connections",
    "leader": "is_leader leader_id leader_ip",
    "is_read_only": "read_only",
    "watch_summary": "num_connections num_paths num_total_watches",
    "watches": "session_id_to_watched_paths",
    "watches_by_path": "path_to_session_ids",
    "dump": "session_id_to_ephemeral_paths",
    "environment": "zookeeper.version host.name",
    "voting_view": "current_config",
    "zabstate": "voting zabstate",
    "stat_reset": "",
    "connection_stat_reset": "",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster.running(tmp_path_factory.mktemp("admin")) as running:
        yield running


@pytest.fixture
def connect() -> Iterator[Callable[..., KazooClient]]:
    """Clients that end with their test, also if it fails: one left behind would continue looking for its servers."""
    with ExitStack() as stack:

        def open_one(node: Node, timeout_s: float = 20.0) -> KazooClient:
            found = client(node.address, timeout_s)
            stack.callback(found.close)
            stack.callback(found.stop)
            return found

        yield open_one


def get(node: Node, path: str, accept: str = "*/*") -> tuple[int, str, str]:
    """Status, content type, text."""
    request = urllib.request.Request(f"http://{HOST}:{node.ports.console}{path}", headers={"Accept": accept})
    try:
        with urllib.request.urlopen(request, timeout=20) as answer:
            return answer.status, answer.headers["content-type"], answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers["content-type"], error.read().decode()


def send_request(node: Node, command: str) -> dict[str, Any]:
    status, kind, text = get(node, f"/commands/{command}")
    assert (status, kind) == (200, "application/json")
    found: dict[str, Any] = json.loads(text)
    return found


@pytest.mark.parametrize("command", KEYS)
def test_an_admin_command_has_the_keys_of_zookeeper(cluster: ProcessCluster, command: str) -> None:
    for node in cluster.nodes.values():
        found = send_request(node, command)
        assert found["error"] is None and set(KEYS[command].split()) <= found.keys()


def test_admin_commands_report_the_state_of_the_server(cluster: ProcessCluster, connect: Callable[..., KazooClient]) -> None:
    leader = cluster[cluster.leader()]
    zookeeper = connect(leader, timeout_s=15.0)
    zookeeper.create("/admin", b"", ephemeral=True)
    zookeeper.exists("/admin", watch=lambda event: None)
    session = str(zookeeper.client_id[0])
    assert send_request(leader, "leader")["leader_id"] == leader.number
    assert send_request(leader, "dump")["session_id_to_ephemeral_paths"][session] == ["/admin"]
    assert send_request(leader, "watches_by_path")["path_to_session_ids"]["/admin"] == [int(session)]
    mine = [one for one in send_request(leader, "cons")["connections"] if one.get("session_id") == int(session)]
    assert [one["session_timeout"] for one in mine] == [15_000]
    assert send_request(leader, "nonsense") == {"command": "nonsense", "error": "Unknown command: nonsense"}
    listed = get(leader, "/commands")[2]
    assert get(leader, "/commands/")[2] == listed
    assert all(f'"/commands/{name}"' in listed for name in ("ruok", "monitor", "leader"))


def test_every_value_of_mntr_but_three_is_a_number(cluster: ProcessCluster) -> None:
    """There are exporters that pass each line on: one that is no number would cost the whole scrape."""
    for number, node in cluster.nodes.items():
        values = dict(line.split("\t") for line in node.words(b"mntr").splitlines())
        for name in ("zk_version", "zk_server_state", "zk_peer_state"):
            del values[name]
        assert [name for name, value in values.items() if not value.replace(".", "").lstrip("-").isdigit()] == []
        if number == cluster.leader():
            wanted = "followers learners synced_followers synced_non_voting_followers leader_uptime pending_syncs"
            assert {f"zk_{name}" for name in wanted.split()} <= values.keys()
        assert values["zk_quorum_size"] == "3"


def test_statistics_start_over_when_asked(cluster: ProcessCluster, connect: Callable[..., KazooClient]) -> None:
    node = cluster[1]
    zookeeper = connect(node)
    for _ in range(100):
        zookeeper.get("/")
    assert int(dict(line.split("\t") for line in node.words(b"mntr").splitlines())["zk_packets_received"]) > 100
    assert node.words(b"srst") == "Server stats reset.\n" and node.words(b"crst") == "Connection stats reset.\n"
    assert int(dict(line.split("\t") for line in node.words(b"mntr").splitlines())["zk_packets_received"]) < 100
    received = [one["packets_received"] for one in send_request(node, "connections")["connections"] if "session_id" in one]
    assert received and max(received) < 100


def test_the_console_has_a_first_page_and_all_that_it_links_to(cluster: ProcessCluster) -> None:
    """Its address is what `loggos up` prints."""
    status, kind, text = get(cluster[1], "/")
    links = re.findall(r"href='(/[^']*)'", text)
    assert status == 200 and kind.startswith("text/html") and {"/status", "/metrics", "/health"} <= set(links)
    assert [link for link in links if get(cluster[1], link)[0] != 200] == []


def test_metrics_come_in_the_form_that_is_accepted(cluster: ProcessCluster) -> None:
    openmetrics, text = "application/openmetrics-text", "text/plain"
    wishes = (("*/*", openmetrics), (f"{openmetrics};version=1.0.0,{text};q=0.5", openmetrics), (f"{text};version=0.0.4", text))
    for accept, kind in wishes:
        status, content_type, body = get(cluster[1], "/metrics", accept)
        assert status == 200 and content_type.startswith(kind), accept
        assert body.endswith("# EOF\n") is (kind != "text/plain") and "loggos_znodes " in body


def test_a_node_without_a_quorum_is_not_ready_and_alive(tmp_path: Path) -> None:
    """A liveness probe must not restart healthy nodes while others are away."""
    with ProcessCluster.running(tmp_path) as cluster:
        assert get(cluster[3], "/health")[0] == get(cluster[3], "/live")[0] == 200
        cluster.kill(1)
        cluster.kill(2)
        wait_for(lambda: get(cluster[3], "/health")[0] == 503, "it takes no clients")
        assert get(cluster[3], "/live")[0] == 200
        assert send_request(cluster[3], "ruok")["error"] is None
        refused = "This ZooKeeper instance is not currently serving requests"
        wait_for(lambda: send_request(cluster[3], "monitor")["error"] == refused, "its commands say so")
