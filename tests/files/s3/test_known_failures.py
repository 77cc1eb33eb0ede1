"""Replays failures that other S3 servers have had. Each test cites the public report, and ELSEWHERE names the remaining tests."""

import asyncio
from hashlib import sha256
from pathlib import Path
from urllib.parse import quote

from tests.files.objects.client import completion, start, upload_parts
from tests.files.s3.kit import s3_story
from tests.files.simulation.play import data

ELSEWHERE = {
    "seaweedfs/seaweedfs#6548": ("test_bodies.py", "test_chunk_framing_is_never_stored_as_content"),
    "ceph/ceph#61901": ("test_requests.py", "test_a_range_comes_without_the_checksum_of_the_whole_object"),
    "minio/minio#5150": ("test_bodies.py", "test_an_empty_upload_gets_its_100_continue_and_a_rejected_one_does_not"),
}


def test_the_tests_elsewhere_exist():
    for file, name in ELSEWHERE.values():
        assert f"def {name}(" in Path(__file__).with_name(file).read_text(encoding="utf-8")


@s3_story(nodes=3)
async def test_one_conditional_put_wins_through_different_nodes(play):
    """https://github.com/rustfs/rustfs/issues/1659"""
    condition = {"If-None-Match": "*"}
    for size in (10, 20, 9_000):
        racing = [await start(play, "PUT", "/box/k", data(size, node), condition, at=node) for node in (1, 2, 3)]
        await asyncio.sleep(0.5)  # Each node has found that the condition holds.
        statuses = [reply.status for reply in await asyncio.gather(*[finish() for finish in racing])]
        assert sorted(statuses) == [200, 412, 412]
        stored = await play.ok("GET", "/box/k")
        assert stored.body == data(size, statuses.index(200) + 1)
        condition = {"If-Match": stored.headers["etag"]}


@s3_story(nodes=3)
async def test_pruning_a_directory_does_not_delete_a_concurrent_write(play):
    """https://github.com/seaweedfs/seaweedfs/issues/10779"""

    async def delete(key, delay_s):
        await asyncio.sleep(delay_s)
        await play.ok("DELETE", f"/box/a/b/{key}", at=2)

    for key in range(20):
        await asyncio.gather(delete(key - 1, key / 1000), play.ok("PUT", f"/box/a/b/{key}", b"x"))
        assert (await play.ok("GET", "/box", at=3)).all("Key") == [f"a/b/{key}"]
    await play.do("PUT", "/box/a", "MKDIRS")
    await delete(19, 0)
    assert (await play.ok("GET", "/box")).all("Key") == []
    await play.do("GET", "/box/a", "GETFILESTATUS")


@s3_story()
async def test_an_abort_after_completion_frees_nothing(play):
    """https://github.com/seaweedfs/seaweedfs/issues/11382"""
    target, parts = await upload_parts(play, "/box/k", data(5_000), b"end")
    completed = await play.ok("POST", target, parts)
    assert (await play.s3("DELETE", target)).error == (404, "NoSuchUpload")
    await asyncio.sleep(10)  # Unused blocks are deleted by then.
    assert (await play.ok("POST", target, parts)).body == completed.body
    assert (await play.ok("GET", "/box/k")).body == data(5_000) + b"end"


@s3_story()
async def test_a_part_that_is_retried_around_completion_loses_nothing(play):
    """https://github.com/seaweedfs/seaweedfs/pull/5460"""
    target, _ = await upload_parts(play, "/box/k")
    part = "PUT", f"{target}&partNumber=1", data(5_000), {"x-amz-content-sha256": sha256(data(5_000)).hexdigest()}
    before, after = [await start(play, *part) for _ in range(2)]
    etag = (await play.ok(*part)).headers["etag"]
    assert (await before()).status == 200
    await play.ok("POST", target, completion([etag]))
    assert (await after()).error == (404, "NoSuchUpload")
    await asyncio.sleep(10)
    assert (await play.ok("GET", "/box/k")).body == data(5_000) and len(play.machine.blocks.all) == 1


@s3_story()
async def test_paging_follows_key_order_and_not_directory_order(play):
    """https://github.com/versity/versitygw/pull/1515"""
    keys = ["a-b/c", "a.txt", "a/b.c", "a/b/c", "a0", "z", "é"]
    for key in keys:
        await play.ok("PUT", f"/box/{quote(key)}")
    pages = [await play.ok("GET", f"/box?max-keys=1&marker={quote(after)}") for after in ("", *keys)]
    assert [page.all("Key") for page in pages] == [[key] for key in keys] + [[]]


@s3_story()
async def test_a_file_from_another_protocol_has_an_etag(play):
    """https://github.com/versity/versitygw/issues/694"""
    await play.put("/box/k", b"x")
    etag = (await play.ok("HEAD", "/box/k")).headers["etag"].strip('"')
    assert etag.endswith("-1") and etag in (await play.ok("GET", "/box")).all("ETag")[0]


@s3_story()
async def test_a_key_never_hides_the_keys_below_it(play):
    """https://github.com/minio/minio/issues/15504"""
    for first, second in (("a", "a/b"), ("c/d", "c"), ("e", "e/")):
        await play.ok("PUT", f"/box/{first}")
        assert (await play.s3("HEAD", f"/box/{second}")).status == 404
        await play.ok("PUT", f"/box/{second}")
    assert (await play.ok("GET", "/box")).all("Key") == ["a", "a/b", "c", "c/d", "e", "e/"]


@s3_story()
async def test_a_copy_to_the_same_name_with_a_slash_is_another_object(play):
    """https://github.com/versity/versitygw/issues/1021"""
    await play.ok("PUT", "/box/k", b"x")
    await play.ok("PUT", "/box/k/", headers={"x-amz-copy-source": "/box/k"})
    assert [(await play.ok("GET", path)).body for path in ("/box/k", "/box/k/")] == [b"x", b"x"]
