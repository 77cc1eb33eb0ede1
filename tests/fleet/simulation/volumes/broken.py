"""Planted bugs in volumes, which the seeds must find."""

from __future__ import annotations

from typing import Final

from loggos.base.ids import Index, Stamps
from loggos.fleet.controller.numbered import next_to_update
from loggos.fleet.controller.plan import FleetPlanner
from loggos.fleet.controller.replicas import Replicas
from loggos.fleet.controller.step import Step
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.state.controller_commands import Prune
from loggos.fleet.state.table_rows import Task, Volume
from loggos.fleet.volumes.node_volumes import NodeVolumes
from tests.fleet.simulation.node import SimAgent, SimFleet


class StartsBesideStoppingTask(SimFleet):
    """A volume counts as free once its task has been asked to stop."""

    class Broken(FleetStateMachine):
        def numbers_taken(self, name: str) -> set[int]:
            return {task.number for task in self.open_tasks_of(name) if task.is_active}

    MACHINE = Broken
    RULES = ("shared",)


class RecreatesMissingDirectories(SimFleet):
    """The agent makes sure that the directory exists, whatever the log says."""

    class Agent(SimAgent):
        class Broken(NodeVolumes):
            def may_create(self, volume: Volume) -> bool:
                return True

        VOLUMES = Broken

    AGENT_PROCESS = Agent
    RULES = ("empty",)


class UpdatesBesideDownReplica(SimFleet):
    """An update waits for its own last replica, but not for one that a fault has taken down."""

    class Broken(FleetPlanner):
        def end_next(self, step: Step, replicas: Replicas) -> None:
            if (task := next_to_update(step, replicas)) is not None and all(each.is_ready for each in replicas.good):
                step.end(task, replicas.why_old(task))
            else:
                super().end_next(step, replicas)

    PLANNER = Broken
    RULES = ("second",)


class ForgetsVolumesOfRemovedServices(SimFleet):
    """The rows of volumes are dropped with the other rows of their service."""

    class Broken(FleetStateMachine):
        def _prune(self, command: Prune, index: Index, stamps: Stamps) -> int:
            super()._prune(command, index, stamps)
            for volume in () if command.name in self.workloads else self.volumes_of(command.name):
                self.volumes.drop(volume.id)
            return 0

    MACHINE = Broken
    RULES = ("empty",)


class GivesUpSilentReplicas(SimFleet):
    """A replica with volumes is declared lost like any other, which ends its sessions."""

    class Broken(FleetStateMachine):
        def is_irreplaceable(self, task: Task) -> bool:
            return False

    MACHINE = Broken
    RULES = ("lost",)


PLANTED: Final = {bug.__name__: bug for bug in SimFleet.__subclasses__() if bug.__module__ == __name__}
