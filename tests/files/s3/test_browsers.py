"""What web pages do: forms, CORS, and requests from other sites."""

import json
from base64 import b64encode

from loggos.files.s3.forms import Form
from tests.files.s3.kit import s3_story
from tests.files.simulation.play import data

RULES = b"""<CORSConfiguration><CORSRule><AllowedOrigin>https://*.shop.test</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>
<AllowedHeader>content-*</AllowedHeader><ExposeHeader>ETag</ExposeHeader></CORSRule></CORSConfiguration>"""
SHOP = {"Origin": "https://www.shop.test"}
CONDITIONS = [{"bucket": "box"}, ["starts-with", "$key", "up/"], ["content-length-range", 2, 40_000]]


async def post(play, content, fields=(), conditions=(), expiration="2999-01-01T00:00:00Z", end=b"\r\n--B--\r\n", headers=()):
    policy = b64encode(json.dumps({"expiration": expiration, "conditions": [*CONDITIONS, *conditions]}).encode()).decode()
    fields = {"key": "up/${filename}", "AWSAccessKeyId": "root", "signature": "x", "policy": policy, **dict(fields)}
    start = "--B\r\nContent-Disposition: form-data; name="
    text = "".join(f'{start}"{name}"\r\n\r\n{value}\r\n' for name, value in fields.items())
    body = f'{text}{start}"file"; filename="é.txt"\r\n\r\n'.encode() + content + end
    unsigned = dict.fromkeys(("Authorization", "x-amz-date", "x-amz-content-sha256"))
    headers = {"Content-Type": "multipart/form-data; boundary=B", **unsigned, **dict(headers)}
    return await play.s3("POST", "/box", body, headers)


@s3_story()
async def test_a_form_stores_its_file(play):
    for content, fields, status in (
        (b"\r\n--", {"success_action_status": "201"}, 201),
        (data(3000), {"success_action_redirect": "https://shop.test/?a=b"}, 303),
        (data(40_000), {"Content-Type": "image/png"}, 204),
    ):
        assert (await post(play, content, fields, [fields])).status == status
        assert await play.get("/box/up/é.txt") == content
    assert (await play.ok("HEAD", "/box/up/%C3%A9.txt")).headers["content-type"] == "image/png"
    await post(play, b"abc", {"x-amz-meta-name": "${filename}"}, [["starts-with", "$x-amz-meta-name", ""]])
    assert (await play.ok("HEAD", "/box/up/%C3%A9.txt")).headers["x-amz-meta-name"] == "é.txt"


def test_the_end_of_a_file_is_found_wherever_the_form_is_split():
    body = b"a\r\n--\r\r\n--B\r\nignored\r\n--B--"
    for at in range(len(body)):
        form = Form(b"\r\n--B", {}, b"")
        assert b"".join(form.feed(body[:at]) + form.feed(body[at:])) == b"a\r\n--\r"


@s3_story()
async def test_a_form_outside_its_policy_stores_nothing(play):
    images = [["starts-with", "$Content-Type", "image/"]]
    for options, code in (
        ({"content": b"x"}, "EntityTooSmall"),
        ({"content": data(40_001)}, "EntityTooLarge"),
        ({"end": b""}, "MalformedPOSTRequest"),
        ({"fields": {"x-ignore-me": "x" * 30_000}}, "MalformedPOSTRequest"),
        ({"expiration": "1960-01-01T00:00:00Z"}, "AccessDenied"),
        ({"fields": {"key": "other"}}, "AccessDenied"),
        ({"fields": {"x-amz-meta-extra": "1"}}, "AccessDenied"),
        ({"fields": {"Content-Type": "image/png, text/html"}, "conditions": images}, "AccessDenied"),
        ({"fields": {"Content-Type": "image/\r\nA: b"}, "conditions": images}, "InvalidArgument"),
        ({"fields": {"acl": "public-read-write"}, "conditions": [{"acl": "public-read-write"}]}, "NotImplemented"),
        ({"conditions": [["ends-with", "$key", "t"]]}, "InvalidPolicyDocument"),
        ({"headers": SHOP}, "AccessDenied"),
        ({"headers": {"x-amz-loggos-lock": "/lost", "x-amz-loggos-lock-token": "7"}}, "AccessDenied"),
        ({"headers": {"x-amz-checksum-crc32": "AAAAAA=="}}, "AccessDenied"),
    ):
        assert (await post(play, **{"content": b"abc", **options})).error[1] == code, options
    assert (await play.ok("GET", "/box")).all("Key") == []


