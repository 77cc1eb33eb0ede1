"""What the controller does for `loggos fleet restart` and `exec`, with fake agents."""

import pytest

from loggos.fleet.controller.plan import SESSION_KEPT_MS
from loggos.fleet.controller.runs import SESSION_PENDING_MS_MAX
from loggos.fleet.specs.workloads import Session
from loggos.fleet.state.commands import Evict, Restart
from tests.fleet.machine.world import World, batch, service

SESSION = batch(command="work", is_temporary=True, session=Session("api"))


@pytest.mark.parametrize(
    ("fields", "least"), [({}, 1), ({"count": 3}, 3), ({"is_exclusive": True}, 0), ({"is_on_every_node": True, "port": 80}, 2)]
)
def test_a_restart_replaces_each_replica_once_while_the_others_serve(fields, least):
    world = World()
    world.apply(service(**fields), ticks=30)
    old = {task.id for task in world.serving()}
    world.do(Restart(("api",)))
    for _ in range(90):
        world.run(1)
        assert len(world.serving()) >= least
    assert len({task.id for task in world.serving()} - old) == len(old) == len(world.open())
    assert (len(world.machine.tasks), world.workload().revision) == (2 * len(old), 1)


def test_an_evicted_session_is_not_repeated():
    world = World()
    world.apply(SESSION, ticks=3)
    [task] = world.open("job")
    world.do(Evict(task.node, task.epoch, task.id, task.term, "room"))
    world.run(10)
    assert len(world.machine.tasks) == 1 and not world.machine.active_runs_of("job")


def test_a_session_that_finds_no_node_is_dropped():
    world = World(0)
    world.apply(SESSION, ticks=2)
    for wait_ms in (SESSION_PENDING_MS_MAX, SESSION_KEPT_MS):
        world.pass_time(wait_ms)
        world.run(3)
    assert not len(world.machine.workloads)
