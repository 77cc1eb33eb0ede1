"""What a request without a signature can read, and which policies and ACLs are accepted."""

import json

import pytest

from loggos.files.s3 import policies
from loggos.files.s3.errors import S3Error
from loggos.files.s3.router import ROUTES
from tests.files.s3.kit import example_request, s3_story

UNSIGNED = dict.fromkeys(("Authorization", "x-amz-date", "x-amz-content-sha256"))
PUBLIC = {"x-amz-acl": "public-read"}
DENIED = (403, "AccessDenied")
ARN = "arn:aws:s3:::box"


def statement(pattern="pub/*", **changes):
    return {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"{ARN}/{pattern}", **changes}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()


async def visit(play, target, method="GET", **headers):
    return await play.s3(method, target, headers={**UNSIGNED, **headers})


@s3_story()
async def test_a_prefix_is_public_only_while_a_policy_says_so(play):
    await play.ok("PUT", "/box/pub/a.html", b"<script>", {"Content-Type": "text/html", "Cache-Control": "max-age=60"})
    assert (await visit(play, "/box/pub/a.html")).error == DENIED
    await play.ok("PUT", "/box?policy", policy(statement()))
    reply = await visit(play, "/box/pub/a.html?v=2", **{"Sec-Fetch-Site": "cross-site", "X-Forwarded-For": "192.0.2.1"})
    assert reply.body == b"<script>" and reply.headers["cache-control"] == "max-age=60"
    assert reply.headers["content-security-policy"] == "sandbox"
    assert (await visit(play, "/box/pub/a.html", **{"If-None-Match": reply.headers["etag"]})).status == 304
    assert (await visit(play, "/box/pub/a.html?response-content-type=a/b")).status == 400
    assert (await visit(play, "/box/pub/missing")).error == (404, "NoSuchKey")
    assert (await play.ok("GET", "/box?policy")).body == policy(statement())
    assert (await play.ok("GET", "/box?policyStatus")).all("IsPublic") == ["true"]
    await play.ok("DELETE", "/box?policy")
    assert (await visit(play, "/box/pub/a.html")).error == DENIED
    assert (await play.s3("GET", "/box?policy")).error == (404, "NoSuchBucketPolicy")


@s3_story()
async def test_no_spelling_reaches_a_private_object_through_a_public_prefix(play):
    await play.ok("PUT", "/other")
    for target in ("/box/secret", "/box/pub", "/box/public", "/box/PUB/secret", "/box//pub/secret", "/other/pub/secret"):
        await play.ok("PUT", target, b"classified")
    await play.ok("PUT", "/box/pub/a", b"open")
    await play.ok("PUT", "/box?policy", policy(statement()))
    escapes = ("..", "%2e%2e", "%252e%252e", "a/../..", "", ".", "..%00", "..;", "%c0%ae%c0%ae", ".snapshot", "%ef%bc%8e" * 2)
    keys = [f"pub{slash}{escape}{slash}secret" for slash in ("/", "%2f", "%5c") for escape in escapes]
    keys += ["pub", "pub/", "pub/.", "public", "PUB/secret", "/pub/secret", "pub/../../other/pub/secret", "secret?pub/a"]
    for key in keys:
        assert (await visit(play, f"/box/{key}")).status in (400, 403, 404), key
    assert (await visit(play, "/box/pub%2fa")).body == b"open"
    messages = {(await visit(play, target)).all("Message")[0] for target in ("/box/secret", "/box/missing", "/nowhere/a")}
    assert len(messages) == 1


@s3_story()
async def test_a_public_bucket_offers_no_other_operation(play):
    await play.ok("PUT", "/box/key", b"x")
    await play.ok("PUT", "/box?policy", policy(statement("*")))
    served = set()
    for name, route in ROUTES.items():
        method, target, headers = example_request(name, "box")
        if (await visit(play, target, method, **headers)).status not in (400, 403):
            served.add(route.name)
    assert served == {"GetObject", "HeadObject", "GetBucketLocation"}