@s3_story()
async def test_a_preflight_follows_the_buckets_rules(play):
    asking = {**SHOP, "Authorization": None, "Access-Control-Request-Method": "PUT"}
    await play.ok("PUT", "/box?cors", RULES)
    reply = await play.ok(
        "OPTIONS", "/box/k?X-Amz-Signature=x", b"", {**asking, "Access-Control-Request-Headers": "Content-Type"}
    )
    assert reply.headers["access-control-allow-origin"] == SHOP["Origin"] and "Origin" in reply.headers["vary"]
    for name in ("Origin", "Access-Control-Request-Method", "Access-Control-Request-Headers"):
        assert (await play.s3("OPTIONS", "/box/k", headers={**asking, name: "GET"})).status == 403
    assert (await play.s3("PUT", "/box?cors", RULES.replace(b"ETag", b"a&#10;b"))).status == 400
    assert (await play.ok("GET", "/box?cors")).all("ExposeHeader") == ["ETag"]
    await play.ok("DELETE", "/box?cors")
    assert (await play.s3("OPTIONS", "/box/k", headers=asking)).status == 403
    assert (await play.s3("GET", "/box?cors")).error == (404, "NoSuchCORSConfiguration")


@s3_story()
async def test_without_a_secret_another_site_reaches_only_the_objects_that_a_rule_offers_it(play):
    for headers in (SHOP, {"Host": "evil.example"}, {"Sec-Fetch-Site": "cross-site"}):
        assert (await play.s3("PUT", "/box/k", headers=headers)).error == (403, "AccessDenied")
    await play.ok("PUT", "/box?cors", RULES)
    assert (await play.ok("PUT", "/box/k", headers=SHOP)).headers["access-control-expose-headers"] == "ETag"
    assert (await play.s3("GET", "/box/k", headers=SHOP)).status == 403
    assert (await play.s3("PUT", "/box?cors", RULES, SHOP)).status == 403
    assert (await play.s3("PUT", "/box/copy?x-amz-copy-source=box/k", headers=SHOP)).status == 403


@s3_story()
async def test_only_audio_video_and_pdf_keep_their_origin(play):
    for content_type, policy in (
        ("video/mp4", "sandbox allow-same-origin"),
        ("audio/ogg; codecs=opus", "sandbox allow-same-origin"),
        ("video/mp4;,text/html", "sandbox"),
        ("video/a+xml", "sandbox"),
        ("image/svg+xml", "sandbox"),
        ("application/pdf", "script-src 'none'; form-action 'none'"),  # Safari shows no PDF in a sandbox.
        ("Application/PDF; name=a", "script-src 'none'; form-action 'none'"),
        ("application/pdf;,text/html", "sandbox"),
        ("application/pdf+xml", "sandbox"),
    ):
        await play.ok("PUT", "/box/k", b"x", {"Content-Type": content_type})
        for headers in ({}, {"If-None-Match": "*"}):  # a 304 replaces the cached headers
            reply = await play.s3("GET", "/box/k", headers=headers)
            assert reply.headers["content-security-policy"] == policy
            assert reply.headers["x-content-type-options"] == "nosniff"
    await play.ok("PUT", "/box/k", b"<script></script>", {"Content-Type": "application/pdf"})
    assert (await play.s3("GET", "/box/k?response-content-type=text/html")).headers["content-security-policy"] == "sandbox"
