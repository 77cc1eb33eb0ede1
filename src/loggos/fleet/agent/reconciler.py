"""Makes a node's runner do what the log says, and the log say what the runner does.

Each pass compares the rows of this node's tasks with the runner's status, and gives every task at most one action: adopt, start,
report, stop or forget. Actions are idempotent, and the reconciler stores nothing, so an agent may exit at any point (F1, F2).

- Nothing is done before a read barrier, because a mirror that is behind would take running tasks for strays.
- A task is started only after its Adopt was committed. So whatever the runner has under an id that was never adopted is a stray,
  as after a restore or a recovery, which give out ids again. It is stopped and forgotten first.
- Nothing starts while a stray is being stopped, because the log has already given away its room and its port.
- Without a quorum the rows do not change, so ordinary tasks keep running (F3) and exclusive ones lose their leases (F4).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Final

from loggos.base.errors import LoggosError
from loggos.base.state_machine import Command
from loggos.fleet.agent.command_probe import CommandProbe
from loggos.fleet.agent.health import HealthCheck
from loggos.fleet.agent.launch import LaunchError, LaunchStep, first_launch
from loggos.fleet.agent.leases import TaskLeases
from loggos.fleet.agent.monitor import RETRY_S, NodeMonitor
from loggos.fleet.agent.overlap import allow_overlap
from loggos.fleet.agent.probes import Probe, checks_of
from loggos.fleet.agent.reports import DETAIL_CHARACTERS_MAX, ReportBudget, recorded_problem, recorded_report, report_of
from loggos.fleet.agent.starvation import ReadTaskStarvation, StarvationWatch
from loggos.fleet.agent.tally import load_of
from loggos.fleet.agent.trial import FRONT_PAGE, front_page_problem, keep_trying
from loggos.fleet.managed.registry import is_database
from loggos.fleet.rules.dependencies import is_coming_up, why_unavailable
from loggos.fleet.rules.releases import commit_of_task
from loggos.fleet.rules.start_failures import PREPARE_MS_MAX, is_node_failure
from loggos.fleet.runner.interface import LastExit, Launch, RunnerStatus, RunnerUnavailableError, TaskStatus
from loggos.fleet.specs.uses import WAITS_FOR
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.applications import is_release_command
from loggos.fleet.state.commands import Adopt, ReportTask, StopHung
from loggos.fleet.state.table_rows import Cause, Exit, Task, TaskState

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

logger = logging.getLogger(__name__)

LEASE_WAIT_S: Final = 0.05  # between looks for a confirmed heartbeat, which an exclusive task needs in order to start
LAUNCH_PATIENCE_S: Final = 300.0  # for how long a launch step is repeated whose failure is passing
MOVE_PATIENCE_S: Final = 30.0  # the same, if another node could take the task
STRAY_PATIENCE_S: Final = 120.0  # for how long a stray holds up other tasks, so that one that cannot be killed does not for ever

Action = Callable[[], Awaitable[None]]


@dataclass(slots=True)
class _Tracked:
    """What this agent knows about one task besides its row and its status."""

    action: asyncio.Task[None] | None = None
    is_launching: bool = False
    is_inherited: bool = True  # an earlier agent has adopted it
    prepared: Launch | None = None  # kept until the runner has it, since a start that seemed to fail may have taken effect
    stop_sent: bool = False
    rejected: tuple[Command, int] | None = None  # with the task's term; it is not proposed again until one of them changes
    reported: ReportTask | None = None
    budget: ReportBudget = field(default_factory=ReportBudget)
    ending: LastExit | None = None  # why it has ended, if the runner does not know
    start: tuple[int, int] | None = None  # the pid and the restarts of the start that `health` checks
    health: HealthCheck | None = None
    starvation: StarvationWatch | None = None  # while the runner has processes of it
    checking: list[asyncio.Task[None]] = field(default_factory=list)


class Reconciler:
    """Runs the tasks that are placed on this node. Tests override its decisions to plant bugs.

    `environment` has the variables that all tasks get. `read_starvation` is None where the runner is simulated.
    """

    LEASES: type[TaskLeases] = TaskLeases

    def __init__(
        self,
        agent: Agent,
        monitor: NodeMonitor,
        probe: Probe,
        environment: Mapping[str, str],
        steps: Sequence[LaunchStep],
        read_starvation: ReadTaskStarvation | None = None,
    ) -> None:
        self.agent = agent
        self.leases = self.LEASES(agent)
        self._monitor = monitor
        self._probe = probe
        self._environment = environment
        self._steps = steps
        self._read_starvation = read_starvation
        self.on_forget: list[Callable[[], None]] = []  # called after the runner has dropped an ended task
        self._tracked: dict[int, _Tracked] = {}
        self._status: RunnerStatus | None = None  # None if it may be out of date
        self._strays_since_s: float | None = None  # since when the runner has had a stray that has not ended
        self._wake = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None
        agent.answer(FRONT_PAGE, int, partial(front_page_problem, agent, probe))
        agent.on_change.append(self._wake.set)
        monitor.on_runner_change = self._on_runner_change
        agent.env.spawner.spawn(self._run(), "reconcile")

    def ready_for_s(self, task_id: int) -> float:
        """Return the time since the present start of a task first became ready, or 0 if it has not."""
        health = self._tracked[task_id].health if task_id in self._tracked else None
        if health is None or health.first_ready_s is None:
            return 0.0
        return self.agent.env.loop.time() - health.first_ready_s

    # --- decisions --------------------------------------------------------------------------------------------------------------

    async def catch_up(self) -> None:
        """Return once the mirror has everything that an earlier agent of this node can have acted on."""
        while not await self.agent.catch_up():
            pass

    def is_stray(self, task: Task | None) -> bool:
        """Return whether a task of the runner must go, given the open task of this node that has its id."""
        return task is None or not task.epoch

    def is_lost(self, task: Task) -> bool:
        """Return whether a task that the runner does not have was started before. Such a task is never started again."""
        return task.state is not TaskState.PLACED or bool(task.pid)

    def must_not_start(self, task: Task, tracked: _Tracked) -> bool:
        """Return whether a task is being stopped, or must run at most once and may have begun (F13).

        A power cut can take the runner's record of a start that an earlier agent had yet to report.
        """
        spec = self.agent.machine.spec_of(task)
        runs_once = is_release_command(spec) or spec.session is not None
        return task.state is TaskState.STOPPING or (runs_once and tracked.is_inherited)

    def waits_for_strays(self) -> bool:
        """Return whether a task must not start yet, because a stray may still use its room or its port."""
        if self._strays_since_s is None:
            return False
        left_s = self._strays_since_s + STRAY_PATIENCE_S - self.agent.env.clock.monotonic()
        if left_s > 0:
            self._wake_within(left_s)
        return left_s > 0

    def needs_adoption(self, task: Task) -> bool:
        """Return whether this agent's epoch has yet to take over the task."""
        return task.epoch != self.agent.epoch

    def decide(self, task_id: int, task: Task | None, status: TaskStatus | None, tracked: _Tracked) -> Action | None:
        """Return the next action for a task that is on this node according to the log, to the runner, or to both."""
        if status is not None and self.is_stray(task):
            if status.phase == "ended":
                return partial(self._forget, task_id, tracked)
            return None if tracked.stop_sent else partial(self._stop, task_id, tracked)
        if task is None:
            return None
        if status is not None and task.state is TaskState.STOPPING and status.phase != "ended" and not tracked.stop_sent:
            return partial(self._stop, task_id, tracked)
        if not self._is_offered():
            return None
        if self.needs_adoption(task):
            if not task.epoch:
                tracked.is_inherited = False
            return self._proposal(Adopt(task.node, self.agent.epoch, task_id), task, tracked)
        if status is None and tracked.ending is None:
            if not task.pid and self.must_not_start(task, tracked):
                return partial(self._stop, task_id, tracked)  # so that a start which is still under way has no effect
            if not self.is_lost(task):
                tracked.is_launching = not self.waits_for_strays()
                return partial(self._launch, task, self.agent.machine.spec_of(task), tracked) if tracked.is_launching else None
            tracked.ending = LastExit("lost", 0, "its runner has restarted", self.agent.env.clock.wall_ms())
        if tracked.health is not None and tracked.health.hang and task.state is TaskState.RUNNING:
            return self._proposal(StopHung(task.node, task.epoch, task_id, tracked.health.hang), task, tracked)
        return self._report(task, status or TaskStatus(task_id, "ended", exit=tracked.ending), tracked)

    def _report(self, task: Task, status: TaskStatus, tracked: _Tracked) -> Action | None:
        """Return the action that reports a change of the task, if there is one and it is due."""
        is_starved = tracked.starvation is not None and tracked.starvation.is_excused
        report = report_of(task, status, tracked.health, is_starved)
        known = tracked.reported if tracked.reported and tracked.reported.epoch == task.epoch else recorded_report(task)
        if report == known:
            return None
        is_urgent = report.has_ended or (known.is_ready and not report.is_ready)
        wait_s = 0.0 if is_urgent else tracked.budget.wait_s(self.agent.env.clock.monotonic())
        if wait_s:
            self._wake_within(wait_s)
            return None
        return self._proposal(report, task, tracked)

    def _proposal(self, command: Command, task: Task, tracked: _Tracked) -> Action | None:
        return None if tracked.rejected == (command, task.term) else partial(self._propose, command, task.term, tracked)

    # --- passes -----------------------------------------------------------------------------------------------------------------

    def _on_runner_change(self) -> None:
        self._status = None
        self._wake.set()

    async def _run(self) -> None:
        await self.catch_up()
        while True:
            self._wake.clear()
            try:
                await self._pass()
            except RunnerUnavailableError:
                self._wake_within(RETRY_S)
            await self._wake.wait()

    async def _pass(self) -> None:
        acting = {task_id for task_id, tracked in self._tracked.items() if tracked.action is not None}
        status = self._status or await self._fetch_status()  # it may be older than the actions that end meanwhile
        own = {task.id: task for task in self.agent.machine.tasks_on(self.agent.config.id) if not task.is_orphaned}
        statuses = {each.task: each for each in status.tasks}
        if not any(each.phase != "ended" and self.is_stray(own.get(each.task)) for each in status.tasks):
            self._strays_since_s = None
        elif self._strays_since_s is None:
            self._strays_since_s = self.agent.env.clock.monotonic()
        for task_id in {**own, **statuses, **self._tracked}:
            tracked = self._tracked.setdefault(task_id, _Tracked())
            self._measure_starvation(own.get(task_id), statuses.get(task_id), tracked)
            self._check_health(own.get(task_id), statuses.get(task_id), tracked)
            self._follow_start(own.get(task_id), statuses.get(task_id), tracked)
            self._follow_primary(own.get(task_id), tracked)
            if task_id in acting:
                self._cancel_needless_launch(own.get(task_id), tracked)
            elif task_id not in own and task_id not in statuses:
                del self._tracked[task_id]
            elif (action := self.decide(task_id, own.get(task_id), statuses.get(task_id), tracked)) is not None:
                tracked.action = self.agent.env.spawner.spawn(self._act(action), f"task-{task_id}")
                tracked.action.add_done_callback(partial(self._on_action_done, tracked))
        specs = {task.id: self.agent.machine.spec_of(task) for task in own.values() if task.id in statuses}
        self.leases.hold({task_id: spec.timing.lease_ms for task_id, spec in specs.items() if spec.is_exclusive})

    async def _fetch_status(self) -> RunnerStatus:
        status = await self.agent.runner.status()
        self._monitor.set_read_only(status.is_read_only)
        self._status = None if self._wake.is_set() else status
        return status

    def _measure_starvation(self, task: Task | None, status: TaskStatus | None, tracked: _Tracked) -> None:
        if task is not None and status is not None and status.phase != "ended":
            if tracked.starvation is None:
                tracked.starvation = StarvationWatch(self.agent.env, task.id, self._read_starvation, self._wake.set)
        elif tracked.starvation is not None:
            tracked.starvation.stop()
            tracked.starvation = None

    def _follow_start(self, task: Task | None, status: TaskStatus | None, tracked: _Tracked) -> None:
        """Follow the deadline that the controller has for a replica that is not ready."""
        if task is None or status is None or tracked.starvation is None:
            return
        is_ready = tracked.health is not None and tracked.health.is_ready
        if is_ready or task.run or not task.is_active:
            tracked.starvation.set_deadline(0)
        elif status.phase == "preparing":
            tracked.starvation.set_deadline(PREPARE_MS_MAX)
        else:
            tracked.starvation.set_deadline(self.agent.machine.spec_of(task).timing.start_ms)

    def _follow_primary(self, task: Task | None, tracked: _Tracked) -> None:
        machine = self.agent.machine
        if task is not None and tracked.health is not None and machine.spec_of(task).primary:
            primaries = (each for each in machine.open_tasks_of(task.workload) if each.is_primary and each.id != task.id)
            tracked.health.set_may_be_promoted(not any(each.is_published and machine.is_visible(each) for each in primaries))

    def _check_health(self, task: Task | None, status: TaskStatus | None, tracked: _Tracked) -> None:
        """Keep the checks running for the present start of a task's command, if it is a service or has a port."""
        is_running = status is not None and status.phase == "running" and not self.is_stray(task)
        start = (status.pid, status.restarts) if status is not None and is_running else None
        if start == tracked.start:
            return
        while tracked.checking:
            tracked.checking.pop().cancel()
        tracked.start = start
        tracked.health = None
        if task is None or status is None or start is None or tracked.starvation is None:
            return
        spec = self.agent.machine.spec_of(task)
        if spec.kind is Kind.SERVICE or status.port:
            is_known = start == (task.pid, task.restarts)
            known = (task.is_ready, recorded_problem(task)) if is_known else (False, "")
            ports = {"": status.port, **dict(status.ports)}
            clock = tracked.starvation.clock
            probe = CommandProbe(self._probe, self.agent.runner, task.id)
            health = HealthCheck(probe, ports, self._wake.set, *known, clock, is_database=is_database(spec))
            tracked.health = health
            checks = checks_of(self.agent.machine, task)
            loops = [health.follow_readiness(checks, load_of(self.agent, task, status.port))]
            if checks.live is not None and not task.run:
                load = load_of(self.agent, task, status.port)
                loops.append(health.follow_liveness(checks.live, spec.timing.start_ms / 1000, load))
            if checks.primary is not None:
                health.is_primary = is_known and task.is_primary
                loops.append(health.follow_primary(checks.primary))
            if task.is_on_trial:
                loops.append(keep_trying(self.agent, self._probe, task.id, health))
            if not task.run:
                loops.append(allow_overlap(self.agent, task.id))
            tracked.checking = [self.agent.env.spawner.spawn(loop, f"health-{task.id}") for loop in loops]

    def _cancel_needless_launch(self, task: Task | None, tracked: _Tracked) -> None:
        if tracked.is_launching and tracked.action is not None and (task is None or task.state is not TaskState.PLACED):
            tracked.is_launching = False
            tracked.action.cancel()

    def _is_offered(self) -> bool:
        return self.agent.machine.is_live(self.agent.config.id, self.agent.epoch)

    def _wake_within(self, delay_s: float) -> None:
        loop = self.agent.env.loop
        if self._timer is None or self._timer.when() > loop.time() + delay_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = loop.call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._wake.set()

    # --- actions ----------------------------------------------------------------------------------------------------------------

    async def _act(self, action: Action) -> None:
        try:
            await action()
        except RunnerUnavailableError:
            await asyncio.sleep(RETRY_S)

    def _on_action_done(self, tracked: _Tracked, action: asyncio.Task[None]) -> None:
        tracked.action = None
        tracked.is_launching = False
        self._status = None
        self._wake.set()

    async def _propose(self, command: Command, term: int, tracked: _Tracked) -> None:
        if isinstance(command, ReportTask) and command.exit is not None:
            await self._monitor.announce_disks()
        outcome = await self.agent.propose(command)
        if outcome is None:
            tracked.reported = None  # the row says whether it took effect
            await asyncio.sleep(RETRY_S)
        elif not outcome.is_done:
            tracked.rejected = command, term
            logger.info("a command was rejected", {"command": type(command).__name__, "why": outcome.reason})
        elif isinstance(command, ReportTask):
            tracked.reported = command
            tracked.budget.spend(self.agent.env.clock.monotonic())

    async def _stop(self, task_id: int, tracked: _Tracked) -> None:
        await self.agent.runner.stop(task_id)
        tracked.stop_sent = True

    async def _forget(self, task_id: int, tracked: _Tracked) -> None:
        await self.agent.runner.forget(task_id)
        tracked.stop_sent = False  # the id may be that of a task which has yet to start
        for callback in self.on_forget:
            callback()

    async def _launch(self, task: Task, spec: WorkloadSpec, tracked: _Tracked) -> None:
        try:
            launch = tracked.prepared = tracked.prepared or await self._prepare(task, spec, tracked)
        except LaunchError as error:
            tracked.ending = LastExit("not_started", 0, str(error), self.agent.env.clock.wall_ms())
            return
        if spec.is_exclusive:
            while (deadline_ms := self._first_deadline_ms(task.id, spec.timing.lease_ms)) is None:
                if self.agent.epoch != task.epoch:
                    return
                await asyncio.sleep(LEASE_WAIT_S if self.agent.log.leader else RETRY_S)
            launch = replace(launch, deadline_ms=deadline_ms)
        tracked.is_launching = False  # a cancelled start could still take effect, after the task was forgotten
        try:
            await self.agent.runner.start(launch)
        except RunnerUnavailableError as error:
            await self._report_delay(task, str(error), tracked)
            raise
        tracked.prepared = None

    def _first_deadline_ms(self, task_id: int, lease_ms: int) -> int | None:
        """Return the deadline with which an exclusive task starts, or None while less than a third of a lease would be left."""
        deadline_ms = self.leases.deadline_ms(task_id, lease_ms)
        return deadline_ms if deadline_ms and deadline_ms - self.agent.runner.now_ms() >= lease_ms // 3 else None

    async def _prepare(self, task: Task, spec: WorkloadSpec, tracked: _Tracked) -> Launch:
        """Return a task's launch after all steps. Raises LaunchError if one fails for good, or for too long."""
        agent = self.agent
        await self._await_used(task, spec, tracked)
        workload = agent.machine.workloads.get(task.workload)
        count = workload.replicas if workload is not None and spec.kind is Kind.SERVICE else spec.count
        environment = {**self._environment, "LOGGOS_CLUSTER": ",".join(agent.client_addresses())}
        if commit := commit_of_task(agent.machine, task, spec):
            environment["LOGGOS_COMMIT"] = commit
        if (revision := agent.machine.revisions.get((task.workload, task.revision))) is None:
            raise LaunchError("its workload was removed meanwhile")
        launch = first_launch(task, spec, revision.user, count, environment, agent.section.proxy_port)
        began_s = agent.env.clock.monotonic()
        for step in self._steps:
            while True:
                try:
                    launch = await step(task, spec, launch)
                    break
                except (LoggosError, OSError) as error:
                    if (isinstance(error, LaunchError) and not error.is_passing) or self._is_out_of_patience(task, began_s):
                        raise LaunchError(str(error)) from None
                    await self._report_delay(task, str(error), tracked)
                await asyncio.sleep(RETRY_S)
        return launch

    async def _await_used(self, task: Task, spec: WorkloadSpec, tracked: _Tracked) -> None:
        """Wait for the services that a task uses while they are starting, for at most their `start_ms`."""
        machine = self.agent.machine
        clock = self.agent.env.clock
        began_s = clock.monotonic()
        for name in spec.uses if spec.session is None else ():
            while is_coming_up(machine, name):
                start_s = machine.spec_of(machine.workloads[name]).timing.start_ms / 1000
                if clock.monotonic() - began_s > min(start_s, LAUNCH_PATIENCE_S):
                    break
                await self._report_delay(task, f"{WAITS_FOR}{name}, which {why_unavailable(machine, name)}", tracked)
                await self.agent.changed(RETRY_S)

    def _is_out_of_patience(self, task: Task, began_s: float) -> bool:
        agent = self.agent
        waited_s = agent.env.clock.monotonic() - began_s
        if not MOVE_PATIENCE_S < waited_s <= LAUNCH_PATIENCE_S:
            return waited_s > LAUNCH_PATIENCE_S
        is_own = task.id in agent.machine.holders_by_node.of(task.node) and self._is_offered()
        may_move = is_own and agent.is_in_touch
        return may_move and is_node_failure(agent.machine, task, Exit(Cause.NOT_STARTED))

    async def _report_delay(self, task: Task, why: str, tracked: _Tracked) -> None:
        report = ReportTask(task.node, task.epoch, task.id, health=why[:DETAIL_CHARACTERS_MAX])
        if report != tracked.reported and not tracked.budget.wait_s(self.agent.env.clock.monotonic()):
            await self._propose(report, task.term, tracked)
