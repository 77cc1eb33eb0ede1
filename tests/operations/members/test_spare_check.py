"""Which obstacles make a restart wait, and which only cause a warning."""

import pytest

from loggos.files.blocks.manager import BlockManager
from loggos.files.blocks.table_rows import Block, DataNode
from loggos.node.membership.messages import MemberStatus
from loggos.operations.members.spare_check import SpareCheck
from loggos.streams.topics.table_rows import Setting
from tests.streams.topics.test_commands import TopicsDriver


def verdict(check):
    return "wait" if check.reasons else "warn" if check.warnings else "go"


@pytest.mark.parametrize(
    ("voters", "lagging", "absent", "expected"),
    [(1, 0, 0, "warn"), (2, 0, 0, "warn"), (3, 0, 0, "go"), (3, 2, 0, "wait"), (3, 0, 2, "wait"), (3, 1, 0, "go"),
     (5, 2, 0, "go"), (5, 2, 3, "wait")],
)  # fmt: skip
def test_a_majority_of_caught_up_voters_must_remain(voters, lagging, absent, expected):
    check = SpareCheck(1, [absent])
    check.add_members([MemberStatus(node, 0, "", node <= voters, True, True, node != lagging) for node in range(1, 7)])
    assert verdict(check) == expected


@pytest.mark.parametrize(
    ("replicas", "min_insync", "down", "expected"),
    [((1, 2, 3), 2, 4, "go"), ((1, 2, 3), 2, 3, "wait"), ((1, 2, 3), 1, 3, "go"), ((1, 2, 3), 3, 4, "warn"),
     ((1, 2), 1, 2, "wait"), ((1, 2), 2, 4, "warn"), ((1,), 2, 4, "warn"), ((2, 3), 2, 3, "go")],
)  # fmt: skip
def test_partitions_must_keep_enough_in_sync_replicas(replicas, min_insync, down, expected):
    cluster = TopicsDriver()
    cluster.create(*replicas, settings=(Setting("min.insync.replicas", str(min_insync)),))
    cluster.stop(down)
    check = SpareCheck(1)
    check.add_partition(cluster.topics, cluster.partition)
    assert verdict(check) == expected
    assert all("1 partition (t-0) would" in sentence for sentence in check.reasons + check.warnings)


@pytest.mark.parametrize(
    ("nodes", "holders", "replication", "expected"),
    [(3, (1, 2), 2, "go"), (3, (1, 3), 2, "wait"), (3, (1,), 2, "wait"), (3, (1,), 1, "warn"), (1, (1,), 3, "warn"),
     (3, (3,), 1, "go")],
)  # fmt: skip
def test_blocks_must_keep_a_live_replica(nodes, holders, replication, expected):
    stores = BlockManager().stores
    for node in range(1, nodes + 1):
        stores.put(DataNode(node, 1, is_live=node != 3))
    check = SpareCheck(1)
    check.add_block(stores, Block(1, 512, replication, holders, length=10))
    assert verdict(check) == expected
