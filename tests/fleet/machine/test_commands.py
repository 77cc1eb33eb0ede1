"""What the fleet's state machine accepts and rejects."""

from __future__ import annotations

from hashlib import sha256
from itertools import product
from typing import Any

import pytest
from hypothesis import strategies as st
from msgspec.structs import replace

from loggos.base.events import NodeDrainChanged, RegistrationFenced
from loggos.base.state_machine import Command
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.rules.constraints import admits, constraint_problem
from loggos.fleet.scheduler.specs import Constraint, Match
from loggos.fleet.specs.bounds import CHANGES_KEPT, REVISIONS_KEPT
from loggos.fleet.specs.workloads import Autoscale, Code, LabelConstraint, QueueSpec, Resources, SecretRef, Signal
from loggos.fleet.state import commands as user
from loggos.fleet.state import controller_commands as controller
from loggos.fleet.state.commands import AGENT, Apply, Assignment, Offer, Place, RemoveSecret, Revert, Scale, SetSecret, Stop
from loggos.fleet.state.table_rows import FleetNode, TaskState
from tests.base.machine_suite import CHECKS, Check
from tests.fleet.machine.world import OFFER, TIMING, World, batch, service


def any_command() -> st.SearchStrategy[bytes]:
    """Commands among which most name the same few rows and terms."""
    specs = [service("a"), service("a", count=2, secrets=(SecretRef("s"),)), batch("b"), batch("b", cron="* * * * *")]
    pool: list[Command] = [Apply((spec,), (QueueSpec("q", 1),)) for spec in specs] + [Offer(1, 1, OFFER), SetSecret("s", b"")]
    common = pool * 20
    pool += [RemoveSecret("s"), Scale("a", 3), Revert("a"), Stop("a"), Stop("b", True), user.StartRun("b"), controller.EndRun(1)]
    for task in 1, 2:
        pool += [user.Adopt(1, 1, task), user.ReportTask(1, 1, task, pid=1), user.ReportTask(1, 1, task, has_ended=True)]
        pool += [controller.Lose(task, 0), controller.Prune("a", (task,)), controller.Prune("b", (task,), (task,))]
    for term in range(1, 12):
        pool += [controller.CreateTasks("a", term, (controller.NewTask(),) * 2), controller.Retire(1, term, "why")]
        pool += [Place(1, 1, (Assignment(1, term, 1, 1, ""),)), controller.FailRollout("a", term, "why")]
        pool += [controller.FinishRollout("a", term), controller.Halt("b", term, "why", True)]
        pool += [controller.SupersedeRun("b", term, 1)]
    return st.sampled_from([command.encoded() for command in common + pool])


@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS)
def test_tables(check: Check) -> None:
    check(FleetStateMachine, any_command())


def rejection(world: World, command: Command) -> str:
    digest = world.machine.digest()
    outcome = world.propose(command)
    assert not outcome.is_done and world.machine.digest() == digest
    return outcome.reason


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"name": "../x"}, "not a valid name"),
        ({"name": "x\n"}, "not a valid name"),
        ({"name": "fine"}, "same name"),
        ({"name": "job"}, "exists as a task"),
        ({"command": ""}, "no command"),
        ({"environment": (("A", "x" * 40_000),)}, "larger than"),
        ({"environment": (("A=", ""),)}, "invalid name"),
        ({"count": 10**9}, "count is"),
        ({"cpu": -1}, "cpu_milli is -1"),
        ({"count": 2, "is_exclusive": True}, "singleton"),
        ({"autoscale": Autoscale(Signal.CPU, 1, 3, 2)}, "in order"),
        ({"code": Code("../x")}, "SHA-256"),
        ({"constraints": (LabelConstraint("a", ">=", ("x",)),)}, "takes a number"),
        ({"cron": "* * * * *"}, "only a task"),
        ({"queue": "q"}, "no queue 'q'"),
        ({"secrets": (SecretRef("db"),)}, "no secret 'db'"),
        ({"is_exclusive": True, "timing": replace(TIMING, lease_ms=500)}, "lease_ms is 500"),
        ({"routes": ("SHOP.example",)}, "belongs to the service shop"),
        ({"parent": "shop"}, "its parent"),
    ],
)
def test_one_bad_specification_rejects_the_whole_apply(fields: dict[str, Any], reason: str) -> None:
    world = World(0)
    world.apply(service("shop", routes=("shop.example",)), batch())
    assert reason in rejection(world, Apply((service("fine"), service(**fields))))


@pytest.mark.parametrize(
    ("queues", "reason"),
    [
        ((QueueSpec("a", 1, parent="b"), QueueSpec("b", 1, parent="a")), "cycle"),
        ((QueueSpec("a", 1, parent="b"),), "unknown parent"),
        ((QueueSpec("a", 0),), "weight"),
        ((QueueSpec("a", 1, limit=(("disk", 1),)),), "may name"),
    ],
)
def test_bad_queues_are_rejected(queues: tuple[QueueSpec, ...], reason: str) -> None:
    assert reason in rejection(World(0), Apply((), queues))


def test_a_route_is_free_only_when_no_revert_can_bring_it_back() -> None:
    world = World()
    world.apply(service(routes=("x",)), ticks=3)
    world.apply(service())
    other = Apply((service("other", routes=("x",)),))
    assert "belongs to" in rejection(world, other)
    world.run(8)
    world.do(other)
    assert "belongs to" in rejection(world, Revert("api"))


