"""A cluster without security serves test suites and the developer's pages, and no foreign page."""

from tests.files.s3.kit import s3_story

IMAGE = {"Host": "127.0.0.1:9870", "Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "image"}


@s3_story()
async def test_made_up_keys_create_and_share_buckets(play):
    for number, key in enumerate(("testing", "minioadmin", "123", "AKIAIOSFODNN7EXAMPLE", "me@example.org", "x" * 300)):
        await play.ok("PUT", f"/bucket-{number}", headers={"x-amz-security-token": "testing"}, user=key)
        await play.ok("PUT", "/box/shared/k", key.encode(), user=key)
        await play.ok("DELETE", f"/bucket-{number}", user="test")
    assert (await play.ok("GET", "/box/shared/k", user="test")).body == b"x" * 300


@s3_story()
async def test_the_developers_pages_read_single_objects_and_foreign_pages_nothing(play):
    await play.ok("PUT", "/box/k", b"x")
    for page in (
        {"Referer": "http://localhost:8000/album?page=2"},
        {"Referer": "http://shop.localhost/"},
        {"Origin": "http://[::1]:3000"},
        {"Sec-Fetch-Site": "same-site"},
        {"Sec-Fetch-Dest": "document", "Sec-Fetch-User": "?1"},
    ):
        assert (await play.s3("GET", "/box/k", headers=IMAGE | page)).body == b"x", page
        for method, target in (("GET", "/box"), ("PUT", "/box/k"), ("DELETE", "/box/k")):
            assert (await play.s3(method, target, headers=IMAGE | page)).status == 403
    for page in (
        {},
        {"Referer": "https://shop.test/"},
        {"Referer": "https://localhost.evil.test/"},
        {"Referer": "https://evil.test/http://localhost/"},
        {"Referer": "http://localhost/", "Origin": "null"},
        {"Referer": "http://localhost/", "Host": "evil.test"},
        {"Sec-Fetch-Dest": "iframe", "Sec-Fetch-User": "?1"},
        {"Sec-Fetch-Dest": "document"},
    ):
        assert (await play.s3("GET", "/box/k", headers=IMAGE | page)).status == 403, page
    rule = b"<CORSRule><AllowedOrigin>https://shop.test</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule>"
    await play.ok("PUT", "/box?cors", b"<CORSConfiguration>%s</CORSConfiguration>" % rule)
    await play.ok("GET", "/box/k", headers=IMAGE | {"Referer": "https://shop.test/"})


@s3_story()
async def test_a_missing_key_or_bucket_has_the_text_that_test_suites_look_for(play):
    assert b"The specified key does not exist." in (await play.s3("GET", "/box/k")).body
    assert b"The specified bucket does not exist" in (await play.s3("GET", "/none/k")).body
