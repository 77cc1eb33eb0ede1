"""Lifecycle rules from the request to the scan. objects/test_expiry.py has the races, and the seeds have the faults."""

import asyncio
from email.utils import formatdate

from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.lifecycle import DAY_MS
from tests.files.objects.client import upload_parts
from tests.files.objects.rules import A_DAY, ABORT, LONG_AGO, lifecycle, prefix, rule, tag
from tests.files.objects.test_upkeep import restart_data_process
from tests.files.s3.kit import s3_story

SIZES = "<ObjectSizeGreaterThan>1</ObjectSizeGreaterThan><ObjectSizeLessThan>3</ObjectSizeLessThan>"
OF_VERSIONS = (
    "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>"
)
REFUSED = {
    "MalformedXML": [
        "",
        rule(status="enabled"),
        rule("logs/"),
        rule(prefix("a") + tag("k", "v")),
        rule(prefix("a"), prefix("b") + A_DAY),
        rule("", tag("k", "v") + A_DAY),
        rule("", A_DAY * 2),
        rule("", LONG_AGO.replace("<Date>", "<Days>1</Days><Date>")),
        rule() * 1001,
    ],
    "InvalidArgument": [
        *[rule("", A_DAY.replace("1", days)) for days in ("0", "-1", "")],
        rule("", LONG_AGO.replace("T00", "T01")),
        rule("", f"<ID>a</ID>{A_DAY}") * 2,
        rule("", f"<ID>{'a' * 256}</ID>{A_DAY}"),
    ],
    "InvalidRequest": [rule("", ""), rule(tag("k", "v"), ABORT), rule(f"<And>{SIZES.replace('1', '3')}</And>")],
    "NotImplemented": [rule("<Suffix>a</Suffix>"), rule("", "<Transition><StorageClass>GLACIER</StorageClass></Transition>")],
}


def jump(play, milliseconds):
    for each in (*play.cluster.hosts, play.ports):
        each.clock.jump(milliseconds)


async def left_by(play, *rules, **options):
    await play.ok("PUT", "/box?lifecycle", lifecycle(*rules), **options)
    await asyncio.sleep(1)
    return (await play.ok("GET", "/box", **options)).all("Key")


