"""Scheduling rounds over the fleet's tables."""

import random

import pytest
from msgspec.structs import replace

from loggos.fleet.managed.names import PROXY
from loggos.fleet.placement.decide import decide
from loggos.fleet.placement.node_loss import NodeLoss, fit_without_each_node
from loggos.fleet.specs.workloads import Kind, LabelConstraint, QueueSpec
from loggos.fleet.state.commands import Evict, Place
from loggos.fleet.state.table_rows import TaskState
from tests.fleet.placement.board import Board


def test_replicas_are_spread_over_nodes_and_crowd_only_when_they_must():
    board = Board(16, 2, 1)
    first, *_ = board.add("api", 3)
    board.round()
    assert board.where("api") == {1: 1, 2: 1, 3: 1}
    assert board.tasks[first].reason == (
        "Node 1 had the fewest tasks of api, and then the lowest load, of the nodes with 1 CPU and 64 MiB free. Next was node 2."
    )
    board.add("api", 4)
    board.round()
    assert board.where("api") == {1: 4, 2: 2, 3: 1}


def test_replicas_are_spread_over_zones_first():
    board = Board()
    for node, zone in enumerate("aaab", 1):
        board.node(node, 4, labels=(("zone", zone),))
    board.add("api", 4, spread="zone")
    board.round()
    assert board.where("api") == {1: 1, 2: 1, 4: 2}


@pytest.mark.parametrize("order", [(0, 1, 2), (1, 2, 0), (2, 1, 0)])
def test_a_rolling_update_ends_evenly_spread_whichever_replica_stops_first(order):
    board = Board(16, 4, 4)
    old = board.add("api", 3)
    board.round()
    for position in order:
        board.add("api", revision=2)
        board.round()
        board.end(old[position])
    assert board.where("api") == {1: 1, 2: 1, 3: 1}


def test_a_replica_avoids_the_nodes_of_earlier_revisions():
    board = Board(16, 2)
    board.add("api")
    board.round()
    board.add("api", revision=2)
    board.round()
    assert board.where("api") == {1: 1, 2: 1}


def test_the_reason_names_what_is_wrong_with_each_node():
    board = Board(1)
    board.node(2, 4, is_live=False)
    board.node(3, 4, is_draining=True)
    board.node(4, 4, taints=("gpu",))
    board.node(5, 4, labels=(("disk", "hdd"),))
    board.add("filler", cpus=0.75, wanted_node=1)
    (task,) = board.add("api", constraints=(LabelConstraint("disk", "!=", ("hdd",)),))
    board.round()
    assert board.tasks[task].reason == (
        "It waits for 1 CPU and 64 MiB. Node 1: only 0.25 CPUs free. Node 2: down. Node 3: draining. "
        "Node 4: the taint gpu is not tolerated. Node 5: disk != hdd does not hold."
    )
    assert board.round() == []
    board.add("trainer", 2, cpus=3, tolerates=("gpu",))
    board.round()
    assert board.where("trainer") == {4: 1, 5: 1}


def test_a_task_with_a_wanted_node_runs_nowhere_else():
    board = Board(4, 4)
    board.node(3, 4, is_live=False)
    tasks = [board.add("proxy", wanted_node=node, is_on_every_node=True)[0] for node in (2, 3)]
    board.round()
    assert board.where("proxy") == {2: 1}
    assert board.tasks[tasks[1]].reason.endswith("Node 3: down.")


def test_a_fixed_port_is_held_until_its_task_has_ended():
    board = Board(4)
    (old,) = board.add("web", port=8080)
    board.round()
    (new,) = board.add("web", revision=2, port=8080)
    board.round()
    assert board.tasks[new].reason == "It waits for 1 CPU, 64 MiB and port 8080. Node 1: port 8080 is in use."
    board.set(old, TaskState.STOPPING)
    board.round()
    assert board.tasks[new].reason.startswith("It starts on node 1 once")
    board.end(old)
    board.round()
    assert board.ids("web") == [new]


def test_a_node_that_has_shrunk_keeps_its_tasks_and_takes_no_more():
    board = Board()
    board.node(1, 4, gpus=2)
    board.add("big", 2, gpus=1)
    board.round()
    for cpus, gpus in ((1, 2), (4, 1)):
        board.node(1, cpus, gpus=gpus)
        (task,) = board.add("small", cpus=0)
        board.round()
        assert board.tasks[task].reason.endswith("Node 1: its tasks hold more than it offers.")
        board.end(task)


