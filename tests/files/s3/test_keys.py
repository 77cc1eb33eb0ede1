"""Keys that are not paths, in requests."""

from urllib.parse import quote

from loggos.files.limits import SLICE_ITEMS
from tests.files.objects.client import upload_parts
from tests.files.s3.kit import s3_story


@s3_story()
async def test_a_key_that_was_never_stored_is_missing(play):
    await play.ok("PUT", "/box/a", b"x")
    for key in ("/a", "a//", "a/b", "./a", "b/../a", "a\0", "a\n", ".snapshot/a", "n" * 256, "a/" * 200, "abc/" * 300):
        path = f"/box/{quote(key)}"
        for query in ("", "?tagging", "?acl"):
            assert (await play.s3("GET", path + query)).error == (404, "NoSuchKey"), key
        assert (await play.s3("GET", f"{path}?attributes", headers={"x-amz-object-attributes": "ETag"})).status == 404
        assert (await play.s3("PUT", "/box/copy", headers={"x-amz-copy-source": path})).error == (404, "NoSuchKey")
        assert (await play.s3("GET", f"{path}?uploadId=%00")).error == (404, "NoSuchUpload")
        assert [(await play.s3(method, path)).status for method in ("HEAD", "DELETE")] == [404, 204]
        assert (await play.ok("GET", f"/box?prefix={quote(key)}")).all("Key") == []
    assert (await play.ok("POST", "/box?delete", b"<Delete><Object><Key>./a</Key></Object></Delete>")).all("Deleted")
    assert (await play.s3("PUT", "/box/./a")).error == (400, "InvalidArgument")
    assert (await play.ok("GET", "/box")).all("Key") == ["a"]


@s3_story()
async def test_a_bucket_that_cannot_exist_is_missing(play):
    await play.put("/No_Bucket/k", b"x")
    for method, path in (("GET", ""), ("DELETE", ""), ("GET", "/k"), ("PUT", "/k")):
        assert (await play.s3(method, f"/No_Bucket{path}")).error == (404, "NoSuchBucket")
    assert (await play.s3("PUT", "/No_Bucket")).error == (400, "InvalidBucketName")


@s3_story()
async def test_uploads_in_parts_and_copies_work_under_reserved_names(play):
    contents = {key: key.encode() for key in ("a", "a/b", "a/", "a//", "/a", "c/d", "c")} | {"empty/": b""}
    uploads = [await upload_parts(play, f"/box/{key}", content) for key, content in contents.items()]
    assert (await play.ok("GET", "/box?uploads")).all("Key") == sorted(contents)
    for upload in uploads * 2:
        await play.ok("POST", *upload)
    assert (await play.ok("GET", "/box")).all("Key") == sorted(contents)
    for key, content in contents.items():
        await play.ok("PUT", f"/box/{key}/copy", headers={"x-amz-copy-source": f"/box/{key}"})
        assert [(await play.ok("GET", f"/box/{key}{end}")).body for end in ("", "/copy")] == [content, content]


@s3_story()
async def test_a_bucket_without_keys_is_deleted_with_any_number_of_directories(play):
    for number in range(SLICE_ITEMS // 20 + 1):
        await play.do("PUT", f"/box/{number}" + "/d" * 20, "MKDIRS")
    await play.ok("PUT", "/box/0/")
    before = play.machine.tree.root.folders
    assert (await play.s3("DELETE", "/box")).error == (409, "BucketNotEmpty") and play.machine.tree.root.folders == before
    await play.ok("DELETE", "/box/0/")
    await play.ok("DELETE", "/box")