@s3_story()
async def test_listing_is_public_only_where_it_was_asked_for(play):
    for key in ("pub/a", "secret"):
        await play.ok("PUT", f"/box/{key}")
    listing = statement(Action=["s3:ListBucket"], Resource=ARN, Condition={"StringLike": {"s3:prefix": ["pub/*"]}})
    await play.ok("PUT", "/box?policy", policy(listing))
    assert (await visit(play, "/box?list-type=2&prefix=pub/")).all("Key") == ["pub/a"]
    assert (await visit(play, "/box?prefix=pub/../")).all("Key") == []
    for target in ("/box", "/box?prefix=pu", "/box/pub/a"):
        assert (await visit(play, target)).error == DENIED
    await play.ok("PUT", "/box?acl", headers=PUBLIC)
    assert (await visit(play, "/box")).all("Key") == ["pub/a", "secret"]
    assert (await visit(play, "/box/secret")).error == DENIED


@s3_story()
async def test_an_acl_opens_one_version_of_one_object(play):
    await play.ok("PUT", "/box/a", b"x", PUBLIC)
    reply = await visit(play, "/box/a")
    assert reply.body == b"x" and "x-amz-acl" not in reply.headers
    await play.ok("PUT", "/box/copy", headers={"x-amz-copy-source": "box/a"})
    assert (await visit(play, "/box/copy")).error == DENIED
    await play.ok("PUT", "/box/copy?acl", (await play.ok("GET", "/box/a?acl")).body)
    assert (await visit(play, "/box/copy")).headers["etag"] == reply.headers["etag"]
    await play.ok("PUT", "/box/copy?acl", headers={"x-amz-acl": "private"})
    await play.ok("PUT", "/box/a", b"replaced")
    await play.ok("PUT", "/box/appended", b"x", PUBLIC)
    await play.ok("POST", "/webhdfs/v1/box/appended?op=APPEND&data=true&user.name=root", b"y", UNSIGNED)
    for key in ("a", "copy", "appended", "missing"):
        assert (await visit(play, f"/box/{key}")).error == DENIED
    for headers in ({"x-amz-acl": "public-read-write"}, {"x-amz-grant-read": "id=bob"}, {"x-amz-grant-write": "id=bob"}):
        assert (await play.s3("PUT", "/box/a", headers=headers)).status == 501


@s3_story()
async def test_enforced_ownership_turns_all_acls_off(play):
    await play.ok("PUT", "/box/a", b"x", PUBLIC)
    enforced = b"<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule></OwnershipControls>"
    await play.ok("PUT", "/box?ownershipControls", enforced)
    await play.ok("PUT", "/strict", headers={"x-amz-object-ownership": "BucketOwnerEnforced"})
    assert (await visit(play, "/box/a")).error == DENIED
    for target in ("/box/b", "/strict/b", "/box?acl"):
        assert (await play.s3("PUT", target, headers=PUBLIC)).error == (400, "AccessControlListNotSupported")
    block = b"<PublicAccessBlockConfiguration><BlockPublicAcls>%s</BlockPublicAcls></PublicAccessBlockConfiguration>"
    assert [(await play.s3("PUT", "/box?publicAccessBlock", block % each)).status for each in (b"false", b"true")] == [200, 501]


@s3_story()
async def test_a_restrictive_mode_or_another_bucket_name_keeps_a_file_private(play):
    for key in ("a", "b"):
        await play.ok("PUT", f"/box/{key}", b"x", PUBLIC)
    await play.ok("PUT", "/box?policy", policy(statement("*")))
    await play.ok("PUT", "/webhdfs/v1/box/a?op=SETPERMISSION&permission=640&user.name=root", headers=UNSIGNED)
    reply = await visit(play, "/box/a")
    assert reply.error == DENIED and b"root" not in reply.body
    await play.ok("PUT", "/webhdfs/v1/box?op=RENAME&destination=/moved&user.name=root", headers=UNSIGNED)
    await play.ok("GET", "/moved/b")
    assert (await visit(play, "/moved/b")).error == DENIED


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_policy_is_read_as_editors_save_it(encoding):
    one = statement(Principal={"AWS": ["*"]}, Action=["S3:GETOBJECT", "s3:ListBucket"], Resource=[ARN, f"{ARN}/é"], Sid="")
    rules = policies.parse("box", json.dumps({"Statement": one}, ensure_ascii=False).encode(encoding))
    assert (rules.reads, rules.lists) == (("é",), ("*",))


