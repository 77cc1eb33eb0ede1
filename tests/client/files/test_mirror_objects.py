"""A mirror between object stores keeps every key with its headers, and any other mirror names the keys that it cannot keep."""

import json
import os
import random

import pytest

from loggos.base.errors import ClientError
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.mirror.choice import open_mirror
from loggos.client.files.mirror.s3_root import PART_BYTES
from tests.client.files.buckets import files_in, mirror, new_bucket, new_name, objects_in, s3_store

pytestmark = pytest.mark.process

NOT_PATHS = ["/lead", "//", "a//b", "docs", "full/"]
PATHS = ["docs/index.html", "[a]*?#%2F +&", "v?versionId=1", " space ", "\u00e9", "e\u0301", "back\\slash"]
HEADERS = {
    "ContentType": "text/javascript; charset=utf-8",
    "ContentEncoding": "gzip",
    "ContentDisposition": 'attachment; filename="a b.js"',
    "ContentLanguage": "de",
    "CacheControl": "public, max-age=60",
    "Expires": "2031-01-01",
    "WebsiteRedirectLocation": "/there",
    "Metadata": {"order": "7", "snake_case": "a  b", "empty": ""},
    "Tagging": "team=a+b%2Bc&%C3%A9=",
}
OBJECTS = {
    **{key: {"Body": key.encode(), "Metadata": {"n": str(number)}} for number, key in enumerate(NOT_PATHS + PATHS)},
    "app.js": {"Body": b"not gzip", **HEADERS},
    "empty/": {"Body": b"", "ContentType": "application/x-directory"},
    "docs/": b"",
}


@pytest.fixture
def s3(file_server):
    with s3_store(file_server.s3[0]) as client:
        yield client


@pytest.fixture
def url(file_server):
    return lambda scheme, path: f"s3://{path}" if scheme == "s3" else f"loggos://{file_server.hosts}/{path}"


