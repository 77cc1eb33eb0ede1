"""TTL znodes and quotas through the command line and the Python client, against real nodes."""

from __future__ import annotations

import asyncio
import urllib.request

import pytest

from loggos import ClientError, Refused, WriteRefused, connect, connect_async
from loggos.client.znode_quotas import list_quotas, set_quota
from tests.backups.test_end_to_end import running
from tests.cli.kit import error_line, loggos, loggos_json
from tests.interop.cluster import HOST, ProcessCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with ProcessCluster.running(tmp_path_factory.mktemp("quotas"), 1) as cluster:
        yield cluster[1]


def test_the_commands_and_their_metrics_and_warnings(node):
    at = ("--cluster", node.address)
    assert loggos("znode", "create", "-p", "/a,b/", "abc", "--sequential", "--ttl", "900", *at).stdout == b"/a,b/0000000000\n"
    printed = loggos("znode", "quota", "set", "/a,b/", "--soft-bytes", "2", "--hard-count", "2", *at).stdout
    assert printed == b"/a,b: znodes 2 (hard limit 2), bytes 3 (soft limit 2 exceeded)\n"
    assert "hard quota" in error_line("znode", "create", "/a,b/more", *at, code=1)
    assert "do not nest" in error_line("znode", "quota", "set", "/a,b/0000000000", "--hard-count", "1", *at, code=1)
    wait_for(lambda: "soft quota exceeded" in node.output.read_text().replace("_", " "), "the warning")
    with urllib.request.urlopen(f"http://{HOST}:{node.ports.console}/metrics") as response:
        metrics = response.read().decode()
    for series in ('limit_znodes{kind="hard",path="/a,b"} 2', 'used_bytes{path="/a,b"} 3', 'rejections_total{path="/a,b"} 1'):
        assert f"loggos_znode_quota_{series}" in metrics
    changed = loggos_json("znode", "quota", "set", "/a,b", "--hard-count", "-1", *at)
    assert (changed["soft_bytes"], changed["hard_count"]) == (2, None)
    assert loggos_json("znode", "quota", "ls", *at) == {"quotas": [changed]}
    loggos("znode", "quota", "rm", "/a,b", *at)
    assert loggos("znode", "ls", "/zookeeper/quota", *at).stdout == b""


def test_the_client_creates_ttl_znodes_under_a_chroot(node):
    async def create():
        async with connect_async(node.address) as cluster:
            return await cluster.create("/tenant/ttl/async", ttl=0.1, makepath=True)

    assert asyncio.run(create()) == "/tenant/ttl/async"
    with connect(f"{node.address}/tenant", timeout=30) as cluster, cluster.lock("/lock") as held:
        assert cluster.create("/ttl/s", ttl=0.1, sequence=True) == "/ttl/s0000000001"
        assert held.create("/ttl/guarded", ttl=0.1) == "/ttl/guarded"
        cluster.create("/ttl/kept")
        with pytest.raises(WriteRefused):
            held.create("/ttl/kept", ttl=1)
        with pytest.raises(Refused, match="makepath"):
            cluster.create("/missing/child", ttl=1)
        for ttl in (0, -1, float("nan"), 1e20, "5"):
            with pytest.raises(ClientError, match="TTL"):
                cluster.create("/bad", ttl=ttl)
        wait_for(lambda: cluster.kazoo.get_children("/ttl") == ["kept"], "they expire")


def fill(hosts):
    """Use up a quota with a TTL znode that only its child keeps alive."""
    with connect(hosts, timeout=30) as cluster:
        cluster.create("/q/long", ttl=9_000, makepath=True)
        set_quota(cluster.kazoo, "/q", hard_count=4)
        with cluster.lock("/lock") as held, held.transaction() as together:
            together.create("/q/short", ttl=0.1)
            together.create("/q/short/child")


def check_quota_and_expiry(hosts):
    with connect(hosts, timeout=30) as cluster:
        with pytest.raises(Refused, match="hard quota"):
            cluster.create("/q/more")
        cluster.kazoo.delete("/q/short/child")
        wait_for(lambda: cluster.kazoo.get_children("/q") == ["long"], "it expires")
        assert list_quotas(cluster.kazoo)[0].znodes == 2


@pytest.mark.full
def test_both_survive_restarts_and_the_loss_of_the_leader(tmp_path):
    with ProcessCluster.running(tmp_path) as cluster:
        fill(cluster.hosts)
        for number in cluster.nodes:
            cluster.kill(number)
            cluster.restart(number)
        cluster.kill(cluster.leader())
        check_quota_and_expiry(cluster[cluster.leader()].address)


@pytest.mark.full
def test_both_survive_backup_and_restore(tmp_path):
    with running(tmp_path / "old", 1) as cluster:
        fill(cluster.zookeeper)
        loggos("backup", str(tmp_path / "backup"), "--unencrypted", "--cluster", cluster.zookeeper)
    loggos("restore", str(tmp_path / "backup"), "--data", str(tmp_path / "new"), "--nodes", "1")
    with running(tmp_path / "new", 1) as cluster:
        check_quota_and_expiry(cluster.zookeeper)
