"""Only an application that was created as a preview expires, and it gets its secrets with its release."""

import pytest
from msgspec.structs import replace

from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.agent.previews import expired_previews
from loggos.fleet.applications import Deploy, Environment, StopApplication
from loggos.fleet.spec_levels import RELEASES_LEVEL
from loggos.fleet.workloads import SecretRef, VolumeSpec
from tests.fleet.machine.test_releases import Shop
from tests.fleet.machine.world import service

NAME = "shop-preview-a"
PREVIEW = Environment("shop", "preview", "a", "shop-preview", lifetime_ms=3_600_000)
NEVER_MS = 1 << 62


class Previews(Shop):
    level = RELEASES_LEVEL


def deploy(environment=PREVIEW, copies=(), **settings):
    spec = replace(service(f"{NAME}.web"), application=NAME, inherits_secrets=True, **settings)
    return Deploy((spec,), environment=environment, copies=copies)


def refusal(world, command):
    with pytest.raises(CommandRejectedError) as raised:
        world.machine.checked_deployment(command)
    return str(raised.value)


def expiry_ms(world):
    return world.machine.applications[NAME].environment.expires_wall_ms


def test_each_apply_postpones_the_expiry_even_one_that_was_decided():
    world = Previews()
    world.deploy()
    world.settle(deploy())
    first_ms = expiry_ms(world)
    assert expired_previews(world.machine, first_ms - 1) == []
    (late,) = expired_previews(world.machine, first_ms)
    assert world.settle(deploy()) == 1 and expiry_ms(world) > first_ms
    assert late.term != world.machine.applications[NAME].term
    world.settle(StopApplication(NAME))
    (command,) = expired_previews(world.machine, NEVER_MS)
    world.settle(command)
    assert list(world.machine.applications.keys()) == ["shop"] and NAME in world.machine.destructions


@pytest.mark.parametrize("environment", [None, Environment("shop", "preview-a", lifetime_ms=1, expires_wall_ms=1)])
def test_an_application_or_its_data_never_becomes_a_preview(environment):
    world = Previews()
    world.settle(deploy(environment, volumes=(VolumeSpec("data"),)))
    assert "is an application that is no preview" in refusal(world, deploy())
    assert expired_previews(world.machine, NEVER_MS) == []
    world.settle(StopApplication(NAME, is_removed=True))
    assert "there is data of an earlier" in refusal(world, deploy())


def test_only_its_own_branch_changes_a_preview():
    world = Previews()
    world.settle(deploy())
    for other in None, Environment("shop", "preview-a"), replace(PREVIEW, branch="A"):
        assert "is the preview of the branch a" in refusal(world, deploy(other))
    assert "lacks the name, the buckets" in refusal(world, deploy(bucket="shop-uploads"))


def test_copied_secrets_are_part_of_one_release():
    world = Previews()
    key = f"{NAME}.KEY"
    for number, sealed in enumerate([b"one", b"two", b""], 1):
        command = deploy(copies=((key, sealed),), secrets=(SecretRef(key, variable="KEY"),) if number == 1 else ())
        predicted = world.machine.checked_deployment(command)
        assert world.settle(command) == number
        assert predicted == [world.machine.spec_of(world.workload(f"{NAME}.web"))]
        assert [world.machine.secrets[key, each.version].sealed for each in predicted[0].secrets] == [sealed] * bool(sealed)
    assert "only a preview gets copies" in refusal(world, deploy(copies=(("shop.KEY", b"x"),)))
