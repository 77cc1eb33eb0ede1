"""TTL znodes and quotas on Loggos and on Apache ZooKeeper: the same requests must get the same replies."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

import loggos
from tests.cli.kit import loggos_json
from tests.interop import maven, zookeeper
from tests.interop.cluster import ProcessCluster
from tests.interop.deliberate import DELIBERATE
from tests.interop.differential import Peer, run_program
from tests.interop.programs import OPEN, PATHS, Draw, Op, Step
from tests.interop.test_java_client import java
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.full]

DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    if why := zookeeper.missing():
        pytest.skip(why)
    folder = tmp_path_factory.mktemp("ttl")
    with (
        ProcessCluster.running(folder / "loggos", 1, {"container_check_ms": 200}) as ours,
        zookeeper.ZooKeeper.running(folder / "zookeeper", 1, 200) as theirs,
    ):
        yield ours[1], theirs[1]


def compare(servers, top, ops):
    """Send one request at a time, because ZooKeeper's quota check does not see the writes that are still in flight."""
    peers = [Peer(name, [server.endpoint], top + b"/t") for name, server in zip(("loggos", "zookeeper"), servers, strict=True)]
    try:
        run_program(tuple(Step(0, (op,)) for op in (create(b"%"), *ops)), *peers, DELIBERATE)
    finally:
        for peer in peers:
            peer.close()


def create(path, data=b"", flags=0):
    return Op("create", (path, data, OPEN, flags))


def multi(*ops):
    return Op("multi", tuple((op.kind, op.arguments) for op in ops))


def test_every_mode_and_ttl_alone_and_in_a_multi(servers):
    ops = []
    for flags in range(-1, 8):
        for ttl_ms in (-1, 0, DAY_MS, 2**40 - 1, 2**40):
            request = Op("createTTL", (b"%/n", b"v", OPEN, flags, ttl_ms))
            breaks_zookeeper = ttl_ms < 0 and flags in range(5)  # it accepts this request, and then fails to apply it
            for op in (multi(request), multi(request, create(b"%")), *([] if breaks_zookeeper else [request])):
                ops += [op, Op("getData", (b"%/n", False)), Op("getChildren2", (b"%", False)), Op("delete", (b"%/n", -1))]
        ops += [create(b"%/plain", flags=flags), multi(create(b"%/other", flags=flags))]
    compare(servers, b"/modes", ops)


@pytest.mark.parametrize("seed", range(10))
def test_random_writes_under_changing_limits(servers, seed):
    draw = Draw(seed)
    pick = draw.random.choice
    top = b"/quota%d" % seed
    quota = b"/zookeeper/quota" + top
    limits = quota + b"/t/zookeeper_limits"
    stats = quota + b"/t/zookeeper_stats"
    ops = [create(quota), create(quota + b"/t"), create(limits, b"count=1"), create(stats, b"count=0,bytes=0")]
    for _ in range(150):
        path = pick(PATHS)
        text = b"count=2,bytes=2=;byteHardLimit=%d;countHardLimit=%d" % (pick((-1, 0, 12, 4_005)), pick((-1, 3, 8)))
        writes = (
            create(path, draw.data(), pick((0, 0, 1))),
            Op("createTTL", (path, draw.data(), OPEN, pick((5, 5, 6)), DAY_MS)),
            Op("setData", (path, draw.data(), draw.version())),
            Op("delete", (path, -1)),
            Op("setData", (limits, text, -1)),
        )
        write = pick(writes)
        ops += [pick((write, write, multi(write), multi(write, create(quota)))), Op("getData", (stats, False))]
    compare(servers, top, ops)


def test_zkcli_prints_the_same_and_shares_quotas_with_our_command(servers):
    commands = (
        "create /cli abc;create -t 900000 /cli/t;create -s -t 900000 /cli/s;setquota -n 2 /cli;create /cli/soft;"
        "setquota -N 4 /cli;create /cli/hard;setquota -B 4 /cli;set /cli abcde;setquota -n 1 /cli/t;listquota /cli;"
        "delquota -N /cli;create /cli/hard;listquota /ours;delquota /ours;listquota /ours;quit;"
    )
    results = []
    for server in servers:
        at = ("--cluster", server.address)
        loggos_json("znode", "create", "/ours", "--ttl", "900", *at)
        loggos_json("znode", "quota", "set", "/ours", "--hard-bytes", "7", *at)
        printed = java("3.9", "org.apache.zookeeper.ZooKeeperMain", "-server", server.address, given=commands.replace(";", "\n"))
        lines = [line for line in printed.splitlines() if re.search(r" /(cli|ours)\b", line)]
        results.append((lines, loggos_json("znode", "quota", "ls", "/cli", *at)))
    assert results[0] == results[1]
    lines, listed = results[0]
    assert sum("Quota has exceeded" in line for line in lines) == 2 and "Output stat for /cli count=4,bytes=3" in lines
    assert listed["quotas"][0]["count"] == 5


@pytest.mark.parametrize("which", [0, 1], ids=["loggos", "zookeeper"])
def test_the_same_znodes_expire(servers, which):
    with loggos.connect(servers[which].address, timeout=30) as cluster:
        cluster.create("/expiry/long", ttl=900, makepath=True)
        with cluster.lock("/lock") as held, held.transaction() as together:
            together.create("/expiry/parent", ttl=0.1)
            together.create("/expiry/parent/child")
            together.create("/expiry/leaf", ttl=0.5, sequence=True)
        wait_for(lambda: sorted(cluster.kazoo.get_children("/expiry")) == ["long", "parent"], "the leaf expires")
        events = []
        assert cluster.kazoo.exists("/expiry/parent", events.append).ephemeralOwner == 0
        cluster.kazoo.delete("/expiry/parent/child")
        wait_for(lambda: events, "the parent expires")
        assert events[0].type == "DELETED" and cluster.kazoo.exists("/expiry").cversion == 5


@pytest.mark.parametrize("which", [0, 1], ids=["loggos", "zookeeper"])
def test_curators_ttl_node_is_renewed_and_ends_with_its_process(servers, which):
    address = servers[which].address
    program = Path(__file__).parent / "java" / "TtlNode.java"
    command = [*zookeeper.JAVA, "-cp", maven.class_path(maven.CURATOR), program, address, "/curator", "2000"]
    with loggos.connect(address, timeout=30) as cluster, subprocess.Popen(command) as process:
        try:
            wait_for(lambda: (stat := cluster.kazoo.exists("/curator/touch")) and stat.version >= 3, "three renewals")
        finally:
            process.kill()
        wait_for(lambda: not cluster.kazoo.exists("/curator"), "the expiry")
