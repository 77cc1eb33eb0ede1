"""Expiry, compaction, re-replication and restarts, with parts and copies."""

import asyncio

from loggos.files.limits import UPLOAD_EXPIRY_CHECK_S
from tests.files.namespace.kit import Joined
from tests.files.objects.client import completion, start, upload_parts
from tests.files.s3.kit import s3_story
from tests.files.simulation.play import data

DAY_MS = 86_400_000


async def restart_data_process(play):
    play.process(1).kill()
    await asyncio.sleep(1)
    await play.insist("PUT", "/other", "MKDIRS")


@s3_story()
async def test_an_upload_expires_seven_days_after_its_last_part(play):
    def jump(milliseconds):
        play.host(1).clock.jump(milliseconds)
        play.ports.clock.jump(milliseconds)

    await upload_parts(play, "/box/abandoned", data(5_000))
    active, _ = await upload_parts(play, "/box/active")
    jump(2 * DAY_MS)
    await play.ok("PUT", f"{active}&partNumber=1")
    jump(6 * DAY_MS - play.host(1).clock.wall_ms() % (UPLOAD_EXPIRY_CHECK_S * 1000) - 20_000)
    await restart_data_process(play)  # It schedules its next check by the changed clock.
    await play.until(lambda: not len(play.machine.blocks.all))
    assert (await play.ok("GET", "/box?uploads")).all("Key") == ["active"]


@s3_story()
async def test_copies_and_parts_survive_a_restart_and_compaction(play):
    await play.put("/box/source", data(200))
    await play.ok("PUT", "/box/copy", headers={"x-amz-copy-source": "/box/source"})
    upload = await upload_parts(play, "/box/joined", data(200))
    for _ in range(3):
        await play.ok("PUT", "/box/waste", data(1_500))
    await play.ok("DELETE", "/box/waste")
    etags = (await play.ok("GET", "/box")).all("ETag")
    [block] = play.blocks("/box/copy")
    await restart_data_process(play)
    await play.until(lambda: block.id not in play.machine.blocks.all)
    Joined.check(play.machine)
    assert (await play.ok("GET", "/box")).all("ETag") == etags
    await play.ok("POST", *upload)
    assert [await play.get(f"/box/{key}") for key in ("source", "copy", "joined")] == [data(200)] * 3


@s3_story(nodes=3)
async def test_a_part_copied_from_a_single_replica_is_acknowledged_with_two(play):
    for size in (500, 5_000):
        await play.put(f"/box/{size}", data(size), replication=1)
        target, _ = await upload_parts(play, "/box/k")
        headers = {"x-amz-copy-source": f"/box/{size}", "x-amz-copy-source-range": "bytes=10-209"}
        copied = await play.ok("PUT", f"{target}&partNumber=1", headers=headers)
        assert len(play.blocks(f"/box/{size}")[0].holders) >= 2
        await play.ok("POST", target, completion(copied.all("ETag")))
        assert await play.get("/box/k") == data(size)[10:210]


@s3_story()
async def test_a_large_put_is_invisible_until_its_end_and_leaves_no_block_if_it_loses(play):
    finish = await start(play, "PUT", "/box/k", data(9_000), {"If-None-Match": "*"})
    await play.until(lambda: len(play.machine.blocks.all))
    assert (await play.request("GET", "/box/k", "GETFILESTATUS")).status == 404
    await play.ok("PUT", "/box/k")
    assert (await finish()).status == 412
    await play.until(lambda: not len(play.machine.blocks.all) and not len(play.machine.leases.all))


@s3_story(nodes=3)
async def test_copying_an_empty_object_to_itself_does_not_undo_a_concurrent_put(play):
    headers = {"x-amz-copy-source": "/box/k", "x-amz-metadata-directive": "REPLACE"}
    for _ in range(3):
        await play.ok("PUT", "/box/k")
        put = asyncio.ensure_future(play.ok("PUT", "/box/k", b"acknowledged"))
        while not put.done():
            await asyncio.gather(*[play.s3("PUT", "/box/k", headers=headers, at=node) for node in (1, 2, 3)])
        assert (await play.ok("GET", "/box/k")).body == b"acknowledged"
