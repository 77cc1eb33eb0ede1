"""Requests to a node whose copy of the namespace lags, because another node has just made many changes (node/remote/burst.py)."""

import pytest

from loggos.node.remote.burst import BURST_ENTRIES_MIN
from tests.files.simulation.kit import BLOCK, files_machine
from tests.files.simulation.play import data, story
from tests.files.webhdfs.secured_play import allow, basic, secured_story


async def rename_in_a_burst(play, old, new, **parameters):
    """Rename a file through the leader, and return a node that has not applied that yet."""
    leader = play.cluster.nodes["n1"].member.replica.leader
    follower = leader % 3 + 1
    tree = files_machine(play.cluster.nodes[f"n{follower}"]).tree
    for _ in range(10):  # A slow disk or a heartbeat may let the follower catch up.
        for _ in range(2 * BURST_ENTRIES_MIN):
            await play.do("PUT", "/d", "MKDIRS", at=leader, **parameters)
        await play.do("PUT", old, "RENAME", destination=new, at=leader, **parameters)
        if tree.resolve([new[1:]]).node is None:
            return follower
        await play.do("PUT", new, "RENAME", destination=old, at=leader, **parameters)
    raise AssertionError("the follower never lagged")


@pytest.mark.slow
@story()
async def test_a_lagging_node_catches_up_before_it_rejects_a_request_or_serves_a_file(play):
    """An observer of HDFS reported a file as missing that it had not heard of yet (HDFS-16764)."""
    await play.put("/a", b"x")
    lagging = await rename_in_a_burst(play, "/a", "/b")
    assert (await play.request("GET", "/b", "OPEN", data="", at=lagging)).status == 307
    lagging = await rename_in_a_burst(play, "/b", "/c")
    assert (await play.request("GET", "/b", "OPEN", at=lagging)).status == 404
    lagging = await rename_in_a_burst(play, "/c", "/e")
    await play.put("/c", b"y", at=lagging)
    lagging = await rename_in_a_burst(play, "/e", "/f")
    await play.do("POST", "/f", "APPEND", data(BLOCK), at=lagging)
    assert await play.get("/f") == b"x" + data(BLOCK)


@pytest.mark.slow
@secured_story(nodes=3)
async def test_a_user_does_not_get_a_directory_above_its_grant_that_was_just_moved_away(play):
    await play.add_user("operator", roles=("admin",))
    await play.add_user("alice", allow("/teams/alice"))
    assert await play.may("alice", "MKDIRS", "/teams/alice")
    for op in ("MKDIRS", "CREATE"):
        lagging = await rename_in_a_burst(play, "/teams", f"/before-{op}", headers=basic("operator"))
        assert await play.may("alice", op, "/teams/alice/x", permission="700", at=lagging)
        assert (await play.send("operator", "GETFILESTATUS", "/teams")).json["owner"] == "root"
