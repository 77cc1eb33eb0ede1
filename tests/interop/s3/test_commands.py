"""`mc`, s5cmd, rclone and Litestream with their default settings. Some exit with 0 after an error, so the tests compare bytes."""

import hashlib
import json
import os
import random
import sqlite3
from contextlib import closing
from functools import partial

import pytest

from tests.interop.s3 import tools
from tests.interop.s3.kit import ODD_NAMES, digests

pytestmark = [pytest.mark.process, pytest.mark.interop]
AS_FILE = {"kept": b"kept", "docs/notes": b"a file"}
AS_DIRECTORY = {"kept": b"kept", "docs/notes/a": b"in a directory", "docs/notes/b/c": b"deeper"}


def tree_with(large_mib):
    return {f"odd/{name}": content for name, content in ODD_NAMES.items()} | {
        "large": random.Random(1).randbytes(large_mib << 20)
    }


def has_bucket(user):
    with user.boto3() as s3:
        return user.bucket in [each["Name"] for each in s3.list_buckets()["Buckets"]]


@pytest.fixture
def mc(user):
    def run(*words, **options):
        replies = [json.loads(line) for line in user.run(tools.MC, "--json", *words, **options).splitlines()]
        assert all(reply.get("status") != "error" for reply in replies), replies
        return replies

    run("alias", "set", "loggos", user.endpoint, user.key, user.secret)
    run("mb", f"loggos/{user.bucket}")
    return run


@pytest.fixture
def s5cmd(user):
    run = partial(user.run, tools.S5CMD, "--endpoint-url", user.endpoint)
    run("mb", f"s3://{user.bucket}")
    return run


@pytest.fixture
def rclone(user):
    run = partial(user.run, tools.RCLONE)
    credentials = f"access_key_id={user.key}", f"secret_access_key={user.secret}"
    run("config", "create", "loggos", "s3", "provider=Other", f"endpoint={user.endpoint}", *credentials)
    run("mkdir", f"loggos:{user.bucket}")
    return run


def test_mc_mirrors_both_ways_with_modes_and_times(user, mc):
    remote = f"loggos/{user.bucket}"
    user.write_tree("in", tree := tree_with(17))
    (user.folder / "in/odd/a b").chmod(0o750)
    os.utime(user.folder / "in/odd/a b", (1e9, 1e9))
    mc("mirror", "--preserve", "in", remote)
    assert user.objects() == digests(tree)
    mc("mirror", "--preserve", remote, "out")
    assert user.files("out") == digests(tree)
    restored = (user.folder / "out/odd/a b").stat()
    assert (restored.st_mode & 0o777, restored.st_mtime) == (0o750, 1e9)
    mc("mv", "--recursive", f"{remote}/odd/", f"{remote}/moved/")
    assert user.objects() == digests({name.replace("odd/", "moved/"): content for name, content in tree.items()})
    mc("rb", "--force", remote)
    assert not has_bucket(user)


def test_mc_describes_tags_and_shares_an_object(user, mc):
    remote = f"loggos/{user.bucket}"
    user.write_tree("in", {"a.txt": b"text"})
    mc("cp", "--attr", "by=me", "--tags", "kind=note", "in/a.txt", remote)
    (found,) = mc("stat", f"{remote}/a.txt")
    assert (found["size"], found["etag"], found["metadata"]["X-Amz-Meta-By"]) == (4, hashlib.md5(b"text").hexdigest(), "me")
    assert mc("stat", remote)[0]["name"].strip("/") == user.bucket
    tags = lambda: mc("tag", "list", f"{remote}/a.txt")[0].get("tagset")
    assert tags() == {"kind": "note"}
    mc("tag", "set", f"{remote}/a.txt", "a=1&b=two words")
    assert tags() == {"a": "1", "b": "two words"}
    mc("tag", "remove", f"{remote}/a.txt")
    assert not tags()
    assert user.request("GET", mc("share", "download", f"{remote}/a.txt")[0]["share"])[1] == b"text"


@pytest.mark.parametrize("prefix", ["", "/images"], ids=["bucket", "prefix"])
def test_mc_grants_and_ends_public_reads(user, mc, prefix):
    remote = f"loggos/{user.bucket}"
    url = f"{user.endpoint}/{user.bucket}"
    user.write_tree("in", {"images/a": b"image", "other": b"other"})
    mc("mirror", "in", remote)
    user.request("GET", f"{url}/images/a", status=403)
    mc("anonymous", "set", "download", remote + prefix)
    assert mc("anonymous", "get", remote + prefix)[0]["permission"] == "download"
    assert user.request("GET", f"{url}/images/a")[1] == b"image"
    user.request("GET", f"{url}/other", status=403 if prefix else 200)
    mc("anonymous", "set", "none", remote + prefix)
    assert mc("anonymous", "get", remote + prefix)[0]["permission"] == "private"
    user.request("GET", f"{url}/images/a", status=403)