@pytest.mark.parametrize("prefix", ["", "in/side/"])
@pytest.mark.parametrize("target", ["s3", "loggos"])
@pytest.mark.parametrize("source", ["s3", "loggos"])
def test_keys_and_headers_survive_between_stores(s3, url, source, target, prefix):
    old, new = new_bucket(s3, OBJECTS), new_name()
    urls = url(source, old), url(target, f"{new}/{prefix}"), "--json"
    count = len(OBJECTS)
    assert json.loads(mirror(*urls, "--dry-run"))["copied"] == count
    assert new not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
    assert json.loads(mirror(*urls)) == {"copied": count, "same": 0, "deleted": 0}
    assert objects_in(s3, new, prefix) == objects_in(s3, old) and len(objects_in(s3, new)) == count
    etags = [s3.head_object(Bucket=bucket, Key=key)["ETag"] for bucket, key in ((old, "docs"), (new, f"{prefix}docs"))]
    assert etags[0] == etags[1]

    s3.put_object(Bucket=old, Key="app.js", Body=b"not gzip", **{**HEADERS, "CacheControl": "no-store"})
    s3.put_object_tagging(Bucket=old, Key="/lead", Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
    for key in ("a//b", "docs/", "docs/index.html", "full/"):
        s3.delete_object(Bucket=old, Key=key)
    assert json.loads(mirror(*urls, "--delete")) == {"copied": 2, "same": count - 6, "deleted": 4}
    assert objects_in(s3, new, prefix) == objects_in(s3, old)


@pytest.mark.parametrize("size", [PART_BYTES, PART_BYTES + 1])
def test_an_object_in_parts_keeps_its_headers(s3, url, size):
    old = new_bucket(s3, {"large": {"Body": random.Random(0).randbytes(size), **HEADERS}})
    there, back = new_name(), new_name()
    mirror(url("loggos", old), url("s3", there))
    mirror(url("s3", there), url("loggos", back))
    assert objects_in(s3, back) == objects_in(s3, there) == objects_in(s3, old)
    assert s3.head_object(Bucket=there, Key="large")["ETag"].endswith('-2"') == (size > PART_BYTES)


def test_headers_that_botocore_would_change_or_reject_are_copied_as_they_are(s3, url):
    raw = {"Expires": "0", "x-amz-meta-city": "Zürich", "Content-Disposition": "inline; filename=ü.pdf"}
    s3.meta.events.register("before-call.s3.PutObject", lambda params, **_: params["headers"].update(raw))
    old, there, back = new_bucket(s3, {"k": b"x"}), new_name(), new_name()
    mirror(url("loggos", old), url("s3", there))
    mirror(url("s3", there), url("loggos", back))
    assert objects_in(s3, back) == objects_in(s3, there) == objects_in(s3, old)
    assert objects_in(s3, back)["k"].headers["expires"] == "0"


def test_a_snapshot_of_a_bucket_keeps_its_objects_and_restores_them(s3, url, file_server):
    bucket, copy = new_bucket(s3, OBJECTS), new_name()
    before = objects_in(s3, bucket)
    fs = LoggosFileSystem(file_server.hosts)
    fs.allow_snapshots(f"/{bucket}")
    fs.create_snapshot(f"/{bucket}", "monday")
    s3.put_object(Bucket=bucket, Key="app.js", Body=b"not gzip")
    fs.pipe_file(f"/{bucket}/later/file", b"x")
    for target in (url("s3", copy), url("loggos", bucket)):
        mirror(url("loggos", f"{bucket}/.snapshot/monday"), target, "--delete")
    assert objects_in(s3, copy) == objects_in(s3, bucket) == before
    assert not fs.exists(f"/{bucket}/later")


def test_keys_that_are_not_paths_are_named_and_nothing_is_deleted(s3, url, tmp_path):
    (tmp_path / "surplus").touch()
    said = mirror(url("s3", new_bucket(s3, OBJECTS)), tmp_path, "--delete", code=1)
    assert [key for key in OBJECTS if f"`{key}': the key cannot be a file's path" in said] == NOT_PATHS
    assert "headers of objects are not copied" in said
    expected = {key: key.encode() for key in PATHS} | {"app.js": b"not gzip", "docs": None, "empty": None, "surplus": b""}
    assert files_in(tmp_path) == expected


@pytest.mark.parametrize("source", ["s3", "loggos"])
def test_a_directory_of_loggos_that_is_not_in_a_bucket_names_the_objects_that_lose_headers(s3, url, file_server, source):
    plain = {"bytes": b"1", "page.html": {"Body": b"2", "ContentType": "text/html"}}
    typed = {"app.js": {"Body": b"3", "ContentEncoding": "gzip"}, "photo": {"Body": b"4", "ContentType": "image/png"}}
    folder = f"Not_{new_name()}"
    mirror(url(source, new_bucket(s3, plain)), url("loggos", folder))
    bucket = new_bucket(s3, plain | typed)
    for _ in range(2):
        said = mirror(url(source, bucket), url("loggos", folder), code=1)
        assert "`app.js': its copy lacks content-encoding" in said
        assert "`photo': its copy lacks content-type" in said
        assert said.count("its copy lacks") == 2
    assert LoggosFileSystem(file_server.hosts).cat_file(f"/{folder}/photo") == b"4"


def test_a_local_copy_of_loggos_gives_its_keys_back(s3, url, tmp_path):
    old, new = new_bucket(s3, {key: key.encode() for key in NOT_PATHS + PATHS}), new_name()
    assert "the object docs is copied as docs.loggos-object" in mirror(url("loggos", old), tmp_path)
    mirror(tmp_path, url("s3", new))
    copies = objects_in(s3, new)
    assert {key: copy.content for key, copy in copies.items()} == {key: key.encode() for key in NOT_PATHS + PATHS}
    assert copies["docs/index.html"].headers["content-type"] == "text/html"


def test_a_file_leaves_the_headers_of_an_equal_object_alone(s3, url, tmp_path):
    bucket = new_bucket(s3, {"f": {"Body": b"x", **HEADERS}})
    before = objects_in(s3, bucket)
    (tmp_path / "f").write_bytes(b"x")
    assert "0 copied, 1 same" in mirror(tmp_path, url("s3", bucket))
    assert objects_in(s3, bucket) == before


def test_what_a_bucket_cannot_take_from_a_tree_is_named(s3, url, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "broken").symlink_to("nowhere")
    for name in ("good", "line\nbreak", os.fsdecode(b"latin\xe9")):
        (tmp_path / name).write_bytes(b"x")
    bucket = new_bucket(s3, {"surplus": b""})
    said = mirror(tmp_path, url("s3", bucket), "--delete", code=1)
    assert [name for name in ("pipe", "broken", "line\\nbreak", "latin\\xe9") if f"{name}': " not in said] == []
    assert sorted(objects_in(s3, bucket)) == ["good", "surplus"]


@pytest.mark.parametrize("content", [b"short", b"longer than before"])
def test_a_file_that_changes_its_size_does_not_replace_the_object(s3, url, tmp_path, content):
    bucket = new_bucket(s3, {"f": b"old"})
    (tmp_path / "f").write_bytes(b"as listed")
    steps, _ = open_mirror(str(tmp_path), url("s3", bucket), False, "")
    (tmp_path / "f").write_bytes(content)
    with pytest.raises(OSError, match="was changed while it was being copied"):
        steps.copy("f", lambda size: None)
    assert objects_in(s3, bucket)["f"].content == b"old"


def test_a_prefix_whose_last_object_is_deleted_stays(s3, url, file_server):
    bucket = new_bucket(s3, {"to/a/surplus": b""})
    LoggosFileSystem(file_server.hosts).makedirs(f"/{bucket}/from")
    assert "1 deleted" in mirror(url("loggos", f"{bucket}/from"), url("s3", f"{bucket}/to"), "--delete")
    assert list(objects_in(s3, bucket)) == ["to/"]


def test_a_missing_source_deletes_nothing(s3, url):
    bucket = new_bucket(s3, {"kept": b"", "prefixed": b""})
    target = new_bucket(s3, {"kept": b""})
    for source, reason in ((new_name(), "No such file"), (f"{bucket}/prefix", "No such file"), (f"{bucket}/kept", "directories")):
        assert reason in mirror(url("s3", source), url("s3", target), "--delete", code=1)
    assert list(objects_in(s3, target)) == ["kept"]


@pytest.mark.parametrize(("source", "target"), [("s3", "loggos"), ("loggos", "s3"), ("s3", "s3")])
def test_a_bucket_is_not_mirrored_onto_itself_through_another_protocol(s3, url, source, target):
    bucket = new_bucket(s3, {"in/f": b"only copy"})
    with pytest.raises(ClientError, match="is inside the other"):
        mirror(url(source, f"{bucket}/in"), url(target, bucket), "--delete")
    assert list(objects_in(s3, bucket)) == ["in/f"]


def test_a_listing_of_several_pages_is_read_to_its_end(s3, url, file_server, tmp_path):
    bucket = new_bucket(s3, {})
    LoggosFileSystem(file_server.hosts).pipe({f"/{bucket}/{number}": b"" for number in range(1_001)})
    assert "dry run: 1,001 copied" in mirror(url("s3", bucket), tmp_path, "--dry-run")
