"""Runs of batch tasks, with fake agents."""

from __future__ import annotations

from loggos.base.events import NodeDrainChanged
from loggos.fleet.controller.plan import ENDED_RUNS_KEPT, ENDED_TASKS_KEPT, TEMPORARY_KEPT, TEMPORARY_KEPT_MS
from loggos.fleet.specs.bounds import OPEN_TASKS_MAX
from loggos.fleet.specs.workloads import SecretRef
from loggos.fleet.state.commands import Evict, ReportTask, SetSecret, StartRun, Stop
from loggos.fleet.state.table_rows import Cause, Exit, RunState, Task
from tests.fleet.machine.world import World, batch, service


def states(world: World, name: str = "job") -> list[RunState]:
    return [run.state for run in world.machine.runs_of(name)]


def causes(world: World, name: str = "job") -> list[Cause | None]:
    return [task.exit and task.exit.cause for task in world.machine.tasks_of(name)]


def finish(world: World, task: Task, code: int) -> None:
    world.do(ReportTask(task.node, task.epoch, task.id, exit=Exit(Cause.EXITED, code), has_ended=True))


def test_a_task_runs_once_for_each_revision_that_is_applied() -> None:
    world = World()
    world.do(SetSecret("db", b"1"))
    spec = batch(count=3, secrets=(SecretRef("db"),))
    world.apply(spec, ticks=3)
    assert [task.number for task in world.machine.tasks] == [0, 1, 2]
    world.do(Stop("job"))
    world.apply(spec, ticks=3)
    world.do(SetSecret("db", b"2"))
    world.apply(spec, ticks=3)
    assert states(world) == [RunState.SUCCEEDED]
    world.apply(batch(command="true 2"), ticks=3)
    assert states(world) == [RunState.SUCCEEDED] * 2


def test_a_run_larger_than_one_command_is_created_and_dropped_in_steps() -> None:
    world = World(0)
    world.apply(batch(count=600), ticks=1)
    assert [task.number for task in world.open("job")] == list(range(600))
    world.do(Stop("job", is_removed=True))
    world.run(1)
    assert not len(world.machine.tasks) and not len(world.machine.workloads)


def test_a_failed_task_is_retried_with_backoff() -> None:
    world = World()
    world.apply(batch(command="false", retries=3), ticks=20)
    tasks = world.machine.tasks_of("job")
    assert [task.created_wall_ms - world.machine.tasks[task.replaces].exit.wall_ms for task in tasks[1:]] == [1_000, 2_000, 4_000]  # type: ignore[union-attr]
    assert states(world) == [RunState.FAILED] and "task 4 exited with code 1" in world.history("job")


def test_a_lost_or_evicted_task_uses_up_no_retry_and_ends_before_its_successor_exists() -> None:
    world = World()
    world.apply(batch(command="work"), ticks=2)
    world.silence(1)
    for _ in range(21):
        world.run(1)
        [task] = world.open("job")
    world.do(Evict(task.node, task.epoch, task.id, task.term, "for something urgent"))
    world.run(5)
    world.event(NodeDrainChanged(world.open("job")[0].node, is_draining=True))
    world.run(6)
    finish(world, world.open("job")[0], 0)
    world.run(1)
    assert causes(world) == [Cause.LOST, Cause.EVICTED, Cause.EVICTED, Cause.EXITED]
    assert states(world) == [RunState.SUCCEEDED]


def test_a_gang_restarts_together() -> None:
    world = World()
    world.apply(batch(command="work", count=3, is_gang=True, retries=1), ticks=2)
    finish(world, world.open("job")[0], 0)
    finish(world, world.open("job")[0], 1)
    world.run(4)
    assert [(task.number, task.attempt) for task in world.open("job")] == [(0, 1), (1, 1), (2, 1)]
    finish(world, world.open("job")[2], 1)
    world.run(2)
    assert states(world) == [RunState.FAILED] and not world.open("job")


def test_runs_of_an_exclusive_task_wait_for_each_other() -> None:
    world = World()
    world.apply(batch(command="work", is_exclusive=True, retries=1), ticks=2)
    assert "still active" in world.propose(StartRun("job")).reason
    world.apply(batch(), ticks=2)
    finish(world, world.open("job")[0], 1)
    world.run(4)
    assert [task.run for task in world.machine.tasks] == [1, 1]
    finish(world, world.open("job")[0], 0)
    world.run(4)
    assert states(world) == [RunState.SUCCEEDED] * 2