def test_a_free_node_is_preferred_to_waiting_for_a_stopping_task():
    board = Board(8, 1)
    (old,) = board.add("old", cpus=8)
    board.round()
    board.set(old, TaskState.DRAINING)
    board.add("new")
    board.round()
    assert board.where("new") == {2: 1}


def test_the_proxy_is_placed_before_the_services_that_would_fill_its_node():
    board = Board(2)
    board.add("api", 2, priority=1_000_000)
    board.add(PROXY, wanted_node=1, is_on_every_node=True)
    board.round()
    assert board.where(PROXY) == board.where("api") == {1: 1}


def test_the_proxy_evicts_a_task_from_a_full_node():
    board = Board(2)
    board.add("api", 2)
    board.round()
    board.add(PROXY, wanted_node=1, is_on_every_node=True)
    (eviction,) = [command for command in board.round() if isinstance(command, Evict)]
    assert eviction.reason == "for the proxy, which runs on every node"
    board.end(eviction.task)
    board.add("api")
    board.round()
    assert board.where(PROXY) == board.where("api") == {1: 1}


def test_a_proxy_keeps_the_priority_that_its_file_sets():
    board = Board(2)
    board.add("api", 2, priority=2)
    board.add(PROXY, wanted_node=1, is_on_every_node=True, priority=1)
    board.round()
    assert not board.where(PROXY)


def test_victims_are_evicted_once_and_their_resources_go_to_the_task_that_evicted_them():
    board = Board(4)
    board.batch("low", 4)
    board.round()
    (high,) = board.batch("high", cpus=2, priority=5)
    victims = [command.task for command in board.round() if isinstance(command, Evict)]
    assert len(victims) == 2
    assert board.tasks[victims[0]].reason == "for high, whose priority 5 is higher than 0"
    assert board.round() == []
    board.end(victims[0])
    board.batch("low")  # the victim's successor
    assert not any(isinstance(command, Place | Evict) for command in board.round())
    board.end(victims[1])
    board.round()
    assert board.ids("high") == [high]
    assert len(board.ids("low")) == 2


def test_a_gang_starts_in_one_command_or_not_at_all():
    board = Board(2, 2)
    (other,) = board.batch("other")
    board.round()
    gang = board.batch("gang", 4, is_gang=True)
    board.round()
    assert "for each of 4 tasks at once" in board.tasks[gang[0]].reason
    board.set(other, TaskState.STOPPING)
    board.round()
    assert not board.ids("gang")
    board.end(other)
    (place,) = board.round()
    assert [one.task for one in place.assignments] == gang


def test_queues_share_by_weight_while_tasks_come_and_go():
    board = Board(4, 4, queues=(QueueSpec("a", 3), QueueSpec("b", 1)))
    board.batch("a", 60, queue="a")
    board.batch("b", 60, queue="b")
    for _ in range(40):
        board.round()
        assert abs(len(board.ids("a")) - 6) <= 1
        board.end(min(board.ids("a") + board.ids("b"), key=lambda task: board.tasks[task].since_ms))


def test_a_queues_limit_counts_its_children_and_stopping_tasks():
    queues = (QueueSpec("night", 1, parent="team"), QueueSpec("team", 1, limit=(("cpu_milli", 2000),)))
    board = Board(8, queues=queues)
    (first,) = board.batch("direct", queue="team")
    _, last = board.batch("report", 2, queue="night")
    board.round()
    assert "would take the queue team over its limit of 2 CPUs" in board.tasks[last].reason
    board.set(first, TaskState.STOPPING)
    board.round()
    assert board.tasks[last].state is TaskState.PENDING
    board.end(first)
    board.round()
    assert board.tasks[last].state is TaskState.RUNNING


@pytest.mark.parametrize("run_ms", [0, 10_000])
def test_a_large_task_is_not_starved_by_small_ones_of_a_favoured_queue(run_ms):
    board = Board(4, queues=(QueueSpec("a", 100), QueueSpec("b", 1)))
    board.add("resident", cpus=0.5, queue="b")
    board.batch("small", 100, queue="a", run_ms=run_ms)
    board.round()
    (large,) = board.batch("large", cpus=3, queue="b")
    for _ in range(30):
        board.round()
        if board.ids("large"):
            return
        board.end(board.ids("small")[0])
    pytest.fail(board.tasks[large].reason)


