"""A parent of hundreds of thousands of children: what users bring from ZooKeeper works, and costs the node little each time."""

from __future__ import annotations

import random

import pytest

from loggos.base.ids import NodeId
from loggos.base.limits import CHILDREN_BYTES_MAX, CLIENT_OUTPUT_PAUSE_BYTES
from loggos.coordination.tree import LISTING_LOOSE_NAMES_MAX, ChildSet, Tree
from loggos.coordination.zookeeper.codec import QUOTA_EXCEEDED, Reader
from tests.coordination.fake_log import FakeCluster
from tests.coordination.kit import names_of_children
from tests.coordination.raw_client import RawClient, Reply, in_loop, settle

ROOT = b"/"


def planted(tree: Tree, count: int, name_bytes: int = 20) -> ChildSet:
    """That many children below /p."""
    tree.create(b"/p", ROOT, b"", (), 1, 0, 0)
    for number in range(count):
        tree.create(b"/p/%0*d" % (name_bytes, number), b"/p", b"", (), 1, 0, 0)
    children = tree.nodes[b"/p"].children
    assert children is not None
    return children


def test_500_000_lock_znodes_fit_within_the_limit_of_a_child_list() -> None:
    lock = "0123456789abcdef0123456789abcdef__lock__0000000000"  # a long name that is in use: kazoo's locks
    assert 500_000 * (4 + len(lock)) < CHILDREN_BYTES_MAX - 1_000


def test_a_listing_has_the_names_in_order_whatever_came_and_went() -> None:
    tree, chance = Tree(), random.Random(1)
    tree.add_reserved_nodes()
    children = planted(tree, LISTING_LOOSE_NAMES_MAX - 100, 4)
    for number in range(6_000):
        if chance.random() < 0.45:
            path = chance.choice([*children]) if number % 10 == 0 else next(iter(children))
            tree.delete(path, b"/p", 2)
        else:
            name = b"n%d" % number + b"n" * chance.choice((0, 1, 300))
            tree.create(b"/p/" + name, b"/p", b"", (), 2, 0, 0)
        if number % 500 == 0:
            assert names_of_children(tree.nodes[b"/p"]) == [path[3:] for path in children]
    assert names_of_children(tree.nodes[b"/p"]) == [path[3:] for path in children]
    assert children.listing_bytes == sum(map(len, children.listing()))
    while children:
        tree.delete(next(iter(children)), b"/p", 2)
    assert tree.nodes[b"/p"].children is None and children.listing() == [b""]


def test_a_listing_encodes_few_names_again_however_many_there_are() -> None:
    tree = Tree()
    tree.add_reserved_nodes()
    children = planted(tree, 5 * LISTING_LOOSE_NAMES_MAX)
    loose, *kept = children.listing()
    assert len(loose) == LISTING_LOOSE_NAMES_MAX * 24
    tree.create(b"/p/another", b"/p", b"", (), 2, 0, 0)
    assert all(one is other for one, other in zip(kept, children.listing()[1:], strict=False))


def fill(cluster: FakeCluster) -> None:
    """Below /, 1,000 names that take three times the megabyte of a frame."""
    for number in range(1_000):
        cluster.logs[NodeId(1)].machine.tree.create(b"/%03000d" % number, ROOT, b"", (), 1, 0, 0)


@in_loop
async def test_a_listing_longer_than_a_frame_is_sent_whole() -> None:
    cluster = FakeCluster().start()
    client = await RawClient(cluster).connect()
    fill(cluster)
    plain, with_stat = await client.do(client.children(b"/"), client.request(12, b"\0\0\0\x01/\0"))
    assert isinstance(plain, Reply) and isinstance(with_stat, Reply)
    names = Reader(plain.body).strings()
    assert len(plain.body) > 3_000_000 and len(names) == 1_001 and names[-1].endswith(b"0999")
    assert with_stat.body[:-68] == plain.body


@in_loop
async def test_long_listings_that_waited_for_a_write_are_not_made_all_at_once() -> None:
    cluster = FakeCluster(auto=False).start()
    client = RawClient(cluster)
    client.send(client.connect_request())
    cluster.logs[NodeId(1)].step()
    client.frames()
    fill(cluster)
    client.transport.stuffed = True
    client.send(client.create(b"/q") + b"".join([client.children(b"/") for _ in range(10)]))
    await settle()
    cluster.logs[NodeId(1)].step()
    await settle()
    assert CLIENT_OUTPUT_PAUSE_BYTES < client.transport.unread < 7_000_000
    client.transport.drain()
    await settle()
    assert len(client.received()) == 11


def test_a_limit_that_is_reached_is_named_with_its_number(caplog: pytest.LogCaptureFixture) -> None:
    @in_loop
    async def run() -> None:
        cluster = FakeCluster().start()
        client = await RawClient(cluster).connect()
        await client.do(client.create(b"/p"), client.create(b"/p/a"))
        children = cluster.logs[NodeId(1)].machine.tree.nodes[b"/p"].children
        assert children is not None
        children.listing_bytes = CHILDREN_BYTES_MAX
        (reply,) = await client.do(client.create(b"/p/b"))
        assert isinstance(reply, Reply) and reply.error == QUOTA_EXCEEDED

    caplog.set_level("INFO")
    run()
    (said,) = [record for record in caplog.records if record.msg == "limit reached"]
    assert isinstance(said.args, dict) and f"{CHILDREN_BYTES_MAX:,} bytes" in str(said.args["why"])
