"""The fleet's state machine and controller without a cluster: a log that is a counter, and agents and a placer that are fakes.

The controller is driven as node/controller.py does: with the changed keys, and with all keys only when it has asked for that.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from loggos.base.events import Event, RegistrationFenced
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, Outcome
from loggos.fleet.controller.plan import FleetPlanner
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.rules.constraints import candidate_nodes
from loggos.fleet.rules.room import Room
from loggos.fleet.specs.workloads import Kind, Resources, Timing, WorkloadSpec
from loggos.fleet.state.commands import AGENT, Adopt, Apply, Assignment, EndTrial, Offer, Place, Release, ReportTask, Withhold
from loggos.fleet.state.table_rows import Cause, Condition, Exit, NodeOffer, Task, TaskState, Workload

TIMING = Timing(start_ms=20_000, drain_ms=5_000, stop_ms=1_000, replace_ms=18_000, lease_ms=30_000)
OFFER = NodeOffer("host", cpu_milli=1_000, memory_mib=1_000, gpus=2)
WALL_MS = 1_800_000_000_000
TICK_MS = 1_000
# A fake task does what the first word of its command says. Any other one gets ready and runs for ever.
ENDINGS = {"true": Exit(Cause.EXITED), "false": Exit(Cause.EXITED, 1), "missing": Exit(Cause.NOT_STARTED, detail="no such file")}


def service(name: str = "api", command: str = "serve", count: int = 1, cpu: int = 100, **fields: Any) -> WorkloadSpec:
    return replace(WorkloadSpec(name, Kind.SERVICE, tuple(command.split()), Resources(cpu, 10, 10), TIMING, count), **fields)


def batch(name: str = "job", command: str = "true", count: int = 1, **fields: Any) -> WorkloadSpec:
    return service(name, command, count, kind=Kind.TASK, **fields)


@dataclass
class Process:
    spec: WorkloadSpec
    run: int
    deadline_ms: int
    exit: Exit | None = None


@dataclass
class Host:
    """A machine. Its processes run on while `epoch` is 0, which means that it has no agent."""

    node: int
    epoch: int = 0
    processes: dict[int, Process] = field(default_factory=dict)
    releases: bool = True
    adopts: bool = True
    failure: Exit | None = None  # with which each task that is placed there ends


class World:
    level = 6
    ends_trials = True

    def __init__(
        self, nodes: int = 3, machine: type[FleetStateMachine] = FleetStateMachine, planner: type[FleetPlanner] = FleetPlanner
    ) -> None:
        self.machine = machine()
        self.planner = planner(self.machine)
        self.watches = [table.watch() for table in self.machine.tables]
        self.index = 0
        self.now_ms = 1_000
        self.wake_ms: int | None = None
        self.hosts = {node: Host(node) for node in range(1, nodes + 1)}
        self.abandoned: list[Host] = []  # machines that were replaced, but are still running
        self.busy: set[int] = set()  # tasks that are finishing a job, and so do not stop
        self.hung: set[int] = set()  # tasks that fail their health checks, whatever their command
        for node in self.hosts:
            self.join(node)

    # --- the log ---

    def _next(self) -> tuple[Index, Stamps]:
        self.index += 1
        return Index(self.index), Stamps(WALL_MS + self.now_ms, self.now_ms, self.level)

    def propose(self, command: Command) -> Outcome:
        return self.machine.apply(*self._next(), command.encoded(), True)

    def do(self, command: Command) -> int:
        outcome = self.propose(command)
        assert outcome.is_done, (command, outcome.reason)
        return outcome.marks[0]

    def event(self, event: Event) -> bool:
        return self.machine.handle_event(*self._next(), event)

    def apply(self, *specs: WorkloadSpec, ticks: int = 0) -> None:
        self.do(Apply(specs))
        self.run(ticks)

    def join(self, node: int, offer: NodeOffer = OFFER) -> None:
        self.silence(node)
        self.hosts[node].epoch = self.index + 1
        self.do(Offer(node, self.hosts[node].epoch, offer))

    def report(self, node: int, condition: Condition) -> None:
        self.hosts[node].adopts = not condition.lacks_runner
        self.do(Withhold(node, self.hosts[node].epoch, OFFER, condition))

    def silence(self, node: int) -> None:
        if epoch := self.hosts[node].epoch:
            self.hosts[node].epoch = 0
            self.event(RegistrationFenced(node, AGENT, epoch))

    # --- the actors ---

    def plan(self) -> list[Command]:
        changed: list[Any] = [list(watch) for watch in self.watches]
        if self.wake_ms is not None and self.now_ms >= self.wake_ms:
            self.wake_ms = None
            changed = [table.keys() for table in self.machine.tables]
        for watch in self.watches:
            watch.clear()
        commands, wake_ms = self.planner.plan(changed, self.now_ms)
        if wake_ms is not None:
            assert wake_ms > self.now_ms
            self.wake_ms = min(wake_ms, self.wake_ms or wake_ms)
        return commands

    def control(self) -> None:
        for _ in range(100):
            commands = self.plan()
            if not commands:
                return
            outcomes = [self.propose(command) for command in commands]
            assert any(outcome.is_done for outcome in outcomes), (commands, outcomes)
        raise AssertionError(f"the controller does not come to rest: {commands}")

    def place(self) -> None:
        machine = self.machine
        for task in machine.tasks_in(TaskState.PENDING):
            spec = machine.spec_of(task)
            room = Room(machine)
            nodes = candidate_nodes(machine.nodes, spec, task.failed_on)
            nodes = [node for node in nodes if task.wanted_node in (0, node.node) and not room.obstacle(spec, node)]
            if nodes:
                node = min(nodes, key=lambda node: machine.holders_by_node.count(node.node))
                self.do(Place(node.node, node.epoch, (Assignment(task.id, task.term, node.node, node.epoch, "it fits"),)))

    def reconcile(self, host: Host) -> None:
        tasks = {task.id: task for task in self.machine.tasks_on(host.node) if not task.is_orphaned}
        host.processes = {number: process for number, process in host.processes.items() if number in tasks}
        for task in tasks.values() if host.adopts else ():
            if task.epoch != host.epoch:
                self.do(Adopt(host.node, host.epoch, task.id))
            self._tend(host, task)
        for task in self.machine.tasks_in(TaskState.DRAINING) if host.releases else ():
            self.do(Release(host.node, host.epoch, task.id))

    def _tend(self, host: Host, task: Task) -> None:
        spec = self.machine.spec_of(task)
        process = host.processes.get(task.id)
        if host.failure and task.state is TaskState.PLACED:
            self.do(ReportTask(host.node, host.epoch, task.id, exit=host.failure, has_ended=True))
            return
        if process is None and task.state is TaskState.PLACED:
            host.processes[task.id] = Process(spec, task.run, self.now_ms + spec.timing.lease_ms * 2 // 3)
            self.do(ReportTask(host.node, host.epoch, task.id, pid=task.id))
            return
        exit = Exit(Cause.LOST) if process is None else process.exit or ENDINGS.get(spec.command[0])
        if exit is None and task.state is TaskState.STOPPING and task.id not in self.busy:
            exit = Exit(Cause.STOPPED, -15)
        if process is None or exit is not None:
            host.processes.pop(task.id, None)
            self.do(ReportTask(host.node, host.epoch, task.id, exit=exit, has_ended=True))
            return
        process.deadline_ms = self.now_ms + spec.timing.lease_ms * 2 // 3
        report = ReportTask(host.node, host.epoch, task.id, pid=task.id, is_ready=True)
        if spec.command[0] == "unready" or task.id in self.hung:
            report = replace(report, is_ready=False, health="GET /health: 500")
        elif spec.command[0] == "crash":
            report = replace(report, pid=0, is_ready=False, restarts=task.restarts + 1, exit=Exit(Cause.EXITED, 3))
        self.do(report)
        if task.is_on_trial and report.is_ready and self.ends_trials:
            failure = "returned 5xx" if spec.command[0] == "errors" else ""
            self.propose(EndTrial(host.node, host.epoch, task.id, task.restarts, failure))

    def pass_time(self, ms: int) -> None:
        self.now_ms += ms
        for host in (*self.hosts.values(), *self.abandoned):
            for process in host.processes.values():
                if process.spec.is_exclusive and process.exit is None and self.now_ms >= process.deadline_ms:
                    process.exit = Exit(Cause.LEASE_EXPIRED)

    def run(self, ticks: int) -> None:
        for _ in range(ticks):
            self.control()
            self.place()
            for host in self.hosts.values():
                if host.epoch:
                    self.reconcile(host)
            self.control()
            self.check()
            self.pass_time(TICK_MS)

    # --- looking ---

    def check(self) -> None:
        """Assert that no node is overfull, and that exclusive processes of one workload are of one run."""
        machine = self.machine
        for node in machine.nodes:
            specs = [machine.spec_of(task) for task in machine.tasks_on(node.node)]
            ports = [spec.port for spec in specs if spec.port]
            assert sum(spec.resources.cpu_milli for spec in specs) <= node.offer.cpu_milli, "overfull"
            assert len(ports) == len(set(ports)), "overfull"
            held = machine.holders_by_node.held(node.node)
            assert (held.tasks, held.amounts["cpu_milli"]) == (len(specs), sum(spec.resources.cpu_milli for spec in specs))
        owners: dict[str, tuple[int, int]] = {}
        for host in (*self.hosts.values(), *self.abandoned):
            for number, process in host.processes.items():
                if process.spec.is_exclusive and process.exit is None:
                    owner = (process.run, 0 if process.run else number)
                    assert owners.setdefault(process.spec.name, owner) == owner, f"two of {process.spec.name}"

    def workload(self, name: str = "api") -> Workload:
        return self.machine.workloads[name]

    def open(self, name: str = "api") -> list[Task]:
        return self.machine.open_tasks_of(name)

    def serving(self, name: str = "api") -> list[Task]:
        return [task for task in self.open(name) if task.is_published]

    def history(self, name: str = "api") -> str:
        return "\n".join(change.what for change in self.machine.changes_of(name))
