"""Requests that name their bucket in the host name, and path-style requests to host names that resemble them."""

import pytest

from loggos.files.s3.router import ROUTES
from loggos.files.s3.virtual_hosts import VirtualHosts
from tests.files.s3.kit import example_request, s3_story

NAMES = ("n1", "S3.example.org.", "example.org", "files.s3.example.org", "*")
BUCKETS = ("staging", "my.logs", "files", "photos", "img.example.net")


def named_bucket(host, path_bucket="photos", **headers):
    suspects = VirtualHosts(NAMES).suspects({"host": host, **headers})
    return next((each.bucket for each in suspects if each.is_confirmed(path_bucket, BUCKETS.__contains__)), None)


@pytest.mark.parametrize(
    ("host", "bucket"),
    [
        ("staging.localhost:9870", "staging"),
        ("Staging.S3.example.org.:443", "staging"),
        ("staging.example.org", "staging"),
        ("my.logs.localhost", "my.logs"),
        ("missing.s3.example.org", "missing"),
        ("missing.n1", "missing"),
        ("staging.10.0.0.1:9870", "staging"),
        ("staging.s3.unknown.test", "staging"),
        ("staging.node.internal", "staging"),
        ("staging.loggos:9000", "staging"),
        ("staging.example.net", "staging"),
        ("img.example.net", "img.example.net"),
    ],
)
def test_a_bucket_in_the_host_name_is_recognised(host, bucket):
    assert named_bucket(host) == named_bucket(host, via="1.1 loggos") == bucket


@pytest.mark.parametrize(
    "host",
    [
        *("", "staging", "localhost:9870", "192.168.100.200:9870", "[::1]:9870", "[::ffff:100.100.100.100]"),
        *("s3.example.org", "files.s3.example.org", "store.example.org", "store.localhost", "store.eu.unknown.test"),
        "loggos.default.svc.cluster.local",
    ],
)
def test_other_host_names_are_path_style(host):
    assert named_bucket(host) is None


def test_a_host_may_be_named_after_the_bucket_that_it_serves():
    assert named_bucket("files.eu.unknown.test", "files") is None


def test_a_configured_name_is_path_style_although_a_bucket_has_that_name():
    for host in ("localhost", "n1", "s3.example.org", "files.s3.example.org", "10.0.0.1"):
        assert not VirtualHosts(NAMES).suspects({"host": host})


@s3_story()
async def test_every_operation_with_a_bucket_in_an_unknown_host_name_is_rejected_and_changes_nothing(play):
    for bucket in ("/staging", "/empty"):
        await play.ok("PUT", bucket)
    await play.ok("PUT", "/box/key", b"original")
    virtual = {"Host": "staging.node.internal:9870"}
    for route in ROUTES:
        method, target, headers = example_request(route, "box")
        _, slash, rest = target[1:].partition("/")
        query = "?" * ("?" in target) + target.partition("?")[2]
        # The keys box/key, empty and absent look like an object, a bucket and a bucket to create.
        for each in (target, f"/empty{query}", f"/absent{query}") if slash and rest else (f"/{query}",):
            reply = await play.s3(method, each, b"", headers | virtual)
            assert reply.status >= 400, (route, each)
            is_form = (method, each) in (("POST", "/empty"), ("POST", "/absent"))
            assert method == "HEAD" or is_form or b"path-style" in reply.body, (route, each, reply.body)
    assert (await play.s3("PUT", "/box/key", b"other", virtual)).error == (400, "InvalidRequest")
    assert (await play.s3("PUT", "/box/key", b"other", virtual | {"Via": "1.1 loggos"})).error == (400, "InvalidRequest")
    assert (await play.ok("GET", "/box/key")).body == b"original"
    assert {"box", "empty", "absent"} & set((await play.ok("GET", "/")).all("Name")) == {"box", "empty"}
    assert not (await play.ok("GET", "/box?uploads")).all("UploadId")
    assert not (await play.ok("GET", "/staging")).all("Key")


@s3_story()
async def test_path_style_works_under_a_name_that_is_no_bucket(play):
    for host in ("store.localhost", "store.internal", "box.internal", "box.node.internal", "10.1.2.3:80"):
        await play.ok("PUT", "/box/key", host.encode(), {"Host": host})
        assert (await play.ok("GET", "/box/key", headers={"Host": host})).body == host.encode()
        assert (await play.s3("GET", "/box?session", headers={"Host": host})).error == (501, "NotImplemented")
    assert "box" in (await play.ok("GET", "/", headers={"Host": "store.localhost"})).all("Name")


@s3_story()
async def test_a_bucket_below_a_name_of_the_cluster_is_served(play):
    virtual = {"Host": "staging.localhost:9870"}
    assert (await play.s3("GET", "/?list-type=2", headers=virtual)).error == (404, "NoSuchBucket")
    assert (await play.s3("PUT", "/key", b"", virtual | {"x-amz-sdk-checksum-algorithm": "CRC32"})).error == (404, "NoSuchBucket")
    await play.ok("PUT", "/", headers=virtual)
    keys = ["box/key", "key", "staging/key", "webhdfs/v1/key"]
    for key in keys:
        await play.ok("PUT", f"/{key}", key.encode(), virtual)
        assert (await play.ok("GET", f"/{key}", headers=virtual)).body == await play.get(f"/staging/{key}") == key.encode()
    assert (await play.ok("GET", "/", headers=virtual)).all("Key") == keys
    unsigned = virtual | {"Authorization": None}
    assert b"FileStatus" in (await play.ok("GET", "/webhdfs/v1/?op=GETFILESTATUS&user.name=root", headers=unsigned)).body
    # Via is not signed, so it must not move a request to another bucket.
    assert (await play.s3("PUT", "/box/key", b"", virtual | {"Via": "1.1 loggos"})).error == (400, "InvalidRequest")
    assert not (await play.ok("GET", "/box")).all("Key")


@s3_story()
async def test_an_unsigned_request_does_not_learn_whether_a_bucket_exists(play):
    for name in ("box", "absent"):
        reply = await play.s3("GET", "/a/b", headers={"Host": f"{name}.localhost", "Authorization": None})
        assert reply.error == (403, "AccessDenied")
