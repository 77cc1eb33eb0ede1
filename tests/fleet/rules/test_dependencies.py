"""What may be used, and the order in which services and their users start and stop."""

import pytest
from msgspec.structs import replace

from loggos.base.events import NodeMaintenanceChanged
from loggos.fleet.api.diagnosis import diagnose
from loggos.fleet.api.workload_rows import rows_of
from loggos.fleet.rules.dependencies import is_coming_up
from loggos.fleet.state.applications import Deploy, StopApplication
from loggos.fleet.state.commands import Apply, Stop
from loggos.fleet.state.table_rows import Condition, TaskState
from tests.fleet.machine.test_releases import Shop, shop
from tests.fleet.machine.world import WALL_MS, World, batch, service


def deployment(version=1, redis="serve", used="shop.redis", **settings):
    specs = shop(version, extra=[service("shop.redis", redis)], **settings)
    return Deploy(tuple(spec if spec.name == "shop.redis" else replace(spec, uses=(used,)) for spec in specs))


def why(world, name):
    return " ".join(each.what for each in diagnose(rows_of(world.machine, world.workload(name)), WALL_MS))


@pytest.mark.parametrize(
    ("uses", "reason"),
    [(["none"], "no service"), (["job"], "is a task"), (["api"], "itself"), (["web"], "through web"), (["a-b", "a_b"], "taken")],
)
def test_mistakes_are_rejected(uses, reason):
    world = World()
    world.apply(service(), batch(), service("web", uses=("api",)), service("a-b"), service("a_b"))
    assert reason in world.propose(Apply((service(uses=tuple(uses)),))).reason


def test_a_release_cannot_use_what_it_removes():
    world = Shop()
    world.settle(deployment())
    assert "no service" in world.propose(Deploy(deployment().specs[:-1])).reason


def test_the_first_release_command_waits_for_what_it_uses():
    world = Shop()
    world.settle(deployment(redis="unready"), 5)
    assert world.view(1).progress == "waiting for shop.redis, which has no ready replica"
    world.run(30)
    assert "shop.redis failed" in world.view(1).failure
    assert not world.attempts() and not world.replicas()
    world.settle(deployment())
    assert world.states() == "failed done"


def test_a_service_that_runs_changes_only_after_the_command():
    world = Shop()
    world.settle(deployment())
    before = world.serving("shop.redis")
    world.settle(deployment(2, release="false"))
    assert world.serving("shop.redis") == before


def test_a_stopped_application_stays_stopped_if_its_command_fails():
    world = Shop()
    world.settle(deployment())
    world.settle(StopApplication("shop"))
    world.settle(deployment(2, release="false"))
    assert world.attempts() == 2
    assert not world.open("shop.redis")


def test_an_earlier_release_leaves_what_the_command_of_the_next_uses():
    world = Shop()
    world.deploy()
    world.deploy(2, ticks=3)
    world.settle(deployment(3, release="migrate"))
    assert world.states() == "done done preparing"
    assert world.serving("shop.redis")


def test_a_release_follows_a_service_outside_its_application():
    world = Shop()
    world.apply(service("cache"))
    world.settle(deployment(used="cache"), 4)
    assert world.attempts()
    world.run(20)
    world.do(Stop("cache"))
    world.settle(deployment(2, used="cache"))
    assert "uses cache, which is stopped" in world.view(2).failure
    assert "It uses cache, which is stopped." in why(world, "shop.web")


@pytest.mark.parametrize(
    "stop",
    [
        lambda world: world.do(StopApplication("shop")),
        lambda world: world.event(NodeMaintenanceChanged(1, True)),
        lambda world: world.report(1, Condition.STOPPING),
    ],
    ids=["stop", "maintenance", "shutdown"],
)
def test_users_stop_first(stop):
    world = Shop(1)
    world.settle(deployment())
    [redis] = world.serving("shop.redis")
    world.has_long_job = True
    stop(world)
    world.run(30)
    assert world.machine.tasks[redis.id].state is TaskState.DRAINING
    assert "the tasks that use it" in why(world, "shop.redis")
    world.has_long_job = False
    world.run(2)
    assert world.machine.tasks[redis.id].state is TaskState.ENDED


def test_users_wait_for_a_service_that_starts_but_not_for_a_silent_node():
    world = World(1)
    world.apply(service(), ticks=1)
    assert is_coming_up(world.machine, "api")
    world.silence(1)
    assert not is_coming_up(world.machine, "api")
