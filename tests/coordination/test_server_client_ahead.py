"""A client that has seen more than its new node: perhaps the node has only not heard of it yet, and then it is worth a moment.

If nobody has heard of it, the client has seen another history. It is informed that its session is over, and starts over by
itself.
"""

from __future__ import annotations

import asyncio

from loggos.coordination.zookeeper.server import CATCH_UP_WAIT_MS, CATCH_UP_WAIT_MS_MAX
from tests.coordination.fake_log import FakeCluster
from tests.coordination.raw_client import Connected, RawClient, in_loop, settle

SESSION_EXPIRED = Connected(0, 0, bytes(16), b"\0")


async def moving_to_a_node_behind() -> tuple[FakeCluster, RawClient]:
    """The client's session is known to node 2; its last write is not."""
    cluster = FakeCluster(2).start()
    client = await RawClient(cluster, 1).connect()
    cluster.logs[2].step()
    cluster.logs[2].held = cluster.logs[2].hold_barriers = True
    client.send(client.create(b"/seen"))
    await settle()
    client.drop_connection()
    moved = RawClient(cluster, 2)
    moved.session, moved.password = client.session, client.password
    assert cluster.logs[1].index > cluster.logs[2].index
    moved.send(moved.connect_request(last_zxid=cluster.logs[1].index) + moved.exists(b"/seen"))
    await settle()
    assert not moved.closed and moved.take() == b"" and len(cluster.entries) == 2, "nothing is proposed of it yet"
    return cluster, moved


@in_loop
async def test_a_client_ahead_of_the_node_is_served_once_the_node_catches_up() -> None:
    cluster, moved = await moving_to_a_node_behind()
    cluster.logs[2].held = False
    cluster.logs[2].step()
    cluster.logs[2].release_barriers()
    await settle()
    cluster.logs[2].step()
    await settle()
    greeting, answer = moved.frames()
    assert greeting[8:16] == moved.session.to_bytes(8, "big") and answer[12:16] == bytes(4)
    await asyncio.sleep(CATCH_UP_WAIT_MS / 1000 + 0.05)
    assert len(cluster.entries) == 3 and not moved.closed, "it was attached once"


@in_loop
async def test_a_node_that_stays_behind_sends_it_on() -> None:
    cluster, moved = await moving_to_a_node_behind()
    cluster.logs[2].release_barriers(ok=False)
    await settle()
    assert moved.closed and moved.take() == b"" and len(cluster.entries) == 2


@in_loop
async def test_a_client_ahead_of_the_node_is_disconnected_if_the_node_stays_behind() -> None:
    cluster, moved = await moving_to_a_node_behind()
    await asyncio.sleep(CATCH_UP_WAIT_MS / 1000 + 0.05)
    assert moved.closed and moved.take() == b"" and len(cluster.entries) == 2
    cluster.logs[2].held = False
    cluster.logs[2].step()
    cluster.logs[2].release_barriers()
    await settle()
    assert len(cluster.entries) == 2


@in_loop
async def test_if_it_leaves_meanwhile_nothing_is_proposed() -> None:
    cluster, moved = await moving_to_a_node_behind()
    moved.drop_connection()
    cluster.logs[2].held = False
    cluster.logs[2].step()
    cluster.logs[2].release_barriers()
    await settle()
    assert len(cluster.entries) == 2


# --- another history ------------------------------------------------------------------------------------------------------


@in_loop
async def test_an_unknown_session_with_a_later_zxid_expires_and_its_client_can_open_a_new_one() -> None:
    """kazoo also sends the last zxid that it has seen when it opens its next session."""
    cluster = FakeCluster().start()
    client = RawClient(cluster)
    client.session, client.password = 4711 << 8 | 1, b"x" * 16
    client.send(client.connect_request(last_zxid=1 << 32 | 5) + client.exists(b"/"))
    await settle()
    assert client.connect_response() == SESSION_EXPIRED and client.closed
    again = await RawClient(cluster).connect(last_zxid=1 << 32 | 5)
    assert again.session and not again.closed
    (answer,) = await again.do(again.exists(b"/"))
    assert answer.error == 0  # type: ignore[union-attr]


@in_loop
async def test_one_that_this_history_knows_as_well_ends_here_before_its_client_is_notified() -> None:
    """The cluster was restored from a copy that is older than what the client saw, but not older than its session."""
    cluster = FakeCluster(2).start()
    client = await RawClient(cluster, 1).connect()
    await client.do(client.create(b"/lock", flags=1))
    client.drop_connection()
    again = RawClient(cluster, 2)
    again.session, again.password = client.session, client.password
    again.send(again.connect_request(last_zxid=5_000))
    while not again.closed:
        assert again.take() == b"" or b"/lock" not in cluster.logs[2].machine.tree.nodes
        await asyncio.sleep(0)
    assert not cluster.logs[1].machine.sessions and b"/lock" not in cluster.logs[1].machine.tree.nodes
    again.read_to = 0
    assert again.connect_response() == SESSION_EXPIRED, "nothing but that: no reply to what the node asked for in its name"


@in_loop
async def test_nobody_else_can_end_a_session_so() -> None:
    cluster = FakeCluster().start()
    client = await RawClient(cluster).connect()
    other = RawClient(cluster)
    other.session, other.password = client.session, b"wrong-password!!"
    other.send(other.connect_request(last_zxid=5_000))
    await settle()
    assert other.connect_response() == SESSION_EXPIRED and other.closed
    assert client.session in cluster.logs[1].machine.sessions and not client.closed


@in_loop
async def test_where_all_nodes_are_slow_it_is_waited_for_longer() -> None:
    """Else it would be sent on for ever: no node would know in time that the client is of another history."""
    cluster = FakeCluster().start()
    listener = cluster.listeners[1]  # type: ignore[index]
    cluster.logs[1].hold_barriers = True
    client = RawClient(cluster)
    client.send(client.connect_request(last_zxid=5_000))
    await asyncio.sleep(CATCH_UP_WAIT_MS / 1000 + 0.05)
    assert client.closed
    for seconds, wait_ms in ((0.7, 1_400), (9.0, CATCH_UP_WAIT_MS_MAX), (0.001, CATCH_UP_WAIT_MS)):
        RawClient(cluster).send(client.connect_request(last_zxid=5_000))
        cluster.clock.now_s += seconds
        cluster.logs[1].release_barriers()
        assert round(listener.catch_up_wait_s * 1000) == wait_ms
        await settle()
