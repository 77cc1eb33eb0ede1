"""Only an application that was created as a preview expires, and it gets its secrets with its release."""

import pytest
from msgspec.structs import replace

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.specs.levels import RELEASES_LEVEL
from loggos.fleet.specs.workloads import SecretRef, VolumeSpec
from loggos.fleet.state.applications import Deploy, Environment, StopApplication
from loggos.fleet.state.commands import Stop
from loggos.operations.problems.workloads import removal_problems
from tests.fleet.machine.test_releases import Shop
from tests.fleet.machine.world import service

NAME = "shop-preview-a"
PREVIEW = Environment("shop", "preview", "a", "shop-preview", lifetime_ms=3_600_000)
YEAR_MS = 365 * 24 * 3_600_000


class Previews(Shop):
    level = RELEASES_LEVEL
    wall_error_ms = 0

    def _next(self) -> tuple[Index, Stamps]:
        index, stamps = super()._next()
        return index, stamps._replace(wall_ms=stamps.wall_ms + self.wall_error_ms)

    def exists_after(self, ms):
        self.pass_time(ms)
        self.run(10)
        return NAME in self.machine.applications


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
    world.pass_time(PREVIEW.lifetime_ms)
    (late,) = world.plan()
    assert world.settle(deploy()) == 1 and expiry_ms(world) > first_ms
    assert not world.propose(late).is_done
    world.settle(StopApplication(NAME))
    assert world.exists_after(PREVIEW.lifetime_ms // 2) and not world.exists_after(PREVIEW.lifetime_ms // 2)
    assert list(world.machine.applications.keys()) == ["shop"] and NAME in world.machine.destructions


@pytest.mark.parametrize(("at_apply_ms", "later_ms"), [(-YEAR_MS, 0), (0, YEAR_MS), (YEAR_MS, 0)])
def test_a_wrong_wall_clock_does_not_change_a_preview_s_lifetime(at_apply_ms, later_ms):
    world = Previews()
    world.wall_error_ms = at_apply_ms
    world.settle(deploy())
    world.wall_error_ms = later_ms
    assert world.exists_after(PREVIEW.lifetime_ms // 2) and not world.exists_after(PREVIEW.lifetime_ms // 2)


@pytest.mark.parametrize("wall_error_ms", [0, -YEAR_MS, YEAR_MS])
def test_an_expiry_that_would_be_rejected_waits_and_is_a_problem(wall_error_ms):
    world = Previews()
    world.wall_error_ms = wall_error_ms
    key = f"{NAME}.KEY"
    world.settle(deploy(copies=((key, b"one"),)))
    world.apply(service("edge", secrets=(SecretRef(key),)))
    due_ms = world.machine.applications[NAME].environment.expires_ms
    assert not list(removal_problems(world.machine, due_ms - 1))
    assert world.exists_after(YEAR_MS)
    (found,) = removal_problems(world.machine, due_ms)
    assert found.problem.key == f"removal_stuck:{NAME}" and "edge receives the secret" in found.problem.cause
    world.do(Stop("edge", is_removed=True))
    assert not world.exists_after(0) and not list(removal_problems(world.machine, world.now_ms))


@pytest.mark.parametrize("environment", [None, Environment("shop", "preview-a", lifetime_ms=1, expires_ms=1)])
def test_an_application_or_its_data_never_becomes_a_preview(environment):
    world = Previews()
    world.settle(deploy(environment, volumes=(VolumeSpec("data"),)))
    assert "is an application that is no preview" in refusal(world, deploy())
    assert world.exists_after(YEAR_MS)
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
