"""A service that has finished its own rollout, and crashes while its release waits for another."""

import pytest

from loggos.fleet.state.applications import Deploy
from loggos.fleet.state.commands import EndTrial
from tests.fleet.controller.test_trials import crash
from tests.fleet.machine.test_releases import SETTLE, Shop, shop


@pytest.mark.parametrize(("worker", "states"), [("serve 2", "done failed"), ("serve", "done done")])
def test_a_crash_fails_the_release_only_if_that_has_changed_the_service(worker, states):
    world = Shop()
    world.deploy()
    world.ends_trials = False
    world.settle(Deploy(shop(web="serve 2", worker=worker)))
    task = world.open("shop.worker")[-1]
    world.propose(EndTrial(task.node, task.epoch, task.id, 0, ""))
    world.run(SETTLE)
    assert world.workload("shop.worker").stable == task.revision
    crash(world, task)
    world.ends_trials = True
    world.run(SETTLE)
    assert world.states() == states
    assert [each.revision for each in world.open("shop.worker")] == [1]
