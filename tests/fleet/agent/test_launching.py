"""The reconciler's launches when a step or the runner fails. The state machine is real, and a retry takes no time."""

import asyncio
import time
from dataclasses import replace
from types import SimpleNamespace

from loggos.fleet.agent.agent import Agent
from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.agent.reconciler import Reconciler
from loggos.fleet.runner.interface import LastExit, RunnerStatus, RunnerUnavailableError, TaskStatus
from loggos.fleet.state.commands import Stop
from loggos.fleet.state.table_rows import Cause, TaskState
from tests.fleet.machine.world import World, batch


class HastyLoop(asyncio.SelectorEventLoop):
    """Its clock gains a tenth of a second whenever it is read."""

    now_s = 0.0

    def time(self):
        self.now_s += 0.1
        return self.now_s


class Host:
    """One node with one placed task: the agent and the runner that a reconciler needs."""

    def __init__(self, refusals=0, nodes=1):
        self.world = world = World(nodes)
        self.log, self.is_in_touch = SimpleNamespace(level=world.level), True
        world.apply(batch(command="work"))
        world.control()
        world.place()
        self.machine, self.epoch, self.runner = world.machine, world.hosts[1].epoch, self
        self.config, self.section = SimpleNamespace(id=1), SimpleNamespace(proxy_port=0)
        self.members, self.registration = SimpleNamespace(current=lambda *_: None), SimpleNamespace()
        self.on_change, self.launches, self.statuses, self.refusals = [], [], {}, refusals

    @property
    def task(self):
        return self.machine.tasks[1]

    async def propose(self, command):
        outcome = self.world.propose(command)
        self.world.control()
        for callback in self.on_change:
            callback()
        return outcome

    def set_read_only(self, is_read_only):
        assert not is_read_only

    async def announce_disks(self):
        pass

    async def catch_up(self):
        return True

    def client_addresses(self):
        return []

    async def status(self, after=0, wait_ms=0):
        if wait_ms:
            await asyncio.Event().wait()
        return RunnerStatus(1, "polling", tuple(self.statuses.values()))

    async def start(self, launch):
        self.launches.append((launch, self.task.health))
        if len(self.launches) <= self.refusals:
            raise RunnerUnavailableError("No space left on device")
        self.statuses[launch.task] = TaskStatus(launch.task, "running", pid=7)

    async def stop(self, task):
        self.statuses[task] = TaskStatus(task, "ended", exit=LastExit("stopped"))

    async def forget(self, task):
        del self.statuses[task]

    def run_until(self, state, step):
        async def run():
            loop, tasks = asyncio.get_running_loop(), []

            def spawn(coroutine, name):
                tasks.append(loop.create_task(coroutine))
                return tasks[-1]

            clock = SimpleNamespace(monotonic=loop.time, wall_ms=lambda: 1)
            self.env = SimpleNamespace(loop=loop, clock=clock, spawner=SimpleNamespace(spawn=spawn))
            self.answer = lambda name, request, handler: None
            Reconciler(self, self, None, {}, [step])
            deadline_s = time.monotonic() + 60
            while self.task.state is not state:
                assert time.monotonic() < deadline_s
                assert not any(task.exception() for task in tasks if task.done() and not task.cancelled())
                await asyncio.sleep(0)

        with asyncio.Runner(loop_factory=HastyLoop) as runner:
            runner.run(run())


def failing(*errors):
    """A step that raises these errors in turn, and gives each launch another password."""
    calls = []

    async def step(task, spec, launch):
        calls.append(task)
        if len(calls) <= len(errors):
            raise errors[len(calls) - 1]
        return replace(launch, files={"password": b"%d" % len(calls)})

    return step


def test_a_step_that_fails_for_good_ends_the_task_with_its_reason():
    host = Host()
    host.run_until(TaskState.ENDED, failing(LaunchError("the secret is gone")))
    assert (host.task.exit.cause, host.task.exit.detail, host.launches) == (Cause.NOT_STARTED, "the secret is gone", [])


def test_a_passing_failure_is_shown_and_retried():
    host = Host()
    host.run_until(TaskState.RUNNING, failing(LaunchError("no leader", is_passing=True), OSError("no route")))
    assert [health for _, health in host.launches] == ["no route"] and not host.task.health


def test_a_failure_that_does_not_pass_ends_the_task_and_is_reported_once():
    host = Host()
    host.run_until(TaskState.ENDED, failing(*[OSError("no route")] * 1_000))
    assert (host.task.exit.cause, host.task.exit.detail) == (Cause.NOT_STARTED, "no route") and host.world.index < 12


def test_a_download_that_keeps_failing_is_left_to_another_node_sooner():
    host = Host(nodes=2)
    host.run_until(TaskState.ENDED, failing(*[OSError("no route")] * 40))
    assert host.task.is_node_failure and host.world.open("job")[0].failed_on == (1,)
    Host(nodes=1).run_until(TaskState.RUNNING, failing(*[OSError("no route")] * 40))


def test_a_stop_cancels_a_step_that_hangs():
    host = Host()

    async def hang(task, spec, launch):
        await host.propose(Stop("job"))
        await asyncio.Event().wait()

    host.run_until(TaskState.ENDED, hang)
    assert host.task.exit.cause is Cause.STOPPED and not host.launches


def test_a_start_that_the_runner_refuses_is_shown_and_repeated_with_the_same_password():
    host = Host(refusals=3)
    host.run_until(TaskState.RUNNING, failing())
    assert {launch.files["password"] for launch, _ in host.launches} == {b"1"}
    assert host.launches[-1][1] == "No space left on device"


def test_only_an_agent_whose_node_is_offered_schedules():
    """An older agent that waits for its runner could not place anything."""
    world = World(2)
    world.silence(1)
    epochs = 0, 1, world.hosts[2].epoch
    found = [Agent.is_scheduler.fget(SimpleNamespace(machine=world.machine, epoch=epoch)) for epoch in epochs]
    assert found == [False, False, True]
