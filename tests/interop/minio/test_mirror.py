"""Random trees and buckets are mirrored out to MinIO and back. Each copy is exact, or the mirror fails and names what is not."""

import tempfile
from itertools import product
from pathlib import Path
from urllib.parse import urlencode

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from loggos.client.files.errors import printable
from tests.client.files.buckets import files_in, mirror, new_bucket, new_name, objects_in, s3_store
from tests.client.files.servers import file_server
from tests.files.s3.kit import boto_client
from tests.interop.minio.servers import MINIO, minio_server
from tests.scale import SCALE

__all__ = ["file_server"]
pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.skipif(not MINIO, reason="MinIO is not installed")]

UNSHRUNK = [Phase.explicit, Phase.generate]  # An example takes a second, so shrinking would take many minutes.
AWKWARD = ["a b", " a", "a ", "a+b", "%2F", "%", "a?b=c", "#", "*", "[a]", "{a,b}", "a::b", "~", "&<>'\"", "a\\b", ".a", "_a"]
UNICODE = ["\u00e9", "e\u0301", "\u00c9", "\U0001f375", "\u00a0b"]
NAMES = st.sampled_from(["a", "b.html"]) | st.sampled_from(AWKWARD + UNICODE) | st.text("ab ?*%+=;\u00fc", min_size=1, max_size=4)
NAMES = NAMES.filter(str.strip)
CONTENTS = st.binary(max_size=20)
TREES = st.recursive(CONTENTS, lambda below: st.dictionaries(NAMES, below, max_size=4), max_leaves=8).filter(
    lambda tree: isinstance(tree, dict)
)
KEYS = st.lists(st.sampled_from(["", "a"]) | NAMES, min_size=1, max_size=3).map("/".join).filter(bool)
VALUES = st.text("aZ9 =;,%\"'+/", max_size=8).map(str.strip)
OBJECTS = st.fixed_dictionaries(
    {"Body": CONTENTS},
    optional={
        "ContentType": st.sampled_from(["image/svg+xml", "text/plain; charset=ISO-8859-1", "binary/octet-stream", "x"]),
        "ContentEncoding": st.sampled_from(["gzip", "br", "gzip, br", "identity"]),
        "ContentDisposition": st.sampled_from(["inline", "attachment; filename*=UTF-8''%C3%A9.pdf", 'inline; filename="\u00e9"']),
        "ContentLanguage": st.just("de-CH, en"),
        "CacheControl": st.sampled_from(["no-store", "public,max-age=31536000, immutable"]),
        "Expires": st.just("2031-02-03T04:05:06Z"),
        "Metadata": st.dictionaries(st.sampled_from(["a", "Mixed-Case", "snake_case", "dot.ted", "1"]), VALUES, max_size=3),
        "Tagging": st.dictionaries(st.sampled_from(["k", "a b", "a+=/"]), st.sampled_from(["", "v", "1 +@:"])).map(urlencode),
    },
)
BUCKETS = st.dictionaries(KEYS, OBJECTS, max_size=6)


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with (
        minio_server(tmp_path_factory.mktemp("minio")) as server,
        s3_store(f"http://127.0.0.1:{server.connection.port}", server.key, server.secret) as s3,
    ):
        yield s3


@pytest.fixture(scope="module")
def ours(file_server):
    return boto_client(file_server.s3[0], "alice")


def write_tree(top, tree):
    top.mkdir()
    for name, below in tree.items():
        if isinstance(below, dict):
            write_tree(top / name, below)
        else:
            (top / name).write_bytes(below)


def fits_minio(key, keys):
    """MinIO drops a leading slash, rejects `//`, and does not list the keys below an object."""
    is_hidden = any(key.startswith(f"{other}/") and key != f"{other}/" for other in keys)
    return "//" not in f"/{key}" and not is_hidden


