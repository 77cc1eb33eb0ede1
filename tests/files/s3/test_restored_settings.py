"""A restore stores only the settings that every node can read."""

from loggos.files.namespace import object_metadata as stored
from loggos.files.objects.public import Rules
from loggos.node.startup import MemberComponents
from loggos.node.state_machine_registry import StateMachineRegistry
from tests.files.s3.kit import s3_story


async def is_restored(play, path, name, value):
    return (await play.ask("PUT", path, "RESTORES3METADATA", stored.encode({name: value}))).status == 200


@s3_story()
async def test_a_damaged_setting_is_refused(play):
    for name in (stored.POLICY, stored.BUCKET_ACL, stored.OBJECT_ACLS, stored.BUCKET_TAGS, stored.OWNERSHIP):
        assert not await is_restored(play, "/box", name, b"\xff"), name
    assert not await is_restored(play, "/box", stored.RESTORED, b"9" * 5_000)
    assert await is_restored(play, "/box", stored.POLICY, stored.encode(Rules("box")))


class EarlierRegistry(StateMachineRegistry):
    levels = range(StateMachineRegistry.levels[0], 7)


@s3_story(member=MemberComponents(registry=EarlierRegistry))
async def test_public_access_waits_for_the_upgrade(play):
    """An append drops an ACL and a rename drops a policy, but not on a node of the release before."""
    await play.ok("PUT", "/box/a")
    assert (await play.s3("DELETE", "/box?tagging")).status == 503
    public = stored.ObjectMetadata(headers=((stored.ACL_HEADER, "public-read"),))
    assert not await is_restored(play, "/box/a", stored.METADATA, stored.encode(public))
    assert not await is_restored(play, "/box", stored.POLICY, stored.encode(Rules("box")))
    assert await is_restored(play, "/box/a", stored.METADATA, stored.encode(stored.ObjectMetadata()))
