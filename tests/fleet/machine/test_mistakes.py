"""A wrong value and its correction for every kind of workload, and every change from one kind to another."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest
from msgspec.structs import replace

from loggos.base.events import NodeDrainChanged
from loggos.fleet.api.status import status_of
from loggos.fleet.api.views import Status
from loggos.fleet.api.workload_rows import rows_of
from loggos.fleet.controller.plan import TEMPORARY_KEPT_MS
from loggos.fleet.specs.workloads import (
    Autoscale,
    Code,
    Image,
    Kind,
    LabelConstraint,
    QueueSpec,
    Resources,
    SecretRef,
    Signal,
    WorkloadSpec,
)
from loggos.fleet.state.commands import Apply, Revert, Scale, StartRun, Stop
from loggos.fleet.state.table_rows import RunState
from tests.fleet.machine.world import ENDINGS, OFFER, TIMING, WALL_MS, World, batch, service

DAY_MS = 86_400_000
KINDS = {
    "counted": service(count=3),
    "autoscaled": service(count=2, autoscale=Autoscale(Signal.CPU, 100, 2, 5)),
    "singleton": service(is_exclusive=True),
    "every_node": service(is_on_every_node=True),
    "one-off": batch("api"),
    "scheduled": batch("api", cron="0 0 * * *", is_exclusive=True),
    "gang": batch("api", count=2, is_gang=True),
}
ON_NODE_1 = (LabelConstraint("node", "=", ("1",)),)
OFF_NODE_1 = (LabelConstraint("node", "!=", ("1",)),)
# By the keys of a fleet file. Where only a real process would notice the mistake, the command plays its effect.
MISTAKES: dict[str, dict[str, Any]] = {
    "command": {"command": ("missing",)},
    "code": {"code": Code("0" * 64), "command": ("missing",)},
    "image": {"image": Image("/wrong", "0" * 64), "command": ("missing",)},
    "env, roles, may_submit": {"environment": (("A", "b"),), "roles": ("wrong",), "may_submit": True, "command": ("false",)},
    "secrets": {"secrets": (SecretRef("unknown"),)},
    "cpu": {"resources": Resources(5_000, 10, 10)},
    "memory": {"resources": Resources(100, 5_000, 10)},
    "gpus": {"resources": Resources(100, 10, 10, gpus=3)},
    "cpu_limit, processes": {"resources": Resources(100, 10, 1, 100), "command": ("false",)},
    "queue, limit": {"queue": "tiny"},
    "priority, spread, tolerates": {"priority": -1, "spread": "wrong", "tolerates": ("wrong",)},
    "constraints": {"constraints": (LabelConstraint("misspelled", "exists"),)},
    "constraints for one node": {"constraints": ON_NODE_1},
    "short times": {"timing": replace(TIMING, start_ms=1, drain_ms=0, stop_ms=0, replace_ms=0, lease_ms=6_000, run_ms=1)},
    "start_timeout": {"timing": replace(TIMING, start_ms=DAY_MS), "queue": "tiny"},
    "drain_timeout, stop_timeout": {"timing": replace(TIMING, drain_ms=DAY_MS, stop_ms=DAY_MS)},
    "replace_after, lease": {"timing": replace(TIMING, replace_ms=DAY_MS, lease_ms=DAY_MS)},
    "replicas, count, port": {"count": 4, "port": 80},
    "ready, route, policy": {"ready": "/wrong", "routes": ("wrong",), "policy": "random", "command": ("unready",)},
    "autoscale": {"autoscale": Autoscale(Signal.LAG, 1, 5, 9, "wrong", DAY_MS)},
    "cron, zone, overlap": {"cron": "0 0 1 1 *", "zone": "Asia/Tokyo", "is_exclusive": False},
    "retries": {"retries": 3, "command": ("false",)},
    "parent": {"parent": "unknown"},
    "temporary": {"is_temporary": True},
}


def started(spec: WorkloadSpec) -> World:
    world = World()
    for node in world.hosts:
        world.join(node, replace(OFFER, labels=(("node", str(node)),)))
    world.do(Apply((spec,), queues=(QueueSpec("tiny", 1, limit=(("cpu_milli", 1),)),)))
    world.run(3)
    return world


def status(world: World) -> Status:
    return status_of(rows_of(world.machine, world.workload()), WALL_MS)


def attempt(world: World, spec: WorkloadSpec) -> int:
    """Apply a specification, which may be rejected, and let 90 s pass. Return the fewest replicas that served meanwhile."""
    if world.propose(Apply((spec,))).is_done and spec.cron:
        world.do(StartRun("api", world.now_ms))
    counts = []
    for _ in range(30):
        world.run(1)
        world.pass_time(2_000)
        counts.append(sum(not world.machine.is_unattended(task) for task in world.serving()))
    return min(counts)


def assert_reaches(world: World, spec: WorkloadSpec) -> None:
    attempt(world, spec)
    shown = status(world)
    assert world.machine.spec_of(world.workload()) == spec and not world.workload().idle_ms, world.history()
    assert shown.state in ("ready", "succeeded", "scheduled") and shown.ready == shown.wanted > 0, world.history()
    assert not shown.surplus and not world.machine.active_runs_of("api"), world.history()


@pytest.mark.parametrize("is_node_down", [pytest.param(False, marks=pytest.mark.full), True])
@pytest.mark.parametrize("kind", KINDS)
def test_applying_the_correction_ends_every_mistake(kind: str, is_node_down: bool) -> None:
    for fields in MISTAKES.values():
        world = started(KINDS[kind])
        if is_node_down:
            world.silence(1)
        least = attempt(world, replace(KINDS[kind], **fields))
        assert least or kind not in ("counted", "autoscaled", "every_node"), fields
        assert_reaches(world, KINDS[kind])


@pytest.mark.parametrize(("before", "after"), list(permutations(KINDS, 2)))
def test_a_workload_changes_its_kind_also_after_a_mistake(before: str, after: str) -> None:
    old, new = KINDS[before], KINDS[after]
    for mistake in {}, MISTAKES["command"], MISTAKES["cpu"], MISTAKES["constraints"]:
        world = started(old)
        if old.kind is not new.kind:
            assert "remove it first" in world.propose(Apply((new,))).reason
            world.do(Stop("api", is_removed=True))
            world.run(5)
        least = attempt(world, replace(new, **mistake))
        if old.kind is new.kind is Kind.SERVICE:
            assert world.serving() and (least or "singleton" in (before, after)), mistake
        assert_reaches(world, new)


@pytest.mark.parametrize("is_draining", [False, True])
@pytest.mark.parametrize("kind", ["singleton", "every_node"])
def test_constraints_that_leave_no_open_node_stop_no_replica(kind: str, is_draining: bool) -> None:
    world = started(replace(KINDS[kind], constraints=OFF_NODE_1))
    before = world.serving()
    if is_draining:
        world.event(NodeDrainChanged(1, is_draining=True))
    else:
        world.silence(1)
    for keys in "constraints", "constraints for one node":
        attempt(world, replace(KINDS[kind], **MISTAKES[keys]))
        assert (status(world).state, world.serving()) == ("reverted", before)


@pytest.mark.parametrize(("command", "nodes"), [("serve", [1]), ("unready", [2, 3])])
def test_a_service_on_every_node_serves_while_it_moves_to_other_nodes(command: str, nodes: list[int]) -> None:
    world = started(service(is_on_every_node=True, constraints=OFF_NODE_1))
    assert attempt(world, service(command=command, is_on_every_node=True, constraints=ON_NODE_1))
    assert [task.node for task in world.open()] == nodes


def test_a_service_on_every_node_moves_although_it_fills_its_queue() -> None:
    spec = service(is_on_every_node=True, queue="tiny", cpu=1, constraints=(LabelConstraint("node", "=", ("2",)),))
    assert_reaches(started(spec), replace(spec, constraints=ON_NODE_1))


def test_a_node_whose_replica_waits_to_be_retried_makes_its_service_degraded() -> None:
    world = started(KINDS["every_node"])
    for _ in range(6):
        for process in world.hosts[1].processes.values():
            process.exit = ENDINGS["missing"]
        world.run(1)
    shown = status(world)
    assert len(world.open()) == 2 and (shown.state, shown.ready, shown.wanted) == ("degraded", 2, 3)
    assert shown.cause is not None and "could not start on node 1" in shown.cause.what


def test_a_service_on_every_node_says_that_no_node_is_open_to_it() -> None:
    world = started(service("other"))
    world.silence(1)
    attempt(world, service(is_on_every_node=True, constraints=ON_NODE_1))
    assert [each.kind for each in status(world).findings] == ["no_nodes"]


@pytest.mark.parametrize("command", ["true", "hang"])
def test_a_run_that_outlasts_its_correction_is_explained_and_the_advice_works(command: str) -> None:
    world = started(batch("api", command, count=5, cpu=600, is_exclusive=True, constraints=ON_NODE_1))
    world.event(NodeDrainChanged(1, is_draining=True))
    corrected = batch("api", is_exclusive=True)
    attempt(world, corrected)
    cause = status(world).cause
    assert cause is not None and "loggos fleet stop api" in cause.advice
    world.do(Stop("api"))
    assert_reaches(world, corrected)


def test_a_revert_does_not_repeat_a_task_that_has_succeeded() -> None:
    world = started(batch("api"))
    world.apply(batch("api", cpu=5_000), ticks=1)
    world.do(Revert("api"))
    world.run(30)
    assert [run.state for run in world.machine.runs] == [RunState.SUCCEEDED, RunState.STOPPED]


def test_a_schedule_that_was_temporary_by_mistake_stays_after_a_revert() -> None:
    world = started(KINDS["scheduled"])
    world.apply(batch("api", is_temporary=True), ticks=3)
    world.do(Revert("api"))
    world.pass_time(TEMPORARY_KEPT_MS)
    world.run(2)
    assert status(world).state == "scheduled"


@pytest.mark.parametrize("kind", ["singleton", "every_node", "counted"])
def test_a_failed_update_restores_the_count_that_the_autoscaler_had_chosen(kind: str) -> None:
    world = started(KINDS["autoscaled"])
    world.do(Scale("api", 5))
    world.run(3)
    world.apply(replace(KINDS[kind], command=("unready",)), ticks=1)
    attempt(world, replace(KINDS[kind], command=("missing",)))
    assert (status(world).state, len(world.serving())) == ("reverted", 5)


def test_a_singleton_with_nowhere_to_go_can_be_scaled_to_zero() -> None:
    world = started(service(is_exclusive=True, constraints=ON_NODE_1))
    world.event(NodeDrainChanged(1, is_draining=True))
    world.do(Scale("api", 0))
    world.run(5)
    assert not world.open()


def test_a_replica_that_serves_until_it_has_moved_outlasts_a_restart_of_its_node() -> None:
    world = started(service(is_on_every_node=True, constraints=ON_NODE_1))
    (before,) = world.serving()
    world.apply(service(command="unready", is_on_every_node=True, constraints=OFF_NODE_1), ticks=2)
    world.silence(1)
    world.run(2)
    world.join(1, world.machine.nodes[1].offer)
    world.run(30)
    assert [task.id for task in world.serving()] == [before.id]