def test_one_apply_can_move_a_route() -> None:
    world = World()
    world.apply(service(routes=("x",)), ticks=3)
    moved = service(), service("other", routes=("x",))
    assert "belongs to" in rejection(world, Apply((service(command="serve 2", routes=("x",)), moved[1])))
    world.apply(*moved)
    world.apply(*moved, ticks=8)
    assert "belongs to" in rejection(world, Revert("api"))


def test_apply_keeps_the_autoscalers_count_and_a_late_decision_has_no_effect() -> None:
    world = World(0)
    autoscale = Autoscale(Signal.CPU, 100, 1, 5)
    world.apply(service(autoscale=autoscale))
    decision = Scale("api", 4, term=world.workload().term, inputs=(("cpu", "390"),))
    world.do(decision)
    assert world.machine.changes_of("api")[-1].inputs == decision.inputs
    world.apply(service(command="serve 2", autoscale=autoscale))
    assert world.workload().replicas == 4
    assert "has changed" in rejection(world, decision)
    assert "from 1 to 5" in rejection(world, Scale("api", 6))


def test_revisions_history_and_versions_of_secrets_are_bounded() -> None:
    world = World()
    world.do(SetSecret("db", b"first"))
    world.apply(service(secrets=(SecretRef("db"),)), ticks=3)
    for _ in range(CHANGES_KEPT):
        world.do(SetSecret("db", b"later"))
    machine = world.machine
    assert (len(machine.revisions), len(machine.changes)) == (REVISIONS_KEPT + 1, CHANGES_KEPT)
    assert len(machine.secrets) <= REVISIONS_KEPT + 1 and machine.secrets["db", 1].sealed == b"first"
    assert "api receives" in rejection(world, RemoveSecret("db"))
    world.do(Stop("api"))
    world.run(3)
    world.do(RemoveSecret("db"))
    assert not len(machine.secrets)


def test_a_secret_is_resealed_in_place_unless_it_has_changed_or_the_level_is_too_low() -> None:
    world = World()
    world.do(SetSecret("db", b"first"))
    world.apply(service(secrets=(SecretRef("db"),)), ticks=3)
    reseal = user.Reseal("db", 1, sha256(b"first").digest(), b"again")
    world.level = 5
    assert "feature level" in rejection(world, reseal)
    world.level = 6
    world.do(reseal)
    assert world.machine.secrets["db", 1].sealed == b"again" and world.workload().revision == 1
    assert "has changed" in rejection(world, reseal)


def placement(world: World, *tasks: int, node: int = 1, devices: tuple[int, ...] = ()) -> Place:
    epoch = world.hosts[node].epoch
    return Place(node, epoch, tuple(Assignment(task, world.machine.tasks[task].term, node, epoch, "", devices) for task in tasks))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"cpu": 600}, "400 cpu_milli free"),
        ({"resources": Resources(1, 600, 1)}, "400 memory_mib free"),
        ({"resources": Resources(1, 1, 1, gpus=1)}, "free GPUs [1]"),
        ({"port": 80}, "port 80 is taken"),
        ({"queue": "child"}, "the queue parent uses 100"),
    ],
)
def test_a_task_holds_its_room_until_it_has_ended(fields: dict[str, Any], reason: str) -> None:
    world = World(1)
    queues = (QueueSpec("parent", 1, limit=(("cpu_milli", 150),)), QueueSpec("child", 1, parent="parent"))
    spec = batch(command="work", count=2, **fields)
    devices = (0,) * spec.resources.gpus
    world.do(Apply((spec,), queues))
    world.control()
    assert reason in rejection(world, placement(world, 1, 2, devices=devices))
    token = world.do(placement(world, 1, devices=devices))
    world.reconcile(world.hosts[1])
    first = world.machine.tasks[1]
    world.do(user.Evict(1, first.epoch, 1, first.term, "for something urgent"))
    assert first.token == token and world.machine.tasks[1].state is TaskState.STOPPING
    assert reason in rejection(world, placement(world, 2, devices=devices))
    world.reconcile(world.hosts[1])
    world.do(placement(world, 2, devices=devices))


def test_a_fenced_epoch_can_do_nothing_and_its_tasks_stay() -> None:
    world = World(2)
    world.apply(service(count=2))
    world.control()
    world.do(placement(world, 1))
    late = placement(world, 2)
    epoch = world.hosts[1].epoch
    assert not world.event(RegistrationFenced(1, "data", epoch))
    world.silence(1)
    assert world.machine.tasks[1].state is TaskState.PLACED
    for command in late, replace(late, node=2, epoch=world.hosts[2].epoch), user.Adopt(1, epoch, 1), Offer(1, epoch, OFFER):
        assert "epoch" in rejection(world, command)


def test_a_fence_and_a_drain_before_the_first_offer_count() -> None:
    world = World(0)
    world.event(RegistrationFenced(1, AGENT, 5))
    world.event(NodeDrainChanged(1, is_draining=True))
    assert "fenced" in rejection(world, Offer(1, 5, OFFER))
    world.do(Offer(1, 6, OFFER))
    assert world.machine.nodes[1].is_draining


def test_constraints_mean_what_they_mean_to_the_scheduler() -> None:
    for match, value in product(Match, (None, "1", "2", "3", "x", "nan")):
        values = () if match is Match.EXISTS else ("2",)
        labels = {} if value is None else {"a": value}
        constraint = LabelConstraint("a", match.value, values)
        node = FleetNode(1, 1, replace(OFFER, labels=tuple(labels.items())))
        assert not constraint_problem(constraint)
        assert admits(node, service(constraints=(constraint,))) == Constraint("a", match, values).holds(labels)
