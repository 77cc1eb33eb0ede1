"""A cluster whose disks are full: reads continue, clients come and go, a write is refused at once, in its place among the
others."""

from __future__ import annotations

from loggos.coordination.service import ServiceOptions
from loggos.coordination.zookeeper.codec import NOT_READ_ONLY
from tests.coordination.fake_log import FakeCluster
from tests.coordination.raw_client import RawClient, Reply, in_loop
from tests.coordination.test_server_four_letter_words import send_request

WHY = "no room"


@in_loop
async def test_writes_are_refused_in_their_place_and_all_else_continues() -> None:
    why = [""]
    cluster = FakeCluster(options=ServiceOptions(refuses_writes=lambda: why[0])).start()
    client = await RawClient(cluster).connect()
    await client.do(client.create(b"/a"), client.create(b"/lock", flags=1))
    why[0] = WHY
    for service in cluster.services.values():
        service.tick()
    later = await RawClient(cluster).connect()
    assert later.session, "clients are taken up"
    replies = await later.do(
        later.get(b"/a"),
        later.create(b"/b"),
        later.set(b"/a", b"x"),
        later.delete(b"/lock"),
        later.create(b"/c"),
        later.get(b"/a"),
    )
    assert [reply.error for reply in replies if isinstance(reply, Reply)] == [
        0,
        NOT_READ_ONLY,
        NOT_READ_ONLY,
        0,
        NOT_READ_ONLY,
        0,
    ]
    assert [reply.xid for reply in replies if isinstance(reply, Reply)] == sorted(reply.xid for reply in replies)
    assert send_request(cluster, b"isro") == "ro" and f"Writes refused: {WHY}\n" in send_request(cluster, b"srvr")
    why[0] = ""
    for service in cluster.services.values():
        service.tick()
    (reply,) = await later.do(later.create(b"/b"))
    assert isinstance(reply, Reply) and reply.error == 0
