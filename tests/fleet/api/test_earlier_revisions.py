"""Which of a workload's stored revisions the API goes back to."""

from loggos.fleet.managed.names import PROXY
from loggos.fleet.specs.workloads import SecretRef
from loggos.fleet.state.commands import SetSecret, Stop
from tests.fleet.api.test_lent_rights import call, submitter
from tests.fleet.machine.test_releases import Shop, shop
from tests.fleet.machine.world import World, service


def test_a_revert_skips_a_revision_that_has_failed():
    world = World()
    for command in "serve 1", "missing", "serve 3":
        world.apply(service(command=command), ticks=8)
    assert call(world, submitter("alice"), "fleet.revert", name="api").revision == 1


def test_a_stopped_proxy_resumes_with_the_current_certificate():
    world = World()
    world.do(SetSecret("certificate", b"expired"))
    world.apply(service(PROXY, secrets=(SecretRef("certificate"),)))
    world.do(Stop(PROXY))
    world.do(SetSecret("certificate", b"renewed"))
    call(world, submitter("alice"), "fleet.apply", specs=[service(routes=("shop.example.org",))])
    assert world.machine.spec_of(world.workload(PROXY)).secrets == (SecretRef("certificate", 2),)


def test_a_first_release_that_is_applied_again_while_it_waits_creates_nothing():
    world = Shop()
    for action in "created", "unchanged":
        submission = call(world, submitter("alice"), "fleet.apply", specs=shop(release="serve"))
        assert (submission.release, {each.action for each in submission.workloads}) == (1, {action})