def test_an_impossible_task_holds_nobody_up():
    board = Board(2, 2)
    board.batch("first")
    board.round()
    (huge,) = board.batch("huge", cpus=3, priority=9)
    board.batch("small", 3)
    board.round()
    assert len(board.ids("small")) == 3
    assert board.tasks[huge].reason == (
        "It needs 3 CPUs and 64 MiB, which the nodes could not give it even if they were empty. Nodes 1 and 2: only 2 CPUs."
    )


@pytest.mark.parametrize("run_ms", [0, 86_400_000])
def test_a_task_that_may_never_end_keeps_its_node_closed_for_only_an_hour(run_ms):
    board = Board(4)
    board.batch("endless", run_ms=run_ms)
    board.round()
    board.batch("large", cpus=4)
    board.batch("small")
    board.round()
    assert not board.ids("small")
    board.now_ms += 3_600_000
    board.round()
    assert bool(board.ids("small")) == (not run_ms)


def test_a_large_task_waits_for_another_node_than_that_of_a_task_that_may_never_end():
    board = Board(2, 2)
    board.batch("endless")
    board.batch("small", 100)
    board.round()
    board.batch("large", cpus=2, queue="other")
    for _ in range(12):
        board.now_ms += 600_000
        board.end(board.ids("small")[0])
        board.round()
    assert board.ids("large")


def test_a_replica_does_not_wait_behind_a_large_batch_task():
    board = Board(4)
    board.batch("first")
    board.round()
    board.batch("large", cpus=4)
    (small,) = board.batch("small")
    board.add("api")
    board.round()
    assert board.ids("api")
    assert board.tasks[small].reason.endswith("Node 1: kept for large, which has waited longer.")


@pytest.mark.parametrize("seed", range(8))
def test_random_fleets_are_never_overbooked_ignore_the_order_of_rows_and_come_to_rest(seed):
    rng = random.Random(seed)
    board = Board(4, 2, 3, queues=(QueueSpec("a", 2), QueueSpec("b", 1, limit=(("cpu_milli", 5000),))))
    for step in range(25):
        kind = rng.choice(list(Kind))
        fields = {"priority": rng.randrange(3), "queue": rng.choice("ab"), "port": rng.choice((0, 0, 80))}
        board.add(f"w{step}", rng.randint(1, 3), rng.choice((0.5, 1, 3)), kind, is_gang=kind and rng.random() < 0.3, **fields)
        for task in list(board.tasks.values()):
            if task.state in (TaskState.RUNNING, TaskState.STOPPING) and rng.random() < 0.3:
                board.set(task.id, rng.choice((TaskState.STOPPING, TaskState.ENDED)))
        tables = board.tables()
        backwards = replace(tables, nodes=tables.nodes[::-1], tasks=tables.tasks[::-1], queues=tables.queues[::-1])
        assert decide(backwards, board.now_ms + 1000, 1, 11) == board.round()
        assert any(board.round() == [] for _ in range(4))


def test_the_loss_of_each_node_is_tried():
    board = Board(4, 2, 2)
    board.add("api", 3, cpus=1.5)
    board.batch("report", cpus=0.5)
    for node in (1, 2, 3):
        board.add("proxy", cpus=0.1, wanted_node=node, is_on_every_node=True)
    board.round()
    obstacle = fit_without_each_node(board.tables())[1].obstacles["api"]
    assert obstacle.kind == "room" and "It needs 1.5 CPUs" in obstacle.reason
    assert fit_without_each_node(board.tables()) == [
        NodeLoss(0, True, {}, {}),
        NodeLoss(1, False, {"api": 1}, {}, {"api": obstacle}),
        NodeLoss(2, True, {}, {}),
        NodeLoss(3, True, {}, {}),
    ]
    assert [one.unplaced.get("api", 0) for one in fit_without_each_node(board.tables(), {"api": 5})] == [1, 3, 2, 2]
    assert all(one.fits for one in fit_without_each_node(board.tables(), {"api": 2}))
