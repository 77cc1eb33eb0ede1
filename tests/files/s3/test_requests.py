"""Ranges, conditions, headers, and what S3 requests are rejected."""

import asyncio
from hashlib import md5
from urllib.parse import quote, quote_plus

from tests.files.s3.kit import s3_story
from tests.files.s3.test_bodies import crc32
from tests.files.test_http import statuses
from tests.files.test_planned_stops import shut_down

PAST = "Sat, 29 Oct 1960 19:43:31 GMT"


@s3_story()
async def test_a_range_comes_without_the_checksum_of_the_whole_object(play):
    """ceph/ceph#61901"""
    await play.ok("PUT", "/box/k", b"0123456789", {"x-amz-checksum-crc32": crc32(b"0123456789")})
    mode = {"x-amz-checksum-mode": "ENABLED"}
    for wanted, body, sent in (("2-4", b"234", "2-4"), ("8-", b"89", "8-9"), ("-1", b"9", "9-9"), ("7-99", b"789", "7-9")):
        reply = await play.s3("GET", "/box/k", headers={"Range": f"bytes={wanted}", **mode})
        assert (reply.status, reply.body, reply.headers["content-range"]) == (206, body, f"bytes {sent}/10")
        assert "x-amz-checksum-crc32" not in reply.headers
    for whole in ({}, {"Range": "bytes=5-2"}, {"Range": "bytes=0-1,3-4"}, {"Range": "bytes=1-", "If-Range": '"old"'}):
        reply = await play.s3("GET", "/box/k", headers={**whole, **mode})
        assert (reply.status, reply.headers["x-amz-checksum-crc32"]) == (200, crc32(reply.body))
    await play.do("POST", "/box/k", "APPEND", b"more")
    assert "x-amz-checksum-crc32" not in (await play.ok("GET", "/box/k", headers=mode)).headers


@s3_story()
async def test_conditions(play):
    etag = (await play.ok("PUT", "/box/k", b"x", {"If-None-Match": "*"})).headers["etag"]
    modified = (await play.ok("HEAD", "/box/k")).headers["last-modified"]
    for method, headers, status in (
        ("GET", {"If-Match": f'"other", {etag}', "If-Unmodified-Since": PAST}, 200),
        ("GET", {"If-Match": '"other"'}, 412),
        ("GET", {"If-Unmodified-Since": PAST}, 412),
        ("GET", {"If-None-Match": f"W/{etag}"}, 304),
        ("GET", {"If-Modified-Since": modified}, 304),
        ("GET", {"If-Modified-Since": "never"}, 200),
        ("PUT", {"If-None-Match": "*"}, 412),
        ("PUT", {"If-None-Match": etag}, 412),
        ("PUT", {"If-Match": '"other"'}, 412),
        ("PUT", {"If-Match": '""'}, 412),
        ("DELETE", {"If-Match": '"other"'}, 412),
        ("DELETE", {"If-Match": etag}, 204),
        ("PUT", {"If-Match": etag}, 404),
    ):
        reply = await play.s3(method, "/box/k", headers=headers)
        assert reply.status == status and ("content-length" in reply.headers) == (status not in (204, 304)), headers


@s3_story()
async def test_headers_are_stored_and_overridden_but_never_injected(play):
    stored = {"content-type": "text/html", "cache-control": "max-age=9", "x-amz-meta-name": "é"}
    await play.ok("PUT", "/box/k", b"<script>", stored)
    headers = (await play.ok("HEAD", "/box/k")).headers
    assert headers.items() >= {**stored, "content-length": "8", "content-security-policy": "sandbox"}.items()
    reply = await play.ok("GET", "/box/k?response-content-type=a/b&response-content-disposition=%E2%82%AC")
    assert (reply.headers["content-type"], reply.headers["content-disposition"]) == ("a/b", "€")
    for method, query in (("GET", "response-expires=%0D%0AA:b"), ("PUT", "x-amz-meta-a=%0AA:b"), ("PUT", "x-amz-meta-%0AA=b")):
        assert (await play.s3(method, f"/box/k?{query}")).error == (400, "InvalidArgument")
    assert (await play.s3("PUT", "/box/k", headers={"x-amz-meta-a": "a\x01b"})).error == (400, "InvalidArgument")
    assert (await play.s3("PUT", "/box/k", headers={"x-amz-meta-a": "x" * 2048})).error == (400, "MetadataTooLarge")