def test_mc_edits_lifecycle_rules(user, mc):
    remote = f"loggos/{user.bucket}"

    def days_by_prefix():
        rules = mc("ilm", "rule", "ls", remote)[0]["config"]["Rules"]
        return {rule.get("Filter", {}).get("Prefix", ""): rule["Expiration"]["Days"] for rule in rules}

    (first,) = mc("ilm", "rule", "add", "--expire-days", "7", "--prefix", "tmp/", remote)
    (second,) = mc("ilm", "rule", "add", "--expire-days", "365", remote)
    assert days_by_prefix() == {"tmp/": 7, "": 365}
    mc("ilm", "rule", "edit", "--id", first["id"], "--expire-days", "3", remote)
    mc("ilm", "rule", "rm", "--id", second["id"], remote)
    assert days_by_prefix() == {"tmp/": 3}
    mc("ilm", "rule", "rm", "--all", "--force", remote)
    with user.boto3() as s3, pytest.raises(s3.exceptions.ClientError, match="NoSuchLifecycleConfiguration"):
        s3.get_bucket_lifecycle_configuration(Bucket=user.bucket)


def test_s5cmd(user, s5cmd, request):
    if "MinIO" in request.node.name:
        request.applymarker(pytest.mark.xfail(reason="s5cmd writes a space in a copy source as +, which MinIO does not decode"))
    remote = f"s3://{user.bucket}"
    user.write_tree("in", tree := tree_with(51))  # its parts have 50 MiB
    s5cmd("sync", "in/", f"{remote}/")
    assert user.objects() == digests(tree)
    s5cmd("sync", f"{remote}/*", "out/")
    assert user.files("out") == digests(tree)
    s5cmd("rm", f"{remote}/large")
    s5cmd("mv", f"{remote}/odd/*", f"{remote}/moved/")
    assert user.objects() == digests({f"moved/{name}": content for name, content in ODD_NAMES.items()})
    assert user.request("GET", s5cmd("presign", f"{remote}/moved/a+b").decode().strip())[1] == ODD_NAMES["a+b"]
    s5cmd("rm", f"{remote}/*")
    s5cmd("rb", remote)
    assert not has_bucket(user)


@pytest.mark.parametrize("provider", ["Other", "Minio"])  # with the second, rclone verifies the ETags of multipart uploads
def test_rclone(user, rclone, provider):
    remote = f"loggos,provider={provider}:{user.bucket}"
    user.write_tree("in", tree := tree_with(6))
    rclone("sync", "in/odd", f"{remote}/first")
    rclone("move", f"{remote}/first", f"{remote}/odd")
    rclone("rcat", f"{remote}/large", stdin=tree["large"])  # a stream is uploaded in parts
    assert user.objects() == digests(tree)
    rclone("sync", remote, "out")
    assert user.files("out") == digests(tree)
    assert user.request("GET", rclone("link", f"{remote}/odd/a+b").decode().strip())[1] == ODD_NAMES["a+b"]
    rclone("purge", remote)
    assert not has_bucket(user)


SYNCS = {
    "mc": "mirror --overwrite --remove in loggos/{}",
    "s5cmd": "sync --delete in/ s3://{}/",
    "rclone": "sync in loggos:{}",
}


@pytest.mark.parametrize("client", SYNCS)
def test_a_sync_follows_a_file_that_becomes_a_directory_and_a_file_again(user, client, request):
    run = request.getfixturevalue(client)
    for tree in (AS_FILE, AS_DIRECTORY, AS_FILE):
        user.write_tree("in", tree)
        run(*SYNCS[client].format(user.bucket).split())
        assert user.objects() == digests(tree)


def test_litestream_restores_a_database(user):
    user.variables.pop("AWS_CA_BUNDLE", None)  # Litestream 0.5 does not start with it, and reads SSL_CERT_FILE
    with user.boto3() as s3:
        s3.create_bucket(Bucket=user.bucket)
    path = str(user.folder / "app.db")
    replica = {"type": "s3", "endpoint": user.endpoint, "region": "us-east-1", "bucket": user.bucket, "path": "app"}
    (user.folder / "litestream.yml").write_text(json.dumps({"dbs": [{"path": path, "replica": replica}]}))
    rows = {"large": random.Random(1).randbytes(6 << 20), "later": b"after the first copy"}
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE files (name, content)")
        for row in rows.items():
            database.execute("INSERT INTO files VALUES (?, ?)", row)
            user.run(tools.LITESTREAM, "replicate", "-config", "litestream.yml", "-once")
    user.run(tools.LITESTREAM, "restore", "-config", "litestream.yml", "-o", "restored.db", path)
    with closing(sqlite3.connect(user.folder / "restored.db")) as restored:
        assert digests(dict(restored.execute("SELECT * FROM files"))) == digests(rows)