def test_children_end_with_their_parent_and_temporary_rows_go_later() -> None:
    world = World()
    world.apply(batch(command="work", is_temporary=True), ticks=2)
    world.apply(service(parent="job", is_temporary=True), batch("child", "work", parent="job", is_temporary=True), ticks=2)
    finish(world, world.open("job")[0], 0)
    world.run(3)
    assert not world.machine.open_task_count() and states(world, "child") == [RunState.STOPPED]
    assert "its parent job has ended" in world.history()
    world.pass_time(TEMPORARY_KEPT_MS)
    world.run(1)
    assert not len(world.machine.workloads)


def test_finished_rows_are_bounded() -> None:
    world = World(1)
    for number in range(ENDED_RUNS_KEPT + 5):
        world.apply(batch(command=f"true {number}", count=2), ticks=2)
    machine = world.machine
    assert (len(machine.runs), len(machine.revisions), len(machine.tasks)) == (ENDED_RUNS_KEPT, ENDED_RUNS_KEPT, ENDED_TASKS_KEPT)
    for number in range(TEMPORARY_KEPT + 5):
        world.apply(batch(f"run-{number}", is_temporary=True))
        world.do(Stop(f"run-{number}"))
        world.pass_time(1)
    world.run(1)
    assert len(machine.workloads) == TEMPORARY_KEPT + 1 and "run-0" not in machine.workloads


def test_no_exclusive_run_starts_while_an_attempt_without_a_lease_may_still_run() -> None:
    world = World()
    world.apply(batch(command="work"), ticks=2)
    world.silence(1)
    world.run(22)
    finish(world, world.open("job")[0], 0)
    world.apply(batch(command="work", is_exclusive=True), ticks=3)
    assert states(world) == [RunState.SUCCEEDED, RunState.FAILED]
    assert "task 1 may still run on the silent node 1" in world.history("job")
    world.join(1)
    world.do(StartRun("job"))
    world.run(2)
    assert [task.run for task in world.open("job")] == [3]


def test_skipped_runs_do_not_displace_the_run_that_they_waited_for() -> None:
    world = World(1)
    world.apply(batch(command="work", cron="* * * * *", is_exclusive=True))
    for due_ms in range(1, 2 * ENDED_RUNS_KEPT):
        world.do(StartRun("job", due_ms))
        world.run(1)
    finish(world, world.open("job")[0], 1)
    world.run(1)
    assert states(world) == [RunState.FAILED] + [RunState.SKIPPED] * ENDED_RUNS_KEPT and causes(world) == [Cause.EXITED]


def test_a_long_run_is_kept_after_its_end_although_shorter_ones_began_later() -> None:
    world = World(1)
    world.apply(batch(command="work"), ticks=1)
    for number in range(ENDED_RUNS_KEPT):
        world.apply(batch(command=f"true {number}"), ticks=2)
    finish(world, world.open("job")[0], 1)
    world.run(1)
    assert states(world)[0] is RunState.FAILED


def test_tasks_that_were_rejected_by_a_full_fleet_are_created_later() -> None:
    """Both fit on their own, and no row of the second changes when the first takes the last place."""
    world = World(0)
    for number in range(OPEN_TASKS_MAX - 1):
        world.machine.tasks.put(Task(-number, "others", 1, 0))
    world.watches[world.machine.tables.index(world.machine.tasks)].clear()
    world.apply(batch("first"), batch("second"))
    assert [world.propose(command).is_done for command in world.plan()] == [True, False]
    assert world.wake_ms is not None


def test_a_corrected_schedule_supersedes_the_run_that_fits_nowhere() -> None:
    world = World()
    world.apply(batch(cpu=5_000, cron="0 0 * * *", is_exclusive=True))
    world.do(StartRun("job", 7))
    world.apply(batch(command="true 2", cpu=5_000, cron="0 0 * * *", is_exclusive=True), ticks=30)
    assert states(world) == [RunState.ACTIVE]
    world.apply(batch(cron="0 0 * * *", is_exclusive=True), ticks=4)
    assert states(world) == [RunState.STOPPED, RunState.SUCCEEDED]
    assert [(run.revision, run.due_wall_ms) for run in world.machine.runs] == [(1, 7), (3, 7)]


def test_a_corrected_task_supersedes_the_run_that_fits_nowhere_and_runs_once() -> None:
    for is_exclusive in False, True:
        world = World()
        world.apply(batch(cpu=5_000, is_exclusive=is_exclusive), ticks=1)
        world.apply(batch(is_exclusive=is_exclusive), ticks=30)
        assert states(world) == [RunState.STOPPED, RunState.SUCCEEDED] and not world.open("job")


def test_nothing_supersedes_a_run_that_is_under_way() -> None:
    world = World(1)
    world.apply(batch(command="work", count=2, cpu=600, is_exclusive=True), ticks=2)
    world.apply(batch(is_exclusive=True), ticks=30)
    assert states(world) == [RunState.ACTIVE] * 2