@s3_story()
async def test_unsupported_features_get_501_and_change_nothing(play):
    await play.ok("PUT", "/box/k?x-id=PutObject", b"kept", {"x-amz-acl": "private", "x-amz-storage-class": "STANDARD"})
    for method in ("GET", "PUT", "DELETE"):
        assert (await play.s3(method, "/box/k?versionId=3")).error == (400, "InvalidArgument")
    for name in ("server-side-encryption", "object-lock-mode", "write-offset-bytes", "checksum-xxhash3", "loggos-lok"):
        assert (await play.s3("PUT", "/box/k", headers={f"x-amz-{name}": "other"})).status == 501
        assert (await play.s3("PUT", f"/box/k?x-amz-{name}=other")).status == 501
    assert (await play.s3("PUT", "/box/k?partNumber=1")).status == 501
    assert (await play.s3("DELETE", "/box/k", headers={"If-Unmodified-Since": PAST})).status == 501
    assert (await play.s3("POST", "/box?delete", b"<Delete><Object><Key>k</Key><Size>1</Size></Object></Delete>")).status == 501
    assert await play.get("/box/k") == b"kept"


@s3_story()
async def test_a_key_that_does_not_fit_the_tree_is_rejected(play):
    await play.ok("PUT", "/box/a/b")
    for key in ("x/../y", "%2E", "%00", "%FF", "x" * 256, ".snapshot/x", "a.loggos-object", ".loggos-empty/a"):
        assert (await play.s3("PUT", f"/box/{key}", b"x")).status == 400, key
    for target in ("//k", "/box%2Fa/k", "/../k"):
        assert (await play.s3("PUT", target, b"x")).status in (400, 404)
    assert (await play.ok("GET", "/box")).all("Key") == ["a/b"]


@s3_story()
async def test_an_upload_finishes_while_its_node_stops(play):
    upload = asyncio.ensure_future(play.exchange(play.head_of("PUT", "/box/k", 20_000), *[bytes(20)] * 1000))
    await asyncio.sleep(0.5)
    await shut_down(play, 1)
    assert statuses(await upload) == [200]


@s3_story()
async def test_ranges_at_the_end_of_an_object(play):
    for content, wanted, status, sent in (
        (b"abc", "bytes=3-", 416, "bytes */3"),
        (b"abc", "bytes=-0", 416, "bytes */3"),
        (b"abc", "Bytes=-9", 206, "bytes 0-2/3"),
        (b"", "bytes=0-", 416, "bytes */0"),
        (b"", "bytes=-8", 200, None),
    ):
        await play.ok("PUT", "/box/k", content)
        reply = await play.s3("GET", "/box/k", headers={"Range": wanted})
        assert (reply.status, reply.headers.get("content-range")) == (status, sent), wanted
        assert reply.all("Code") == ["InvalidRange"] * (status == 416)


@s3_story()
async def test_harmless_parameters_and_headers_are_ignored(play):
    harmless = {"x-amz-future": "1", "x-amz-storage-class": "STANDARD_IA", "x-amz-meta-encryption": "own"}
    for query in ("v=2", "_=17&utm_source=mail", "1700000000", "metadata=true", "x-amz-future=1", "versionId=null"):
        await play.ok("DELETE", f"/box/k?{query}")
        await play.ok("PUT", f"/box/k?{query}", b"kept", harmless)
        assert (await play.ok("GET", f"/box/k?{query}&download&session=1&location=2")).body == b"kept"
        assert (await play.ok("GET", f"/box?list-type=2&{query}")).all("StorageClass") == ["STANDARD"]
    # Signature Version 2 signs the last of these like the override that it spells, so ignoring it would remove that override.
    for query in ("torrent=1", "partnumber=1", "response-content-disposition%3Da%3Bb=c"):
        assert (await play.s3("GET", f"/box/k?{query}")).status == 501, query


