"""Compares what really runs on the fake runners with the fleet's promises."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from loggos.fleet.specs.workloads import Kind
from loggos.fleet.state.table_rows import Cause, RolloutState, Task, TaskState, Workload
from loggos.sim.checkers.history import Violation
from tests.fleet.simulation.ledger import Ledger
from tests.fleet.simulation.node import TASK_CPU_MILLI, SimMachine
from tests.fleet.simulation.proxy import Proxy
from tests.fleet.simulation.runner import SERVE, Process
from tests.fleet.simulation.user import GANG, REPORT, SINGLE, TIMING


class Checker:
    """The `check_` methods are called at each step of a task, and yield what must never happen."""

    EXCLUSIVE: tuple[str, ...] = (SINGLE.name, REPORT.name)

    def __init__(self, ledger: Ledger, sites: Mapping[int, SimMachine], proxies: Mapping[int, Proxy]) -> None:
        self._ledger = ledger
        self._sites = sites
        self._proxies = proxies
        self._draining_ms: dict[int, int] = {}  # when each task began to drain
        self._owed: dict[int, list[Proxy]] = {}  # by task: the proxies that were live when its drain ended before its time

    def alive(self) -> list[Process]:
        return [process for site in self._sites.values() for process in site.runner.alive()]

    def pids(self) -> dict[int, int]:
        """Return the pid of each replica of a service, by task."""
        return {process.launch.task: process.status.pid for process in self.alive() if process.launch.restarts}

    def check_process(self, step: str, process: Process) -> Iterator[Violation]:
        launch = process.launch
        if step == "started":
            same = {each.launch.task: each.node for each in self.alive() if each.launch.name == launch.name}
            if launch.name in self.EXCLUSIVE and len(same) > 1:
                yield Violation("twice", f"{launch.name} has these tasks on these nodes: {same}")
            used = {each.launch.task: each.launch.cpu_milli for each in self._sites[process.node].runner.alive()}
            if sum(used.values()) > TASK_CPU_MILLI:
                yield Violation("overfull", f"node {process.node} runs these tasks with these millicores: {used}")
        elif step == "signalled":
            for proxy in self._owed.get(launch.task, ()):
                if any(request.process is process for request in proxy.open_requests()):
                    node = proxy.home.node
                    yield Violation("drain", f"task {launch.task} got SIGTERM while the proxy of node {node} had a request on it")

    def check_task(self, step: str, task: Task) -> Iterator[Violation]:
        if step == "draining":
            self._draining_ms[task.id] = task.since_ms
        elif step == "stopping" and task.since_ms - self._draining_ms.get(task.id, task.since_ms) < TIMING.drain_ms:
            self._owed[task.id] = [proxy for proxy in self._proxies.values() if proxy.is_live()]
        elif step == "placed" and task.workload == GANG.name:
            mates = [each for each in self._ledger.machine.open_tasks_of(GANG.name) if each.run == task.run]
            if len(mates) < GANG.count or any(each.token != task.token for each in mates):
                yield Violation("gang", f"task {task.id} was placed without the rest of its gang: {mates}")
        elif step == "ended" and any(each.launch.task == task.id for each in self.alive()):
            is_given_up = task.epoch and task.exit is not None and task.exit.cause is Cause.LOST
            if not is_given_up or task.workload in self.EXCLUSIVE:
                yield Violation("leftover", f"task {task.id} has ended, but its process has not: {task.exit}")

    # --- the wanted state -------------------------------------------------------------------------------------------------------

    def shortfalls(self) -> Iterator[str]:
        """Yield what keeps the services from being as the user wants them."""
        machine = self._ledger.machine
        for site in self._sites.values():
            if site.api is None or not machine.is_live(site.node, site.api.agent.epoch):
                yield f"node {site.node} has no live agent"
            for task in site.runner.processes:
                if self._ledger.tasks[task].state is TaskState.ENDED:
                    yield f"node {site.node} still has the ended task {task}"
        for workload in machine.workloads:
            tasks = machine.open_tasks_of(workload.name)
            if workload.is_stopped and (tasks or workload.is_removed):
                yield f"{workload.name} was stopped, but is not gone"
            elif not workload.is_stopped and machine.spec_of(workload).kind is Kind.SERVICE:
                yield from self._service_shortfalls(workload, tasks)

    def _service_shortfalls(self, workload: Workload, tasks: list[Task]) -> Iterator[str]:
        machine = self._ledger.machine
        spec = machine.spec_of(workload)
        if workload.rollout in (RolloutState.ROLLING, RolloutState.REVERTING):
            yield f"{workload.name} is {workload.rollout.name}"
        if spec.command[0] != SERVE:
            return  # it had no working revision to go back to
        open_nodes = [node.node for node in machine.nodes if not node.is_draining and not node.is_in_maintenance]
        processes = [each for each in self.alive() if each.launch.name == workload.name]
        wanted = len(open_nodes) if spec.is_on_every_node else workload.replicas
        if not len(processes) == len(tasks) == wanted:
            yield f"{workload.name} has {len(processes)} processes and {len(tasks)} tasks instead of {wanted}"
        for process in processes:
            task = self._ledger.tasks[process.launch.task]
            is_serving = self._sites[process.node].runner.serving(task.port) is process and task.pid == process.status.pid
            is_attended = task.is_published and not machine.is_unattended(task)
            if not (is_serving and is_attended and process.launch.command == spec.command and process.node in open_nodes):
                yield f"{workload.name} has {process.status} of {process.launch.command} for {task}"

    def batch_shortfalls(self, since_run: int) -> Iterator[str]:
        """Yield what shows that batch tasks are stuck: the runs up to `since_run` must end, and the schedule must continue."""
        machine = self._ledger.machine
        for spec in GANG, REPORT:
            yield from (f"{run} has not ended" for run in machine.active_runs_of(spec.name) if run.id <= since_run)
        report = machine.workloads.get(REPORT.name)
        if report is not None and not report.is_stopped and all(run.id <= since_run for run in machine.runs_of(REPORT.name)):
            yield "the schedule starts no run"
