"""A backup completes although its partitions and blocks move, or their leaders change."""

from __future__ import annotations

import pytest

from loggos.backups.messages import BackupError
from loggos.streams.replicas.partition import ACKS_ALL
from loggos.streams.topics.changes import DeleteBefore, ReassignPartition
from tests.backups.simulated import simulated
from tests.backups.test_simulated import CLEANUP_S, CONTENT, pairs
from tests.streams.log.test_compaction import batch_of

pytestmark = pytest.mark.slow


@pytest.fixture
def three(tmp_path):
    with simulated(3, tmp_path) as scene:
        yield scene


def move(scene, key, *nodes):
    rows = scene.brokers[1].topics.partitions
    scene.propose(ReassignPartition(*key, rows[key].epoch, nodes))
    scene.until(lambda: rows[key].replicas == nodes)
    scene.sleep(0.5)


@pytest.mark.parametrize("is_switched_off", [False, True], ids=["its node stays", "its node is switched off"])
def test_a_partition_moves(three, is_switched_off):
    key = three.create_topic("t", (2,))
    three.produce(key, ("a", "1"))

    def move_away():
        move(three, key, 3)
        three.produce(key, ("too", "late"))
        three.sleep(CLEANUP_S)
        if is_switched_off:
            three.cluster.hosts[1].power_cut()

    three.before("ReadBatches", move_away)
    assert pairs(three, three.backup(), "t") == [("a", "1")]


def test_a_node_is_drained_to_one_that_was_absent_when_the_backup_began(three):
    hosts = three.cluster.hosts
    key = three.create_topic("t", (2,))
    three.produce(key, ("a", "1"))
    three.files("PUT", "/file", "CREATE", CONTENT, at=2, replication=1)
    hosts[2].power_cut()
    three.until(lambda: 3 not in three.brokers[1].topics.brokers)
    node = three.cluster.nodes["n1"]
    holders = lambda: {holder for block in node.placement.blocks.all for holder in block.holders}
    assert holders() == {2}

    def drain():
        three.cluster.start(hosts[2])
        three.until(lambda: 3 in three.brokers[1].topics.brokers)
        three.sleep(1)
        for number in (1, 2):
            three.run(node.placement.drain(number), node.env)
        three.until(lambda: holders() == {3} and node.placement.topics.partitions[key].replicas == (3,))
        hosts[1].power_cut()
        three.produce(key, ("too", "late"))

    three.before("backup/state", drain)
    result = three.backup()
    assert pairs(three, result, "t") == [("a", "1")]
    assert CONTENT[:1000] in three.stored(result.manifest.blocks[0].pieces)


def test_a_change_of_leader_discards_records_that_were_not_replicated_when_the_backup_began(three):
    key = three.create_topic("t", (2, 3, 1))
    three.produce(key, ("a", "1"))
    leader = three.brokers[2]

    async def append_unreplicated():
        for link in leader.links.values():
            link.remotes[key].is_reading = True  # a read that never returns
        leader.partitions[key].produce(memoryview(batch_of([("not", "acknowledged")])), ACKS_ALL, lambda result: None)

    def change_leader():
        move(three, key, 3, 1)
        move(three, key, 3, 1, 2)

    three.run(append_unreplicated(), leader.context.env)
    three.before("ReadCuts", change_leader)
    three.before("backup/state", lambda: three.produce(key, ("too", "late")))  # it starts over before it copies anything
    assert pairs(three, three.backup(), "t") == [("a", "1")]


def test_a_backup_starts_over_if_its_records_did_not_move_with_the_partition(three):
    key = three.create_topic("t", (2,))
    three.produce(key, ("a", "1"), ("b", "2"))

    def trim_and_move():
        three.propose(DeleteBefore(*key, three.brokers[1].topics.partitions[key].leader_epoch, 1))
        move(three, key, 3)
        three.cluster.hosts[1].power_cut()

    three.before("ReadBatches", trim_and_move)
    assert pairs(three, three.backup(), "t") == [("b", "2")]
    three.until(lambda: not three.is_held(), 2)


def test_a_backup_fails_if_no_node_has_a_block(three):
    three.files("PUT", "/file", "CREATE", CONTENT, at=2, replication=1)
    three.before("ReadBlock", three.cluster.hosts[1].power_cut)
    with pytest.raises(BackupError, match=r"cannot read block \d+ \(.*node 2: connection refused"):
        three.backup()
    assert not three.repository.names()
