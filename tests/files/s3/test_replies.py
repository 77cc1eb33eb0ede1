"""Details of replies that the comparison in tests/interop/minio also checks, here without MinIO."""

from tests.files.s3.kit import s3_story


@s3_story()
async def test_not_modified_has_only_the_headers_that_guide_a_cache(play):
    kept = {"cache-control": "max-age=60", "expires": "Fri, 01 Jan 2100 00:00:00 GMT"}
    dropped = {"content-encoding": "gzip", "content-language": "de", "x-amz-meta-colour": "red"}
    await play.ok("PUT", "/box/k", b"x", {**kept, **dropped, "x-amz-tagging": "a=1"})
    reply = await play.s3("GET", "/box/k", headers={"If-None-Match": "*"})
    assert reply.status == 304
    assert kept.items() <= reply.headers.items() and {"etag", "last-modified"} <= reply.headers.keys()
    assert not reply.headers.keys() & {*dropped, "x-amz-tagging-count"}


@s3_story()
async def test_a_part_number_that_no_object_can_have_is_an_invalid_argument(play):
    await play.ok("PUT", "/box/k", b"x")
    for number in (0, 10_001):
        assert (await play.s3("GET", f"/box/k?partNumber={number}")).error == (400, "InvalidArgument")


@s3_story()
async def test_a_deleted_public_object_does_not_make_the_policy_status_public(play):
    await play.ok("PUT", "/box/k", b"x", {"x-amz-acl": "public-read"})
    await play.ok("DELETE", "/box/k")
    assert (await play.ok("GET", "/box?policyStatus")).all("IsPublic") == ["false"]


@s3_story()
async def test_parameters_that_ask_for_nothing_are_accepted_in_a_write(play):
    for query in ("versionId=NULL", "x-id="):
        await play.ok("PUT", f"/box/a?{query}")


@s3_story()
async def test_invalid_settings_get_the_codes_of_amazon(play):
    acl = (await play.ok("GET", "/box?acl")).body
    ownership = b"<OwnershipControls><Rule><ObjectOwnership>Nobody</ObjectOwnership></Rule></OwnershipControls>"
    enforced = {"x-amz-acl": "public-read", "x-amz-object-ownership": "BucketOwnerEnforced"}
    cases = [
        ("MissingSecurityHeader", "/box?acl"),
        ("UnexpectedContent", "/box?acl", acl, {"x-amz-acl": "private"}),
        ("MalformedACLError", "/box?acl", acl[:-1]),
        ("MalformedACLError", "/box?acl", acl.replace(b"FULL_CONTROL", b"SOME")),
        ("MalformedXML", "/box?ownershipControls", ownership),
        ("InvalidBucketAclWithObjectOwnership", "/other", b"", enforced),
        ("InvalidArgument", "/box/a", b"", {"x-amz-tagging": "k=1&k=2"}),
    ]
    assert [(await play.s3("PUT", *request)).error for _, *request in cases] == [(400, code) for code, *_ in cases]
