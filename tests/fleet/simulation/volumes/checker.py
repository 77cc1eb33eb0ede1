"""Compares what the fake runners' disks hold, and who writes to them, with the promises about volumes (F14 to F17)."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from loggos.fleet.controller.replicas import REPLACED
from loggos.fleet.state.table_rows import Cause, Task
from loggos.sim.checkers.history import Violation
from tests.fleet.simulation.checker import Checker
from tests.fleet.simulation.ledger import Ledger
from tests.fleet.simulation.node import SimMachine
from tests.fleet.simulation.proxy import Proxy
from tests.fleet.simulation.runner import Process


class VolumeChecker(Checker):
    """Each start of a command writes to its volumes, and must find the last write of its replica, unless that was `given_up`."""

    def __init__(
        self, ledger: Ledger, sites: Mapping[int, SimMachine], proxies: Mapping[int, Proxy], given_up: Collection[str]
    ) -> None:
        super().__init__(ledger, sites, proxies)
        self._given_up = given_up
        self._written: dict[tuple[str, int, str], tuple[str, int]] = {}  # by service, replica and name: directory and task

    def _kept(self) -> dict[tuple[str, int, str], tuple[str, int]]:
        return {volume: write for volume, write in self._written.items() if write[0] not in self._given_up}

    def check_process(self, step: str, process: Process) -> Iterator[Violation]:
        yield from super().check_process(step, process)
        launch = process.launch
        disk = self._sites[process.node].runner.disk
        for mount in launch.volumes if step == "executed" else ():
            if len(users := [each.launch.task for each in self.alive() if mount in each.launch.volumes]) > 1:
                yield Violation("shared", f"the tasks {users} run on the volume {mount.key}")
            if mount.key in self._given_up:
                continue
            volume = launch.name, int(launch.environment["LOGGOS_REPLICA"]), mount.name
            kept = self._kept()
            if volume in kept and kept[volume][1] not in disk[mount.key]:
                yield Violation("empty", f"task {launch.task} started on {mount.key} without the write {kept[volume]}")
            others = (key for (name, replica, _), (key, _) in kept.items() if name == launch.name and replica != volume[1])
            if any(map(disk.get, others)):
                yield Violation("together", f"node {process.node} has the data of two replicas of {launch.name}")
            disk[mount.key].append(launch.task)
            self._written[volume] = mount.key, launch.task

    def check_task(self, step: str, task: Task) -> Iterator[Violation]:
        yield from super().check_task(step, task)
        machine = self._ledger.machine
        workload = machine.workloads[task.workload]
        if not task.volumes or workload.is_stopped or not machine.spec_of(workload).volumes:
            return
        kept = {replica: writer for (name, replica, _), (_, writer) in self._kept().items() if name == task.workload}
        if step == "draining" and task.is_ready and task.stop_reason.startswith(REPLACED):
            up = {each.number for each in machine.open_tasks_of(task.workload) if each.is_published and machine.is_visible(each)}
            if down := [each for each in kept if each < workload.replicas and each not in (task.number, *up)]:
                yield Violation("second", f"task {task.id} was stopped for an update while the replicas {down} were down")
        is_given_up = step == "ended" and task.exit is not None and task.exit.cause is Cause.LOST and "silent" in task.exit.detail
        if is_given_up and kept.get(task.number) == task.id:
            yield Violation("lost", f"task {task.id} was given up, although only its node has its data")

    def leftovers(self) -> Iterator[str]:
        """Yield the differences between the rows and the directories that hold data."""
        stored = {key for site in self._sites.values() for key, writes in site.runner.disk.items() if writes}
        listed = {each.directory for each in self._ledger.machine.volumes if each.has_data}
        yield from (f"{key} was not deleted" for key in sorted(stored - listed))
        yield from (f"{key} is gone" for key, _ in self._kept().values() if key not in stored)
