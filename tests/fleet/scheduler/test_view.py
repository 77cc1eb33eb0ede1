"""A scheduler that is built from a view."""

import pytest

from loggos.base.errors import InputError
from loggos.fleet.scheduler.scheduler import Scheduler
from loggos.fleet.scheduler.specs import Job, Node, Placement, Queue, ResourceRequest, TaskId
from loggos.fleet.scheduler.view import FleetView, HeldTask

CPU = ResourceRequest({"cpu": 1})
NODES = (Node("old", {"cpu": 4}, open=False), Node("new", {"cpu": 4}))


def held(number, node, **fields):
    return HeldTask(TaskId("api", number), Placement(node), **fields)


@pytest.mark.parametrize(("fields", "moves"), [({}, 1), ({"is_ready": False}, 0), ({"is_stopping": True}, 0)])
def test_a_task_counts_as_disrupted_until_it_is_ready(fields, moves):
    tasks = [held(0, "new", **fields), held(1, "old"), held(2, "old")]
    view = FleetView(NODES, [Job("api", CPU, 3, disruptions=1)], tasks)
    assert len(Scheduler.of(view).rebalance(0).moved) == moves


def test_no_move_uses_what_a_stopping_task_still_holds():
    jobs = [Job("api", CPU), Job("big", ResourceRequest({"cpu": 4}))]
    tasks = [held(0, "old"), HeldTask(TaskId("big", 0), Placement("new"), is_stopping=True)]
    assert not Scheduler.of(FleetView(NODES, jobs, tasks)).rebalance(0).moved


def test_a_port_is_no_part_of_a_queues_share():
    jobs = [Job("web", ResourceRequest({"cpu": 1}, ports=(80,)), queue="a"), Job("a", CPU, 9, "a"), Job("b", CPU, 9, "b")]
    view = FleetView([Node("one", {"cpu": 8})], jobs, queues=[Queue("a"), Queue("b")])
    assert sum(placed.task.job == "b" for placed in Scheduler.of(view).step((), 0).placed) == 4


@pytest.mark.parametrize("tasks", [[held(0, "gone")], [held(1, "new")], [held(0, "new"), held(0, "old", is_stopping=True)]])
def test_a_view_that_contradicts_itself_is_refused(tasks):
    with pytest.raises(InputError):
        Scheduler.of(FleetView(NODES, [Job("api", CPU)], tasks))