def test_a_policy_that_would_not_be_enforced_is_refused():
    for document, status in (
        (policy(statement(), statement("pub/secret/*", Effect="Deny")), 501),
        (policy(statement(Principal={"AWS": "arn:aws:iam::1:user/bob"})), 501),
        (policy(statement(Action="s3:*")), 501),
        (policy(statement(Condition={"Bool": {"aws:SecureTransport": True}})), 501),
        (policy(statement(Action="s3:ListBucket", Resource=ARN, Condition={"StringNotLike": {"s3:prefix": "a"}})), 501),
        (policy(statement("*.png")), 501),
        (policy(statement("${aws:username}/*")), 501),
        (policy(statement(NotResource=f"{ARN}/pub/secret")), 400),
        (policy(statement(Resource=f"{ARN}2/*")), 400),
        (policy(statement(Resource=ARN)), 400),
        (policy(statement("\ud800")), 400),
        (policy(statement()).replace(b'"Effect"', b'"Effect": "Deny", "Effect"'), 400),
        (b"[" * 20_000, 400),
        (b"", 400),
    ):
        with pytest.raises(S3Error) as caught:
            policies.parse("box", document)
        assert caught.value.status == status, document


@s3_story()
async def test_a_bucket_stays_private_when_it_gets_its_name_back(play):
    await play.ok("PUT", "/box/a", b"x", PUBLIC)
    await play.ok("PUT", "/box?acl", headers=PUBLIC)
    await play.ok("PUT", "/box?policy", policy(statement()))
    await play.do("PUT", "/box", "RENAME", destination="/moved")
    await play.ok("PUT", "/moved/pub/secret")
    await play.do("PUT", "/moved", "RENAME", destination="/box")
    for target in ("/box", "/box/a", "/box/pub/secret"):
        assert (await visit(play, target)).error == DENIED


@s3_story()
async def test_the_reserved_name_of_a_private_object_is_not_public(play):
    for key in ("a", "a/", "a//b", "/b"):
        await play.ok("PUT", f"/box/{key}", b"classified")
    patterns = ["a.*", "a/.*", ".*"]
    listing = statement(Action="s3:ListBucket", Resource=ARN, Condition={"StringLike": {"s3:prefix": patterns}})
    await play.ok("PUT", "/box?policy", policy(listing, *map(statement, patterns)))
    for name in ("a.loggos-object", "a/.loggos-object", "a/.loggos-empty/b", ".loggos-empty/b"):
        assert await play.get(f"/box/{name}") == b"classified"
        for spelling in (name, f"{name}/", name[:-1], name[:4]):
            assert (await visit(play, f"/box/{spelling}")).status == 404
            for delimiter in ("", "/"):
                assert (await visit(play, f"/box?list-type=2&prefix={spelling}&delimiter={delimiter}")).all("KeyCount") == ["0"]


@s3_story()
async def test_an_acl_counts_only_under_the_key_for_which_it_was_set(play):
    await play.ok("PUT", "/old")
    for target in ("/old/a", "/box/b", "/box/folder/c"):
        await play.ok("PUT", target, b"x", PUBLIC)
    for source, target in ("/old/a", "/box/a"), ("/box/b", "/box/renamed"), ("/box/folder", "/box/moved"):
        await play.do("PUT", source, "RENAME", destination=target)
    for key in ("a", "renamed", "moved/c"):
        assert (await visit(play, f"/box/{key}")).error == DENIED
        assert (await play.ok("GET", f"/box/{key}?acl")).all("Permission") == ["FULL_CONTROL"]
    await play.do("PUT", "/box/renamed", "RENAME", destination="/box/b")
    await play.ok("PUT", "/box/b/below")  # This renames the file, but its key stays.
    assert (await visit(play, "/box/b")).body == b"x"
