"""Which git commit a release and its tasks have."""

from loggos.fleet.rules.releases import commit_of_task
from loggos.fleet.state.applications import ChangeSecrets, Deploy, GitCommit
from tests.fleet.machine.test_releases import Shop, shop


def commit(letter, is_dirty=False):
    return GitCommit(letter * 40, f"Change {letter}", "Ann", is_dirty)


def labels(world):
    return {commit_of_task(world.machine, task, world.machine.spec_of(task)) for task in world.replicas()}


def test_a_commit_follows_its_code_through_secrets_and_reverts():
    world = Shop()
    world.settle(Deploy(shop(1), commit=commit("a")))
    world.settle(Deploy(shop(2), commit=commit("b", is_dirty=True)))
    world.settle(ChangeSecrets("shop", (("shop.KEY", b"x"),)))
    assert labels(world) == {"b" * 40 + "-dirty"}
    world.revert(1)
    assert [world.view(number).commit.digest[0] for number in (1, 2, 3, 4)] == list("abba")
    assert labels(world) == {"a" * 40}


def test_another_commit_of_the_same_code_is_recorded_and_restarts_nothing():
    world = Shop()
    world.settle(Deploy(shop(), commit=commit("a")))
    before = world.replicas()
    numbers = [world.settle(Deploy(shop(), commit=each)) for each in (commit("a"), None, commit("b"))]
    assert numbers == [1, 1, 2]
    assert (world.view(2).commit, world.view(2).command, world.replicas()) == (commit("b"), "skipped", before)