@s3_story()
async def test_rules_are_read_back_as_sent_and_doubtful_ones_are_refused(play):
    rules = f"<Rule><ID>a &amp; b</ID>{prefix('a')}<Status>Enabled</Status>{A_DAY}</Rule>"
    await play.ok("PUT", "/box?lifecycle", lifecycle(rules, rule("", A_DAY.replace("1", "2147483647"))))
    for code, examples in REFUSED.items():
        for example in examples:
            assert (await play.s3("PUT", "/box?lifecycle", lifecycle(example))).error[1] == code, example
    reply = await play.ok("GET", "/box?lifecycle")
    assert rules.encode() in reply.body and len(reply.all("ID")) == 2
    assert reply.headers["x-amz-transition-default-minimum-object-size"] == "all_storage_classes_128K"
    date = formatdate((play.ports.clock.wall_ms() // DAY_MS + 2) * 86_400, usegmt=True)
    for method in ("PUT", "GET", "HEAD"):
        assert (await play.ok(method, "/box/a")).headers["x-amz-expiration"] == f'expiry-date="{date}", rule-id="a%20%26%20b"'
        assert "x-amz-expiration" not in (await play.ok(method, "/box/b")).headers
    await play.ok("DELETE", "/box?lifecycle")
    assert (await play.s3("GET", "/box?lifecycle")).error == (404, "NoSuchLifecycleConfiguration")


@s3_story()
async def test_a_rule_deletes_only_what_all_its_filters_select(play):
    for key, size, tags in (("a1", 1, "k=v"), ("a2", 2, "k=v&l"), ("a3", 3, "k=v"), ("aw", 2, "k=w"), ("b", 2, "k=v")):
        await play.ok("PUT", f"/box/{key}", bytes(size), {"x-amz-tagging": tags})
    jump(play, 2 * DAY_MS)
    rules = rule(f"<And>{prefix('a')}{tag('k', 'v')}{SIZES}</And>"), rule(status="Disabled"), rule("", OF_VERSIONS)
    assert await left_by(play, *rules) == ["a1", "a3", "aw", "b"]


@s3_story()
async def test_keys_of_every_shape_expire(play):
    for key, body in (("a", b"x"), ("a/b", b"x"), ("c//d", b"x"), ("e/", b""), ("e/f", b""), ("g/", b"x"), ("h/", b"")):
        await play.ok("PUT", f"/box/{key}", body)
    await play.put("/box/of/webhdfs", b"x")
    assert await left_by(play, rule("", LONG_AGO)) == []


@s3_story()
async def test_the_hourly_scan_expires_objects_and_uploads_after_a_restart(play):
    await asyncio.gather(*[play.ok("PUT", f"/box/a/{number}") for number in range(70)])  # more than a page
    for key in ("a/old", "b"):
        await upload_parts(play, f"/box/{key}", b"x")
    assert len(await left_by(play, rule(prefix("a/"), A_DAY + ABORT))) == 70
    jump(play, 3 * DAY_MS - play.host(1).clock.wall_ms() % 3_600_000 - 10_000)
    await play.ok("PUT", "/box/a/young")
    await upload_parts(play, "/box/a/young")
    await restart_data_process(play)
    await asyncio.sleep(11)
    assert (await play.ok("GET", "/box")).all("Key") == ["a/young"]
    assert (await play.ok("GET", "/box?uploads")).all("Key") == ["a/young", "b"]


@s3_story()
async def test_an_interrupted_scan_resumes_at_its_position_and_then_starts_over(play):
    rules = lifecycle(*[rule(prefix(f"{number:03}"), LONG_AGO) for number in range(300)])  # Each prefix takes a page.
    await play.ok("PUT", "/box/299")
    await play.ok("PUT", "/box?lifecycle", rules)
    await play.until(lambda: (scan := play.machine.expiry.last_scan()) and scan.after)
    await restart_data_process(play)
    await play.ok("PUT", "/box/000")
    await play.ok("HEAD", "/box/299")
    await play.ok("PUT", "/box?lifecycle", rules)
    await play.until(lambda: play.machine.tree.resolve(["box", "299"]).node is None, within_s=3)
    await play.until(lambda: play.machine.tree.resolve(["box", "000"]).node is None)


def test_a_rule_deletes_only_what_its_author_could_and_logs_the_rest(caplog):
    @s3_story()
    async def scenario(play):
        await play.do("PUT", "/box", "SETPERMISSION", permission="1777")
        await play.ok("PUT", "/box/of-root")
        await play.ok("PUT", "/box/of-eve", user="eve")
        assert await left_by(play, rule("", LONG_AGO), user="eve") == ["of-root"]

    scenario()
    [warning] = [each for each in caplog.records if "lifecycle rules cannot" in each.msg]
    assert warning.args["failed"] == 1 and "of-root" in warning.args["reason"]


@s3_story(nodes=3)
async def test_a_leader_that_scans_with_a_clock_that_is_ahead_deletes_nothing(play):
    await play.ok("PUT", "/box/k")
    leader = play.cluster.leader()
    for each in (leader, play.ports):
        each.clock.jump(365 * DAY_MS)
    assert await left_by(play, rule(), at=play.cluster.hosts.index(leader) + 1) == ["k"]


@s3_story()
async def test_the_age_of_a_restored_object_counts_from_its_restore(play):
    for key in ("old", "restored"):
        await play.ok("PUT", f"/box/{key}")
    jump(play, 2 * DAY_MS)
    await play.do("PUT", "/box/restored", "RESTORES3METADATA", stored.encode({}))
    assert (await play.request("PUT", "/box", "RESTORES3METADATA", stored.encode({stored.LIFECYCLE: b"?"}))).status == 400
    assert await left_by(play, rule()) == ["restored"]
