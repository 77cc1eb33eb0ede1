"""Random users and faults: never two of a singleton, never an overfull node, and in the end the wanted state."""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from loggos.base.events import NodeDrainChanged, NodeMaintenanceChanged, NodeRemoved, NodeReplaced
from loggos.base.state_machine import Command
from loggos.base.steps import run_steps
from loggos.fleet.controller.plan import FleetPlanner
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.commands import Apply, Evict, Renew, Revert, Scale, StartRun, Stop, StopHung
from loggos.fleet.state.table_rows import Condition, RolloutState, RunState, Task
from tests.fleet.machine.world import ENDINGS, TIMING, Host, World, batch, service
from tests.scale import SCALE

NAMES = ("a", "b", "job")


class Storm(World):
    """While it lasts, some of the controller's commands are applied late, twice or never."""

    def __init__(self, seed: int, machine: type[FleetStateMachine]) -> None:
        super().__init__(3, machine)
        self.random = Random(seed)
        self.late: list[Command] = []

    def spec(self, name: str, is_sound: bool = False) -> WorkloadSpec:
        choice = self.random.choice
        timing = replace(TIMING, lease_ms=choice((3_000, 15_000)), replace_ms=choice((2_000, 8_000)), start_ms=8_000)
        if name == "job":
            command = "true last" if is_sound else choice(("true", "false", "work", "work"))
            shape = choice(({}, {"is_exclusive": True}, {"is_gang": True}))
            return batch(name, command, choice((1, 2)), timing=timing, retries=1, **shape)
        command = "serve last" if is_sound else choice(("serve 1", "serve 2", "errors", "missing", "crash", "unready"))
        timing = replace(timing, healthy_ms=choice((0, 2_000)))
        shapes = ({"count": 3}, {"count": 2}, {"is_exclusive": True}, {"is_exclusive": True}, {"is_on_every_node": True})
        cpu = 100 if is_sound else choice((100, 100, 300))
        return service(name, command, cpu=cpu, port=choice((0, 80 + NAMES.index(name))), timing=timing, **choice(shapes))

    def use(self) -> None:
        name = self.random.choice(NAMES)
        choices: list[Command] = [Apply((self.spec(name),))] * 5
        choices += [Revert(name), Scale(name, self.random.randrange(4)), Stop(name, self.random.random() < 0.5), StartRun(name)]
        choices += [Evict(task.node, task.epoch, task.id, task.term, "urgent") for task in self.open(name)[:1]]
        choices += [Renew(task.node, task.epoch, task.id, "another CA") for task in self.open(name)[:1]]
        choices += [StopHung(task.node, task.epoch, task.id, "no answer") for task in self.open(name)[:1]]
        self.propose(self.random.choice(choices))

    def break_something(self) -> None:
        node = self.random.choice(list(self.hosts))
        host = self.hosts[node]
        fault = self.random.randrange(16)
        if fault < 3:
            self.silence(node)
        elif fault < 7:
            host.adopts = True
            self.join(node)
        elif fault < 9:
            self.event(NodeDrainChanged(node, is_draining=self.random.random() < 0.4))
        elif fault == 9:
            host.processes.clear()
        elif fault == 10:
            self.silence(node)
            self.event(self.random.choice((NodeRemoved(node), NodeReplaced(node))))
            self.abandoned.append(host)
            self.hosts[node] = Host(node)
        elif fault < 13 and host.epoch:
            self.report(node, self.random.choice(list(Condition)))
        elif fault == 13:
            self.event(NodeMaintenanceChanged(node, self.random.random() < 0.4))
        elif fault == 14:
            host.failure = None if host.failure else ENDINGS["missing"]
        else:
            host.releases = not host.releases

    def rage(self, ticks: int) -> None:
        for _ in range(ticks):
            if self.random.random() < 0.25:
                self.use()
            if self.random.random() < 0.2:
                self.break_something()
            if self.random.random() < 0.3:
                self.late += self.plan()
                self.wake_ms = self.now_ms  # as after a change of leader
            if self.late and self.random.random() < 0.5:
                self.propose(self.random.choice(self.late))
            self.run(1)

    def calm(self) -> None:
        for node, host in self.hosts.items():
            host.releases = host.adopts = True
            host.failure = None
            self.event(NodeMaintenanceChanged(node, False))
            self.join(node)
            self.event(NodeDrainChanged(node, is_draining=False))
        self.propose(Stop("job"))
        self.run(20)
        self.apply(*(self.spec(name, is_sound=True) for name in NAMES), ticks=50)


def weather(seed: int, machine: type[FleetStateMachine] = FleetStateMachine) -> None:
    world = Storm(seed, machine)
    world.rage(150)
    world.calm()
    for workload in world.machine.workloads:
        spec = world.machine.spec_of(workload)
        tasks = world.open(workload.name)
        if spec.kind is Kind.TASK:
            assert not tasks and world.machine.runs_of(workload.name)[-1].state is RunState.SUCCEEDED
        else:
            assert workload.rollout is RolloutState.DONE, workload
            assert len(tasks) == (3 if spec.is_on_every_node else spec.count), tasks
            assert all(task.is_published and task.revision == workload.revision for task in tasks), tasks
    restored = FleetStateMachine()
    run_steps(restored.restore_steps(world.machine.snapshot()))()
    assert restored.digest() == world.machine.digest()
    assert FleetPlanner(restored).plan([table.keys() for table in restored.tables], world.now_ms) == ([], None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_few_seeds(seed: int) -> None:
    weather(seed)


@pytest.mark.full
@pytest.mark.parametrize("first", range(5, 5 + 25 * SCALE, 25))
def test_many_seeds(first: int) -> None:
    for seed in range(first, first + 25):
        try:
            weather(seed)
        except AssertionError as error:
            raise AssertionError(f"weather({seed}) fails") from error


class Impatient(FleetStateMachine):
    """Uses the lease of the current revision, not that of the task's own."""

    def patience_ms(self, task: Task) -> int:
        return min(super().patience_ms(task), self.spec_of(self.workloads[task.workload]).timing.lease_ms)


class Unrivalled(FleetStateMachine):
    """Creates a singleton's successor while its predecessor is stopping."""

    def rival_of(self, name: str, spec: WorkloadSpec, run: int = 0) -> Task | None:
        return None


@pytest.mark.full
@pytest.mark.parametrize("machine", [Impatient, Unrivalled])
def test_a_planted_bug_is_found(machine: type[FleetStateMachine]) -> None:
    with pytest.raises(AssertionError, match="two of"):
        for seed in range(300):
            weather(seed, machine)
