"""The tags of objects and buckets."""

from itertools import product

from tests.files.objects.client import completion
from tests.files.objects.rules import tagging
from tests.files.objects.settings_run import UNSIGNED
from tests.files.s3.kit import s3_story
from tests.files.s3.test_browsers import post


async def tags_of(play, path):
    reply = await play.ok("GET", f"{path}?tagging")
    return list(zip(reply.all("Key"), reply.all("Value"), strict=True))


@s3_story()
async def test_tags_change_without_the_object(play):
    await play.ok("PUT", "/box/k", b"abc", {"x-amz-tagging": "z=%E6%97%A5+%2B%3D&a", "x-amz-acl": "public-read"})
    assert "x-amz-tagging-count" not in (await play.ok("GET", "/box/k", b"", UNSIGNED)).headers
    assert await tags_of(play, "/box/k") == [("a", ""), ("z", "日 +=")]
    before = (await play.ok("GET", "/box/k")).headers
    assert before["x-amz-tagging-count"] == "2" and "x-amz-tagging" not in before
    longest = [(str(number) * 128, "v" * 256) for number in range(10)]
    await play.ok("PUT", "/box/k?tagging", tagging(*longest))
    for tags in ([*longest, "kv"], ["kv", "kw"], [("k" * 129, "")], [("k", "v" * 257)], [("", "v")], [("aws:k", "")], ["k\n"]):
        assert (await play.s3("PUT", "/box/k?tagging", tagging(*tags))).error == (400, "InvalidTag")
    assert (await play.s3("PUT", "/box/k", b"", {"x-amz-tagging": "k=%FF"})).error == (400, "InvalidTag")
    assert (await play.s3("PUT", "/box/k?tagging")).error == (400, "MalformedXML")
    await play.do("PUT", "/box/k", "SETPERMISSION", permission="600")
    assert (await play.s3("DELETE", "/box/k?tagging", user="eve")).status == 403
    assert await tags_of(play, "/box/k") == longest
    assert (await play.s3("DELETE", "/box/k?tagging")).status == 204
    after = (await play.ok("HEAD", "/box/k")).headers
    assert after["etag"] == before["etag"] and "x-amz-tagging-count" not in after
    assert (await play.s3("PUT", "/box/missing?tagging", tagging())).error == (404, "NoSuchKey")


@s3_story()
async def test_uploads_forms_and_copies_carry_tags(play):
    [upload] = (await play.ok("POST", "/box/k?uploads", b"", {"x-amz-tagging": "by=COPY", "x-amz-meta-by": "COPY"})).all(
        "UploadId"
    )
    part = await play.ok("PUT", f"/box/k?uploadId={upload}&partNumber=1", b"abc")
    await play.ok("POST", f"/box/k?uploadId={upload}", completion([part.headers["etag"]]))
    copy = {"x-amz-copy-source": "box/k", "x-amz-tagging": "by=REPLACE", "x-amz-meta-by": "REPLACE"}
    for tags, metadata in product(("COPY", "REPLACE"), repeat=2):
        await play.ok("PUT", "/box/c", b"", {**copy, "x-amz-tagging-directive": tags, "x-amz-metadata-directive": metadata})
        assert await tags_of(play, "/box/c") == [("by", tags)]
        assert (await play.ok("HEAD", "/box/c")).headers["x-amz-meta-by"] == metadata
    assert (await play.s3("PUT", "/box/c", b"", {**copy, "x-amz-tagging-directive": "?"})).error == (400, "InvalidArgument")
    fields = {"tagging": tagging("é+").decode() + "\n"}
    assert (await post(play, b"abc", fields, [fields])).status == 204
    assert await tags_of(play, "/box/up/%C3%A9.txt") == [("é", "+")]


@s3_story()
async def test_a_bucket_has_up_to_fifty_tags(play):
    tags = [(f"{number:02}", "v") for number in range(51)]
    assert (await play.s3("PUT", "/box?tagging", tagging(*tags))).error == (400, "InvalidTag")
    await play.ok("PUT", "/box?tagging", tagging(*tags[:50]))
    assert await tags_of(play, "/box") == tags[:50]
    await play.ok("DELETE", "/box?tagging")
    assert (await play.s3("GET", "/box?tagging")).error == (404, "NoSuchTagSet")