@s3_story()
async def test_an_expected_bucket_owner_is_checked(play):
    await play.ok("PUT", "/box/k")
    for name in ("x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"):
        for owner, status in (("root", 200), ("other", 403)):
            assert (await play.s3("PUT", "/box/copy", headers={"x-amz-copy-source": "box/k", name: owner})).status == status


@s3_story()
async def test_a_checksum_in_a_url_is_verified_unless_it_is_that_of_an_empty_body(play):
    def target(content):
        return f"/box/k?x-amz-sdk-checksum-algorithm=CRC32&x-amz-checksum-crc32={quote_plus(crc32(content))}"

    for signed in (b"", b"text"):
        assert (await play.ok("PUT", target(signed), b"text")).headers["x-amz-checksum-crc32"] == crc32(b"text")
    assert (await play.s3("PUT", target(b"other"), b"text")).error == (400, "BadDigest")
    assert (await play.s3("PUT", target(b""), b"text", {"x-amz-checksum-crc32": crc32(b"")})).error == (400, "BadDigest")


@s3_story()
async def test_a_copy_source_is_decoded_once_and_a_plus_is_a_space(play):
    keys = ("a b", "a+b", "a%20b", "a", "a?b", "a?versionId=1", "é/日本", "c++", "5%")
    for key in keys:
        await play.ok("PUT", f"/box/{quote(key)}", key.encode())
    sources = [(key, encode(f"/box/{key}")) for key in keys for encode in (quote, quote_plus)]
    sources += [(key, f"box/{key}{version}") for key in ("a b", "a?b", "c++", "5%") for version in ("", "?versionId=null")]
    for key, source in sources:
        await play.ok("PUT", "/box/copy", headers={"x-amz-copy-source": source})
        assert await play.get("/box/copy") == key.encode(), source
    for source in ("box", "box/a?versionId=1"):
        assert (await play.s3("PUT", "/box/copy", headers={"x-amz-copy-source": source})).error == (400, "InvalidArgument")


@s3_story()
async def test_the_etags_of_multipart_uploads_come_from_md5(play):
    await play.ok("PUT", "/box/whole", b"text")
    await play.ok("PUT", "/box/longer", b"a text.")
    digest = md5(b"text")
    for headers in (
        {},
        {"x-amz-copy-source": "box/whole"},
        {"x-amz-copy-source": "box/k"},
        {"x-amz-copy-source": "box/longer", "x-amz-copy-source-range": "bytes=2-5"},
    ):
        target = "/box/k?uploadId=" + (await play.ok("POST", "/box/k?uploads")).all("UploadId")[0]
        await play.ok("PUT", f"{target}&partNumber=1", b"" if headers else b"text", headers)
        part = f"<Part><PartNumber>1</PartNumber><ETag>{digest.hexdigest()}</ETag></Part>"
        await play.ok("POST", target, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode())
        assert (await play.ok("HEAD", "/box/k")).headers["etag"] == f'"{md5(digest.digest()).hexdigest()}-1"'


@s3_story()
async def test_a_full_disk_takes_archived_wal_until_only_the_logs_space_is_left(play):
    await play.ok("PUT", "/postgres.db")
    device = play.host(1).device
    device.faults.quota_bytes -= device.free_bytes() - (500 << 20)
    await play.until(lambda: play.machine.blocks.stores[1].is_full)
    for key in ("/box/1/wals/a.gz", "/postgres.db/1/base/data.tar"):
        assert b"No space left" in (await play.s3("PUT", key, b"refused")).body
    for content in (b"", b"small", bytes(20_000)):
        await play.ok("PUT", "/postgres.db/1/wals/a.gz", content)
        assert (await play.ok("GET", "/postgres.db/1/wals/a.gz")).body == content
    device.faults.quota_bytes -= device.free_bytes() - (90 << 20)
    await asyncio.sleep(1)
    assert b"No space left" in (await play.s3("PUT", "/postgres.db/1/wals/b.gz", b"refused")).body
