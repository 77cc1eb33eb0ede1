"""Replays public reports on other S3 servers' policies, lifecycle rules, tags, overlapping keys and host names."""

from loggos.files.namespace.lifecycle import DAY_MS
from tests.files.objects.rules import A_DAY, rule, tag, tagging
from tests.files.s3.kit import s3_story
from tests.files.s3.test_lifecycle import jump, left_by
from tests.files.s3.test_public_reads import ARN, DENIED, PUBLIC, policy, statement, visit


@s3_story()
async def test_a_downloadable_prefix_does_not_open_the_listing_of_its_bucket(play):
    """https://github.com/minio/minio/issues/2379"""
    for key in ("private/a", "pub", "pub/a", "pub0"):
        await play.ok("PUT", f"/box/{key}")
    listing = statement(Action="s3:ListBucket", Resource=ARN, Condition={"StringEquals": {"s3:prefix": ["pub/"]}})
    await play.ok("PUT", "/box?policy", policy(statement(), listing))
    assert (await visit(play, "/box?prefix=pub/&marker=a")).all("Key") == ["pub/a"]
    for query in ("", "prefix=pub", "Prefix=pub/", "marker=pub/"):
        assert (await visit(play, f"/box?{query}")).error == DENIED


@s3_story()
async def test_a_way_to_publish_one_object_works_or_is_refused(play):
    """https://github.com/rustfs/rustfs/issues/1874"""
    await play.ok("PUT", "/box/a", b"x", PUBLIC)
    assert (await visit(play, "/box/a")).body == b"x"
    by_tag = statement("*", Condition={"StringEquals": {"s3:ExistingObjectTag/open": "true"}})
    assert (await play.s3("PUT", "/box?policy", policy(by_tag))).status == 501


@s3_story()
async def test_a_lengthened_rule_protects_the_objects_written_before(play):
    """https://github.com/seaweedfs/seaweedfs/issues/11183"""
    longer = rule("", A_DAY.replace("1", "30"))
    await left_by(play, rule())
    await play.ok("PUT", "/box/a")
    await left_by(play, longer)
    jump(play, 3 * DAY_MS)
    assert await left_by(play, longer) == ["a"]


@s3_story()
async def test_a_rule_with_two_tags_and_no_prefix_needs_both_in_any_order(play):
    """https://github.com/minio/minio/issues/9769"""
    for key, tags in (("d/both", "z=2&m=0&a=1"), ("d", "a=1"), ("swapped", "a=2&z=1")):
        await play.ok("PUT", f"/box/{key}", b"", {"x-amz-tagging": tags})
    jump(play, 2 * DAY_MS)
    assert await left_by(play, rule(f"<And>{tag('z', 2)}{tag('a', 1)}</And>")) == ["d", "swapped"]


@s3_story()
async def test_the_tags_in_a_header_are_decoded_and_need_no_value(play):
    """https://github.com/seaweedfs/seaweedfs/issues/7040 and https://github.com/versity/versitygw/issues/1216"""
    for header, values in (("at=1%2014%3A40%2B1", ["1 14:40+1"]), ("k", [""]), ("&&", []), ("k=v&l", ["v", ""])):
        await play.ok("PUT", "/box/a", b"", {"x-amz-tagging": header})
        assert (await play.ok("GET", "/box/a?tagging")).all("Value") == values


@s3_story()
async def test_a_bucket_tag_with_an_illegal_character_is_refused(play):
    """https://github.com/versity/versitygw/issues/1579"""
    for key in ("a&amp;b", "a\tb"):
        assert (await play.s3("PUT", "/box?tagging", tagging((key, "v")))).error == (400, "InvalidTag")


@s3_story()
async def test_an_object_hides_no_prefix_and_a_prefix_ends_with_its_keys(play):
    """https://github.com/minio/minio/issues/15504 and https://github.com/seaweedfs/seaweedfs/issues/9810"""
    for key in ("d/d", "d"):
        await play.ok("PUT", f"/box/{key}", key.encode())
    assert (await play.ok("GET", "/box")).all("Key") == ["d", "d/d"]
    await play.ok("DELETE", "/box/d/d")
    reply = await play.ok("GET", "/box?delimiter=/")
    assert (reply.all("Key"), reply.all("CommonPrefixes")) == (["d"], [])


@s3_story()
async def test_a_public_link_names_its_bucket_only_in_the_host(play):
    """https://github.com/seaweedfs/seaweedfs/issues/1510 and https://github.com/minio/minio/issues/7577"""
    await play.ok("PUT", "/box/a.jpg", b"x", PUBLIC)
    for host in ("box.localhost", "box.localhost:8001"):
        assert (await visit(play, "/a.jpg", Host=host)).body == b"x"
        assert (await visit(play, "/box/a.jpg", Host=host)).error == DENIED
