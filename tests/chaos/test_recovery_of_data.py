"""`loggos recover` with streams and files, on real nodes."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.chaos.load import client
from tests.chaos.services import (
    add_data_services,
    consume,
    create_topic,
    file_system,
    produce,
    produce_in_transaction,
    wait_brokers,
)
from tests.chaos.test_recovery import end, recover
from tests.interop.cluster import Node, ProcessCluster
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]


def is_stored(node: Node, path: str, content: bytes, **options: int) -> bool:
    file_system(node).pipe_file(path, content, **options)
    return file_system(node).cat_file(path) == content


def reads(node: Node, path: str) -> bytes | None:
    try:
        return file_system(node).cat_file(path)
    except OSError:  # until the holder's data process has joined
        return None


def blocks(node: Node) -> set[int]:
    return {int(path.name) for path in (node.data / "data/blocks").iterdir() if path.name.isdecimal()}


def test_a_cluster_shrinks_to_one_node_and_grows_back_with_what_only_the_others_held(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path)
    add_data_services(cluster)
    first = cluster[1]
    try:
        for node in cluster.nodes.values():
            node.start()
        cluster.wait_serving()
        wait_brokers(first, 3)
        for topic, replicas in (("everywhere", [2, 1, 3]), ("elsewhere", [3])):
            create_topic(first, topic, replicas)
            produce(first, topic, b"old")
        assert is_stored(first, "/everywhere", b"old")
        singles: dict[str, bytes] = {}
        while not (blocks(cluster[2]) | blocks(cluster[3])) - blocks(first):
            path = f"/single-{len(singles)}"
            singles[path] = path.encode() * 200_000
            assert is_stored(cluster[2 + len(singles) % 2], path, singles[path], replication=1)
        zookeeper = client(first.address)
        zookeeper.sync("/")
        end(zookeeper)
        for node in cluster.nodes.values():
            node.kill()
        old_blocks = set().union(*map(blocks, cluster.nodes.values()))

        done = recover(first, "--yes", "--voters", "1")
        assert done.returncode == 0 and "1 (elsewhere-0)" in done.stdout and "Blocks that are unreadable" in done.stdout, done
        whole = first.config.read_text()
        first.config.write_text("".join(line for line in whole.splitlines(True) if not line.startswith(('2 = "', '3 = "'))))
        cluster.restart(1)
        produce_in_transaction(first, "everywhere", b"alone")
        assert is_stored(first, "/alone", b"new")
        assert min(blocks(first) - old_blocks) > max(old_blocks) + 10**12
        assert first.stop() == 0

        first.config.write_text(whole)
        assert recover(first, "--yes", "--voters", "1,2,3").returncode == 0
        for number in (2, 3):
            assert recover(cluster[number], "--yes", "--rejoin").returncode == 0
        for node in cluster.nodes.values():
            node.start()
        cluster.wait_serving()
        assert consume(first, "everywhere", 2) == [b"old", b"alone"]
        produce(first, "elsewhere", b"back")
        assert consume(first, "elsewhere", 2) == [b"old", b"back"]
        for path, content in {"/everywhere": b"old", "/alone": b"new", **singles}.items():
            assert wait_for(lambda path=path: reads(first, path), f"{path} is readable") == content
        wait_for(lambda: blocks(cluster[2]) - old_blocks, "the other nodes store new blocks")
    finally:
        for node in cluster.nodes.values():
            node.end()


def test_recovering_one_copy_twice_repeats_no_lock_token(tmp_path: Path) -> None:
    with ProcessCluster.running(tmp_path / "cluster", nodes=1) as cluster:
        node = cluster[1]
        assert node.stop() == 0
        shutil.copytree(node.data, tmp_path / "backup", ignore=shutil.ignore_patterns("*.sock"))
        tokens = []
        for _ in range(2):
            shutil.rmtree(node.data)
            shutil.copytree(tmp_path / "backup", node.data)
            assert recover(node, "--yes").returncode == 0
            cluster.restart(1)
            zookeeper = client(node.address)
            tokens += [zookeeper.exists(zookeeper.create(f"/lock-{number}", ephemeral=True)).czxid for number in range(5)]
            end(zookeeper)
            assert node.stop() == 0
        assert tokens == sorted(set(tokens))
