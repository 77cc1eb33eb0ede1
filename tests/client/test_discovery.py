"""A client that was given one address learns the other nodes."""

import socket
from contextlib import ExitStack, closing, contextmanager

import pytest
from kazoo.client import KazooClient

from loggos import connect
from loggos.base.addresses import split_address
from loggos.protocols.node_discovery import DiscoveringHandler, discovering_client
from loggos.security.kazoo_tls import kazoo_options
from loggos.security.profile import find_profile
from loggos.testing import start_cluster
from tests.chaos.releases import released
from tests.client.proxy import Proxy
from tests.interop import zookeeper
from tests.interop.cluster import ProcessCluster
from tests.operations.members.test_commands import JoinableCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def three():
    with start_cluster(3, files=True) as cluster:
        yield cluster


@pytest.fixture
def first(three):
    three.faults.heal()
    return three.nodes[0]["zookeeper"]


@contextmanager
def running(client):
    client.start(60)
    try:
        wait_for(lambda: len(client.hosts) == 3)
        yield client
    finally:
        client.stop()
        client.close()


def test_a_proxy_and_a_pinned_client_keep_their_address(first):
    with closing(Proxy(*split_address(first))) as proxy:
        for hosts, discover in ((proxy.hosts, True), (first, False)):
            with connect(hosts, discover=discover) as client:
                client.kazoo.exists("/")
                assert len(client.kazoo.hosts) == 1


def test_the_list_is_read_again_without_a_reconnection(first):
    client = KazooClient(first, handler=DiscoveringHandler())
    client.handler.discover(client, refresh_s=0)
    with running(client):
        client.set_hosts(first)
        wait_for(lambda: client.exists("/") and len(client.hosts) == 3)


@pytest.mark.parametrize("fault", ["kill", *(pytest.param(each, marks=pytest.mark.full) for each in ("pause", "cut_off"))])
def test_a_lock_below_a_chroot_outlives_the_given_node(three, first, fault):
    with three.connect() as root:
        root.create(f"/{fault}")
    with connect(f"{first}/{fault}", timeout=40) as client, client.lock("/lock") as held:
        wait_for(lambda: len(client.kazoo.hosts) == 3)
        getattr(three.faults, fault)(1)
        wait_for(lambda: client.kazoo.handler.learned_address and client.connected)
        assert client.kazoo.retry(client.kazoo.get_children, "/lock") == [held.full_path.rpartition("/")[2]]
        if fault == "kill":
            assert client.fs.isdir("/")


@pytest.mark.full
def test_another_cluster_at_a_learned_address_gets_no_session(three, first):
    with connect(first, timeout=40) as client:
        wait_for(lambda: len(client.kazoo.hosts) == 3)
        three.faults.kill(1, 2, 3)
        with socket.create_server(split_address(three.nodes[1]["zookeeper"])) as stranger:
            stranger.settimeout(60)
            for _ in range(3):
                with stranger.accept()[0] as connection:
                    assert connection.recv(100) == b"clid"
                    connection.sendall(b"0" * 32)


@pytest.mark.full
def test_secured_clients_fail_over(first):
    with start_cluster(3, secure=True) as cluster:
        address = cluster.nodes[0]["zookeeper"]
        profile = find_profile(cluster.profile)
        plain = discovering_client(address, profile, timeout=40, **kazoo_options(profile))
        with running(plain), connect(address, profile=profile, timeout=40) as client, connect(first) as other:
            assert client.kazoo.command(b"clid") != other.kazoo.command(b"clid")
            sessions = [plain.client_id, client.kazoo.client_id]
            cluster.faults.kill(1)
            wait_for(lambda: plain.handler.learned_address and client.kazoo.handler.learned_address)
            wait_for(lambda: [plain.client_id, client.kazoo.client_id] == sessions)


@pytest.mark.full
@pytest.mark.parametrize("server", ["apache", "0.7.0"])
def test_a_server_without_the_list_keeps_its_session(tmp_path, server):
    if server == "apache":
        if zookeeper.missing():
            pytest.skip("no apache-zookeeper")
        ensemble = zookeeper.ZooKeeper(tmp_path, 1)
    else:
        ensemble = ProcessCluster(tmp_path, 1)
        ensemble[1].source = released(tmp_path, "0ca8ef90")
    with ExitStack() as stack:
        stack.callback(ensemble[1].end)
        ensemble.restart(1)
        with connect(ensemble.hosts, timeout=40) as client, client.lock("/lock"):
            ensemble.kill(1)
            ensemble.restart(1)
            wait_for(lambda: client.connected)
            assert len(client.kazoo.get_children("/lock")) == len(client.kazoo.hosts) == 1


@pytest.mark.full
def test_silent_learned_addresses_do_not_keep_a_session_from_its_node(tmp_path):
    with ProcessCluster.running(tmp_path, 5) as cluster, connect(cluster[1].address, timeout=40) as client, client.lock("/lock"):
        wait_for(lambda: len(client.kazoo.hosts) == 5)
        session = client.kazoo.client_id
        for number, node in cluster.nodes.items():
            if node.endpoint in client.kazoo.hosts[1:3]:
                cluster.pause(number)
        cluster.kill(1)
        wait_for(lambda: client.kazoo.handler.learned_address)
        cluster.restart(1)
        wait_for(lambda: client.kazoo.client_id == session)


@pytest.mark.full
def test_a_lock_moves_to_nodes_that_joined_after_it_was_taken(tmp_path):
    """The scenario of etcd's pull request 6474."""
    with ExitStack() as stack:
        site = JoinableCluster(tmp_path, stack)
        with connect(profile=site.profile, timeout=40) as client, client.lock("/lock") as held:
            for command in site.founder.started["join"]:
                site.machine().start(*command.split()[1:])
            wait_for(lambda: site.roles() == dict.fromkeys((1, 2, 3), "voter"))
            wait_for(lambda: len(client.kazoo.hosts) == 3)
            site.members("remove", "1", "--yes")
            site.founder.process.wait(60)
            wait_for(lambda: client.kazoo.handler.learned_address and client.connected)
            assert client.kazoo.retry(client.kazoo.exists, held.full_path)
