"""The placer's loop, against the real state machine and controller."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from loggos.fleet.agent.placer import Placer
from loggos.fleet.placement.decide import decide
from loggos.fleet.placement.tables import Tables
from loggos.fleet.specs.workloads import QueueSpec, Resources
from loggos.fleet.state.commands import Apply, ReportTask, Stop
from loggos.fleet.state.table_rows import NodeOffer, TaskState
from tests.fleet.machine.world import World, batch, service


class ScheduledWorld(World):
    """A world with the real placement, all of whose commands the state machine must accept."""

    def place(self):
        for command in decide(Tables.of(self.machine), self.now_ms, 1, self.hosts[1].epoch):
            self.do(command)


class Context:
    """The part of an agent's context that the placer uses. `step` lets the placer run until it waits again."""

    def __init__(self, world):
        self.world = world
        self.machine = world.machine
        self.epoch = world.hosts[1].epoch
        self.is_scheduler = True
        self.has_leader = True
        self.proposed = 0
        self.now_s = 0.0
        self.config = SimpleNamespace(id=1)
        self.log = SimpleNamespace(level=0, cluster_ms=world.now_ms)
        self.env = SimpleNamespace(clock=self, spawner=self)
        self._woken = asyncio.Event()
        self._waiting = asyncio.Event()

    def monotonic(self):
        return self.now_s

    def spawn(self, coroutine, name):
        self.task = asyncio.ensure_future(coroutine)

    async def propose(self, command):
        self.proposed += 1
        return self.world.propose(command) if self.has_leader else None

    async def changed(self, timeout_s):
        self._woken.clear()
        self._waiting.set()
        await self._woken.wait()

    async def step(self, seconds=0.0):
        self.now_s += seconds
        self.world.control()
        self._waiting.clear()
        self._woken.set()
        await asyncio.wait_for(self._waiting.wait(), 60)


def test_rounds_run_only_on_the_scheduler_with_pending_tasks_after_a_change_or_a_lost_command():
    async def main():
        world = World(1)
        context = Context(world)
        placer = Placer(context)
        await context.step()
        world.apply(service(count=2, cpu=600))
        context.is_scheduler = context.has_leader = False
        await context.step()
        assert placer.rounds == 0

        context.is_scheduler = True
        await context.step()
        context.has_leader = True
        await context.step(0.5)
        assert placer.rounds == 1
        await context.step(0.5)
        (placed,) = world.machine.tasks_in(TaskState.PLACED)
        assert world.machine.tasks_in(TaskState.PENDING)[0].reason.endswith("Node 1: only 0.4 CPUs free.")

        world.reconcile(world.hosts[1])
        await context.step()
        before = (placer.rounds, context.proposed)
        world.do(ReportTask(1, context.epoch, placed.id, pid=1, health="slow"))
        await context.step(3_600)
        assert (placer.rounds, context.proposed) == before
        context.task.cancel()

    asyncio.run(main())


def test_a_reservation_ends_after_its_hour_although_the_log_is_idle():
    """The log's clock stands still between entries, except on the leader."""

    async def main():
        world = ScheduledWorld(1)
        world.apply(batch("endless", "serve"), ticks=3)
        world.apply(batch("large", "serve", cpu=1_000), ticks=3)
        world.apply(batch("small", "serve"), ticks=3)
        context = Context(world)
        Placer(context)
        await context.step()
        await context.step(3_500)
        assert not world.machine.tasks_in(TaskState.PLACED)
        await context.step(100)
        assert [task.workload for task in world.machine.tasks_in(TaskState.PLACED)] == ["small"]
        context.task.cancel()

    asyncio.run(main())


def test_a_node_takes_no_more_tasks_than_its_limit():
    world = ScheduledWorld(1)
    world.join(1, NodeOffer("host", 100_000, 100_000))
    world.apply(service(count=501, cpu=1))
    world.control()
    world.place()
    (pending,) = world.machine.tasks_in(TaskState.PENDING)
    assert pending.reason.endswith("Node 1: at its limit of 500 tasks.")


@pytest.mark.parametrize("seed", range(4))
def test_the_state_machine_accepts_every_decision_and_what_fits_runs_in_the_end(seed):
    rng = random.Random(seed)
    world = ScheduledWorld()
    world.do(Apply((), (QueueSpec("a", 2), QueueSpec("b", 1, limit=(("cpu_milli", 1_500),)))))
    for step in range(24):
        resources = Resources(rng.choice((100, 400, 900)), 10, 10, gpus=rng.choice((0, 0, 1)))
        fields = {"resources": resources, "priority": rng.randrange(3), "queue": rng.choice("ab"), "count": rng.randint(1, 3)}
        if rng.random() < 0.5:
            spec = service(f"w{step}", port=rng.choice((0, 0, 8080)), **fields)
        else:
            spec = batch(f"w{step}", rng.choice(("true", "serve")), is_gang=rng.random() < 0.5, **fields)
        world.apply(spec, ticks=rng.randint(1, 3))
        if rng.random() < 0.2:
            rng.choice((world.silence, world.join))(rng.choice((2, 3)))
    for workload in list(world.machine.workloads):
        world.do(Stop(workload.name))
    world.join(2)
    world.join(3)
    world.apply(service(count=3, cpu=1_000), ticks=10)
    assert sorted(task.node for task in world.machine.tasks if task.is_published) == [1, 2, 3]