@settings(max_examples=8 * SCALE, phases=UNSHRUNK)
@given(st.lists(TREES, min_size=2, max_size=2))
@example([{"a": b"file", "b": {"c": {}}}, {"a": {"b": b"below"}, "b": b"file"}])
def test_a_tree_comes_back_as_it_was(minio, file_server, trees):
    """The second tree replaces the first in every copy."""
    there, inside = f"s3://{new_name()}/pre fix", f"loggos://{file_server.hosts}/{new_name()}"
    with tempfile.TemporaryDirectory() as folder:
        back, through_loggos = Path(folder, "back"), Path(folder, "through")
        for number, tree in enumerate(trees):
            write_tree(top := Path(folder, str(number)), tree)
            for source, target in ((top, there), (there, back), (there, inside), (inside, through_loggos)):
                mirror(source, target, "--delete")
            assert files_in(back) == files_in(through_loggos) == files_in(top)
            assert mirror(top, there, "--delete").startswith("0 copied")


@settings(max_examples=20 * SCALE, phases=UNSHRUNK)
@given(st.lists(BUCKETS, min_size=2, max_size=2))
@example([{"/a": {"Body": b"slash"}, "a": {"Body": b"plain"}, "a/b": {"Body": b"hidden"}, "c//d": {"Body": b""}}, {}])
@example([{"a": {"Body": b"x", "Metadata": {"a": "1"}}}, {"a": {"Body": b"x", "Tagging": "k=v"}}])
def test_a_bucket_comes_back_as_it_was_or_the_mirror_names_the_keys(minio, ours, file_server, buckets):
    """The second bucket replaces the first in every copy."""
    there, back = new_name(), new_name()
    for objects in buckets:
        source = new_bucket(ours, objects)
        original = objects_in(ours, source)
        code, said = mirror(f"loggos://{file_server.hosts}/{source}", f"s3://{there}", "--delete", code=None)
        copies = objects_in(minio, there)
        inexact = {key for key in objects if copies.get(key) != original[key]}
        assert inexact == {key for key in objects if not fits_minio(key, objects)}, said
        assert inexact == {key for key in objects if f"`{printable(key)}': " in said}
        assert code == bool(inexact), said
        assert inexact or copies == original

        mirror(f"s3://{there}", f"loggos://{file_server.hosts}/{back}", "--delete")
        assert objects_in(ours, back) == copies


def test_a_header_that_minio_drops_is_named(minio, ours, file_server):
    source = new_bucket(ours, {"moved": {"Body": b"", "WebsiteRedirectLocation": "/there"}})
    urls = f"loggos://{file_server.hosts}/{source}", f"s3://{new_name()}"
    for _ in range(2):
        assert "`moved': the target has changed its headers (x-amz-website-redirect-location is absent" in mirror(*urls, code=1)


def test_a_mirror_out_of_minio_warns_of_the_keys_that_no_listing_shows(minio, tmp_path):
    source = new_bucket(minio, {"docs": b"hides the page", "docs/index.html": b"page"})
    for prefix, delimiter in product(["", "docs", "docs/"], ["", "/"]):
        page = minio.list_objects_v2(Bucket=source, Prefix=prefix, Delimiter=delimiter)
        assert {each["Key"] for each in page.get("Contents", [])} <= {"docs"}
        assert "CommonPrefixes" not in page
    assert "MinIO lists no key a/b" in mirror(f"s3://{source}", tmp_path)
    assert "MinIO" not in mirror(tmp_path, f"s3://{new_name()}")


def test_an_object_that_minio_does_not_list_is_not_deleted_from_its_copy(minio, ours, file_server):
    source, copy = new_bucket(minio, {"docs/index.html": b"page"}), new_name()
    urls = f"s3://{source}", f"loggos://{file_server.hosts}/{copy}", "--delete"
    mirror(*urls)
    minio.put_object(Bucket=source, Key="docs", Body=b"hides the page")
    assert "`docs/index.html': the source has it, but has not listed it" in mirror(*urls, code=1)
    assert sorted(objects_in(ours, copy)) == ["docs", "docs/index.html"]
