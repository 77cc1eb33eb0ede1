"""A singleton with `with_proxy` runs on a node whose proxy serves. `World.check` asserts that it never runs twice."""

import pytest

from loggos.fleet.managed.names import PROXY
from loggos.fleet.state.table_rows import Cause, Condition, Exit
from tests.fleet.machine.world import World, service

ADDRESS = service("address", is_exclusive=True, follows_proxy=True)


def node_of_address(world):
    (task,) = world.open("address")
    assert task.is_published
    return task.node


def hang_proxies(world, *nodes):
    world.hung = {task.id for task in world.open(PROXY) if task.node in nodes}
    world.run(6)


@pytest.fixture
def world():
    world = World()
    world.level = 8
    world.apply(service(PROXY, is_on_every_node=True), ticks=4)
    world.apply(ADDRESS, ticks=4)
    assert node_of_address(world) == 1
    return world


def test_it_leaves_a_proxy_that_fails_and_does_not_move_back(world):
    hang_proxies(world, 1, 2)
    assert node_of_address(world) == 3
    hang_proxies(world)
    assert node_of_address(world) == 3


def test_a_node_on_which_it_cannot_start_is_passed_over(world):
    world.hosts[2].failure = Exit(Cause.NOT_STARTED, detail="no such file")
    hang_proxies(world, 1)
    world.run(20)
    assert node_of_address(world) == 3


def test_it_stays_while_no_proxy_serves(world):
    (task,) = world.open("address")
    hang_proxies(world, 1, 2, 3)
    assert [each.id for each in world.open("address")] == [task.id]


@pytest.mark.parametrize("leave", [lambda world: world.silence(1), lambda world: world.report(1, Condition.STOPPING)])
def test_its_successor_avoids_a_proxy_that_fails(world, leave):
    hang_proxies(world, 2)
    leave(world)
    world.run(45)
    assert node_of_address(world) == 3
