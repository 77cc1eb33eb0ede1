"""The controller's decisions about services, with fake agents."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from msgspec.structs import replace

from loggos.base.events import NodeDrainChanged, NodeRemoved, NodeReplaced
from loggos.fleet.api.status import status_of
from loggos.fleet.api.workload_rows import rows_of
from loggos.fleet.controller.plan import ENDED_TASKS_KEPT
from loggos.fleet.managed.names import PROXY
from loggos.fleet.specs.bounds import BACKOFF_MAX_MS
from loggos.fleet.specs.workloads import Autoscale, LabelConstraint, QueueSpec, SecretRef, Signal
from loggos.fleet.state.commands import Adopt, Apply, Explain, ReportTask, Revert, Scale, SetSecret, Stop
from loggos.fleet.state.controller_commands import Lose
from loggos.fleet.state.table_rows import Cause, RolloutState, TaskState
from tests.fleet.machine.world import OFFER, TIMING, WALL_MS, Host, World, service


def roll(world: World, name: str = "api", ticks: int = 40) -> tuple[int, int]:
    """Run, and return the least number of serving replicas and the greatest number of open ones."""
    counts = []
    for _ in range(ticks):
        world.run(1)
        counts.append((len(world.serving(name)), len(world.open(name))))
    return min(serving for serving, _ in counts), max(open_count for _, open_count in counts)


def revisions(world: World, name: str = "api") -> list[int]:
    return [task.revision for task in world.serving(name)]


def started(count: int = 3, nodes: int = 3, **fields: Any) -> World:
    world = World(nodes)
    world.apply(service(count=count, **fields), ticks=3)
    assert world.workload().rollout is RolloutState.DONE
    return world


def test_a_settled_fleet_proposes_nothing_and_sets_no_timer() -> None:
    world = started()
    assert world.planner.plan([table.keys() for table in world.machine.tables], world.now_ms) == ([], None)
    digest = world.machine.digest()
    world.apply(service(count=3), ticks=3)
    assert world.machine.digest() == digest


def test_a_change_concerns_only_its_own_workload() -> None:
    world = World()
    world.apply(*(service(f"s{number}", cpu=1) for number in range(20)), ticks=3)
    world.do(Scale("s7", 2))
    assert world.planner.concerned_workloads(world.watches) == {"s7"}


def test_an_update_starts_one_replica_before_it_stops_one() -> None:
    world = started()
    world.apply(service(command="serve 2", count=3))
    assert roll(world) == (3, 4)
    assert revisions(world) == [2, 2, 2] and world.workload().stable == 2
    assert [task.replaces for task in world.open()] == [1, 2, 3]


@pytest.mark.parametrize("fields", [{"port": 80}, {"cpu": 900}, {"queue": "small"}, {"port": 80, "is_on_every_node": True}])
def test_an_update_without_room_stops_one_replica_first(fields: dict[str, Any]) -> None:
    world = World()
    world.do(Apply((), (QueueSpec("small", 1, limit=(("cpu_milli", 300),)),)))
    world.apply(service(count=3, **fields), ticks=3)
    world.apply(service(command="serve 2", count=3, **fields))
    assert roll(world)[0] == 2
    assert revisions(world) == [2, 2, 2] and world.workload().rollout is RolloutState.DONE


@pytest.mark.parametrize("is_on_every_node", [False, True])
@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"command": "missing"}, "could not start: no such file"),
        ({"command": "crash"}, "restarted 3 times, and last exited with code 3"),
        ({"command": "unready"}, "not ready within 20 s: GET /health: 500"),
        ({"cpu": 5_000}, "was not placed"),
    ],
)
def test_a_bad_revision_is_reverted_while_the_old_one_serves(fields: dict[str, Any], cause: str, is_on_every_node: bool) -> None:
    world = started(is_on_every_node=is_on_every_node)
    before = world.serving()
    world.apply(service(count=3, is_on_every_node=is_on_every_node, **fields), ticks=30)
    workload = world.workload()
    assert (workload.rollout, workload.revision, workload.failed) == (RolloutState.FAILED, 1, 2)
    assert cause in workload.failure and cause in world.history()
    assert world.open() == before


def test_a_revert_skips_a_revision_that_failed() -> None:
    world = started()
    world.apply(service(command="missing", count=3), ticks=7)
    world.apply(service(command="serve 3", count=3), ticks=20)
    assert world.do(Revert("api")) == 1
    assert roll(world) == (3, 4) and revisions(world) == [1, 1, 1]


@pytest.mark.parametrize("ticks", range(1, 8))
def test_a_rollout_can_be_overtaken_at_any_step(ticks: int) -> None:
    for command, revision in (Apply((service(command="serve 3", count=3),)), 3), (Revert("api"), 1):
        world = started()
        world.apply(service(command="serve 2", count=3), ticks=ticks)
        world.do(command)
        assert roll(world, ticks=20)[0] == 3
        assert revisions(world) == [revision] * 3 and world.workload().rollout is RolloutState.DONE


def test_a_changed_count_restarts_nothing_and_a_changed_secret_everything() -> None:
    world = World()
    world.do(SetSecret("db", b"1"))
    world.apply(service(count=2, secrets=(SecretRef("db"),)), ticks=3)
    world.apply(service(count=3, secrets=(SecretRef("db"),)), ticks=3)
    assert [task.id for task in world.serving()] == [1, 2, 3] and world.workload().rollout is RolloutState.DONE
    world.do(Scale("api", 4))
    world.do(SetSecret("db", b"2"))
    world.run(25)
    assert [world.machine.spec_of(task).secrets for task in world.serving()] == [(SecretRef("db", 2),)] * 4


def test_scaling_down_keeps_replicas_spread() -> None:
    world = started(count=6)
    world.do(Scale("api", 3))
    world.run(4)
    assert sorted(task.node for task in world.open()) == [1, 2, 3]


@pytest.mark.parametrize("is_restarting", [False, True])
def test_a_replica_is_not_stopped_before_the_proxies_let_go(is_restarting: bool) -> None:
    """No SIGTERM before the proxies have let go, but at most `drain_ms` later (kubernetes#43576)."""
    world = started(count=1)
    world.hosts[3].releases = False
    if is_restarting:
        world.silence(3)
    world.do(Stop("api"))
    world.run(5)
    assert [(task.state, task.released_by) for task in world.open()] == [(TaskState.DRAINING, (1, 2))]
    world.run(1)
    assert not world.open()


def test_a_drain_does_not_wait_for_a_lost_node() -> None:
    world = started(count=1)
    world.silence(3)
    world.run(20)
    world.do(Stop("api"))
    world.run(2)
    assert not world.open()


def test_a_service_is_recreated_for_ever_with_capped_backoff() -> None:
    """Services restart for ever, with capped backoff (supervisor#487)."""
    world = World(1)
    world.apply(service(command="missing"), ticks=800)
    tasks = world.machine.tasks_of("api")
    gaps = [later.created_wall_ms - earlier.created_wall_ms for earlier, later in pairwise(tasks)]
    assert BACKOFF_MAX_MS <= gaps[-1] == max(gaps) <= BACKOFF_MAX_MS + 2_000
    assert len(tasks) <= ENDED_TASKS_KEPT + 1 < tasks[-1].id
    assert world.workload().rollout is RolloutState.FAILED


def test_a_restart_of_a_node_changes_no_task() -> None:
    world = World(1)
    world.apply(service(), service("one", is_exclusive=True), ticks=3)
    world.silence(1)
    world.run(15)
    assert all(task.doubted_ms for task in world.machine.tasks)
    world.join(1)
    world.run(40)
    assert [(task.id, task.is_published, task.doubted_ms) for task in world.machine.tasks] == [(1, True, 0), (2, True, 0)]


def test_a_silent_nodes_replica_stays_until_it_is_replaced() -> None:
    """A returning node's replicas stay until replaced (nomad#5876)."""
    world = started(port=80)
    world.silence(3)
    world.run(100)
    assert [task.state for task in world.open()] == [TaskState.RUNNING] * 3 + [TaskState.PENDING]
    world.join(3)
    world.run(2)
    assert [task.id for task in world.open()] == [1, 2, 3]


def test_a_silent_nodes_replica_is_lost_once_its_successor_is_ready() -> None:
    world = started()
    world.silence(3)
    assert roll(world, ticks=25) == (3, 4)
    lost = world.machine.tasks[3]
    assert lost.exit is not None and lost.exit.cause is Cause.LOST and world.open()[-1].replaces == 3


@pytest.mark.parametrize("event", [None, NodeRemoved(1), NodeReplaced(1)])
def test_a_singletons_successor_waits_for_the_lease_of_the_old_revision(event: NodeRemoved | NodeReplaced | None) -> None:
    world = started(count=1, is_exclusive=True)
    world.silence(1)
    if event is not None:
        world.event(event)
        world.abandoned.append(world.hosts[1])
        world.hosts[1] = Host(1)
        world.join(1)
        assert not world.propose(Adopt(1, world.hosts[1].epoch, 1)).is_done
    world.do(Stop("api", is_removed=True))
    world.run(1)
    world.apply(service(timing=replace(TIMING, lease_ms=3_000)), ticks=29)
    assert [task.id for task in world.open()] == [1]
    assert not world.propose(Lose(1, 0)).is_done
    world.run(3)
    assert revisions(world) == [2]


def test_an_adoption_cancels_a_doubt_and_is_refused_after_the_loss() -> None:
    world = started(count=1, is_exclusive=True)
    world.silence(1)
    world.control()
    world.pass_time(TIMING.lease_ms)
    [late] = world.plan()
    world.join(1)
    world.do(Adopt(1, world.hosts[1].epoch, 1))
    assert isinstance(late, Lose) and not world.propose(late).is_done
    world.silence(1)
    world.run(31)
    world.join(1)
    assert not world.propose(Adopt(1, world.hosts[1].epoch, 1)).is_done


def test_replicas_that_become_a_singleton_all_end_first() -> None:
    world = started()
    world.apply(service(is_exclusive=True))
    for _ in range(8):
        world.run(1)
        assert len({task.revision for task in world.open()}) <= 1
    assert revisions(world) == [2]


@pytest.mark.parametrize("silent_ticks", [1, 40])
def test_no_singleton_starts_while_a_replica_without_a_lease_may_still_run(silent_ticks: int) -> None:
    world = started()
    world.silence(3)
    world.run(silent_ticks)
    world.apply(service(is_exclusive=True), ticks=40)
    assert "task 3 may still run on the silent node 3" in world.workload().failure and revisions(world) == [1, 1, 1]
    world.event(NodeRemoved(3))
    world.apply(service(is_exclusive=True), ticks=8)
    assert revisions(world) == [3]


def test_a_task_that_is_never_adopted_is_replaced() -> None:
    world = World(1)
    world.hosts[1].adopts = False
    world.apply(service(is_exclusive=True), ticks=31)
    assert [task.id for task in world.open()] == [2] and "did not take it over" in world.history()


def test_a_drain_moves_replicas_and_singletons_off_a_node() -> None:
    world = World(1)
    world.apply(service(count=2), service("one", is_exclusive=True), service(PROXY, is_on_every_node=True), ticks=3)
    world.event(NodeDrainChanged(1, is_draining=True))
    world.run(10)
    assert len(world.serving()) == 2 and len(world.serving("one")) == 1, "they have nowhere to go"
    world.hosts[2] = Host(2)
    world.join(2)
    assert roll(world)[0] == 2
    assert not world.machine.tasks_on(1) and len(world.machine.tasks_on(2)) == 4


def test_a_service_on_every_node_follows_nodes_and_labels() -> None:
    world = started(is_on_every_node=True, constraints=(LabelConstraint("disk", "!=", ("slow",)),))
    world.join(2, replace(OFFER, labels=(("disk", "slow"),)))
    world.silence(3)
    world.run(60)
    assert [task.id for task in world.open()] == [1, 3]
    world.event(NodeRemoved(3))
    world.run(1)
    assert [task.node for task in world.open()] == [1]


def test_two_proxies_never_share_a_node() -> None:
    world = World()
    world.apply(service(PROXY, is_on_every_node=True), ticks=3)
    world.apply(service(PROXY, "serve 2", is_on_every_node=True))
    assert roll(world, PROXY) == (2, 3) and revisions(world, PROXY) == [2, 2, 2]


def test_a_removed_service_leaves_no_rows() -> None:
    world = started()
    world.do(Stop("api", is_removed=True))
    world.run(3)
    machine = world.machine
    assert not [*machine.workloads, *machine.revisions, *machine.tasks, *machine.changes]


def test_a_node_that_returns_late_keeps_its_proxy() -> None:
    """Its offer always precedes its adoptions, and a second proxy could not have the port."""
    world = World()
    world.apply(service(PROXY, is_on_every_node=True), ticks=3)
    world.silence(3)
    world.run(60)
    world.join(3)
    world.run(5)
    assert [task.id for task in world.machine.tasks] == [task.id for task in world.serving(PROXY)] == [1, 2, 3]


def test_a_reverted_proxy_ends_before_its_successor_needs_the_port() -> None:
    world = World(1)
    world.apply(service(PROXY, is_on_every_node=True), ticks=3)
    world.apply(service(PROXY, "unready", is_on_every_node=True))
    for _ in range(40):
        world.run(1)
        assert len(world.open(PROXY)) <= 1
    assert [task.revision for task in world.serving(PROXY)] == [1]


def test_a_service_on_every_node_returns_to_a_node_whose_drain_is_cancelled() -> None:
    """(nomad#27529)"""
    world = started(is_on_every_node=True)
    for ticks in 0, 1, 2, 8:
        world.event(NodeDrainChanged(1, is_draining=True))
        world.control()
        world.run(ticks)
        world.event(NodeDrainChanged(1, is_draining=False))
        world.run(6)
        assert sorted(task.node for task in world.serving()) == [1, 2, 3]


def test_an_unready_singleton_stays_on_a_draining_node_while_no_other_has_room() -> None:
    world = World(1)
    world.apply(service(is_exclusive=True), ticks=1)
    world.event(NodeDrainChanged(1, is_draining=True))
    world.run(5)
    assert [task.id for task in world.serving()] == [1]


def shown(world: World) -> tuple[str, int, int, int]:
    status = status_of(rows_of(world.machine, world.workload()), WALL_MS)
    return status.state, status.ready, status.wanted, status.surplus


@pytest.mark.parametrize("fields", [{"count": 3}, {"autoscale": Autoscale(Signal.CPU, 100, 3, 5)}])
def test_replicas_that_a_new_count_keeps_are_shown_as_ready(fields: dict[str, Any]) -> None:
    world = started(count=2)
    world.apply(service(**fields), ticks=3)
    assert revisions(world) == [1, 1, 2] and shown(world) == ("ready", 3, 3, 0)


def test_a_silent_node_makes_a_service_unknown_and_only_a_missing_successor_degraded() -> None:
    world = started(cpu=1_000)
    world.silence(3)
    world.run(5)
    assert shown(world) == ("unknown", 2, 3, 0)
    world.run(20)
    assert shown(world)[:3] == ("degraded", 2, 3)
    world.join(3)
    world.run(3)
    assert shown(world) == ("ready", 3, 3, 0)


@pytest.mark.parametrize(("least", "rollout"), [(1, RolloutState.DONE), (3, RolloutState.ROLLING)])
def test_a_rollout_does_not_wait_for_autoscaled_replicas_that_have_no_room(least: int, rollout: RolloutState) -> None:
    """The autoscaler waits for the rollout, so neither would ever continue."""
    world = World(2)
    rule = Autoscale(Signal.CPU, 100, least, 9)
    world.apply(service(cpu=1_000, autoscale=rule), ticks=3)
    world.do(Scale("api", 4))
    world.apply(service(command="serve 2", cpu=1_000, autoscale=rule), ticks=20)
    for task in world.machine.tasks_in(TaskState.PENDING):
        world.do(Explain(1, world.hosts[1].epoch, task.id, task.term, "It waits for 1 CPU."))
    world.run(1)
    assert revisions(world) == [2, 2] and world.workload().rollout is rollout


def test_a_slow_build_does_not_use_up_the_time_of_the_replicas_that_wait_for_room() -> None:
    world = started(count=2, nodes=2, cpu=1_000)
    world.apply(service(command="serve 2", count=3, cpu=1_000), ticks=2)
    world.place()
    assert len(world.machine.tasks_in(TaskState.PLACED)) == 1
    world.pass_time(TIMING.start_ms)
    world.run(15)
    assert revisions(world) == [2, 2] and not world.workload().failed


def test_more_replicas_for_an_overloaded_service_are_not_reverted() -> None:
    world = started(count=2)
    overload(world)
    world.run(25)
    world.apply(service(count=3), ticks=3)
    assert (world.workload().rollout, shown(world)) == (RolloutState.DONE, ("degraded", 2, 3, 0))


def overload(world: World, task: int = 1) -> None:
    """Make a replica unready for good."""
    host = world.hosts[world.machine.tasks[task].node]
    world.hung.add(task)
    world.do(ReportTask(host.node, host.epoch, task, pid=task, health="it did not answer within 2 s"))


def test_a_revert_ends_although_a_restored_replica_stays_unready() -> None:
    """Otherwise the autoscaler would wait for ever, just when the service is overloaded (argo-rollouts#2109)."""
    world = started(count=2)
    overload(world)
    world.apply(service(command="missing", count=2), ticks=7)
    assert world.workload().rollout is RolloutState.REVERTING
    world.run(20)
    workload = world.workload()
    assert shown(world) == ("reverted", 1, 2, 0) and workload.failed == 2 and "could not start" in workload.failure
    assert "revision 1 was restored, but task 1 was not ready" in world.history()
    assert [task.id for task in world.open()] == [1, 2] and not world.machine.revisions["api", 1].has_failed


def test_a_rollout_keeps_an_unready_replica_from_before_a_change_of_the_count() -> None:
    world = started(count=1)
    world.apply(service(count=2), ticks=3)
    overload(world)
    world.apply(service(command="missing", count=2), ticks=7)
    assert [(task.id, task.state) for task in world.open()] == [(1, TaskState.RUNNING), (2, TaskState.RUNNING)]


@pytest.mark.parametrize("fields", [{"port": 80}, {"cpu": 600}, {"port": 80, "timing": replace(TIMING, replace_ms=60_000)}])
def test_an_update_is_not_reverted_for_the_room_of_a_silent_node(fields: dict[str, Any]) -> None:
    """Otherwise no fix could be deployed to a full cluster while a node is down (kubernetes#73011)."""
    world = started(**fields)
    world.silence(1)
    world.apply(service(command="serve 2", count=3, **fields), ticks=100)
    assert revisions(world) == [2, 2] and not world.workload().failed
    world.join(1)
    world.run(5)
    assert revisions(world) == [2, 2, 2] and shown(world) == ("ready", 3, 3, 0)


@pytest.mark.parametrize("fields", [{}, {"port": 80}, {"is_on_every_node": True}])
@pytest.mark.parametrize("is_by_hand", [False, True])
def test_a_hung_replica_does_not_keep_a_reverted_revision_serving(fields: dict[str, Any], is_by_hand: bool) -> None:
    """(nomad#10882)"""
    world = started(**fields)
    world.hung.add(5)  # the second replica of the update
    world.apply(service(command="serve 2", count=3, **fields), ticks=12)
    assert 2 in revisions(world)
    world.hung.add(3)
    world.run(1)
    before = len(world.serving())
    if is_by_hand:
        world.do(Revert("api"))
    least, _ = roll(world, ticks=60)
    assert set(revisions(world)) == {1} and least >= before
    assert world.workload().rollout not in (RolloutState.ROLLING, RolloutState.REVERTING)
