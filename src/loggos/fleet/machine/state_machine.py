"""The fleet's state machine: which services and tasks should run, and which do, on which nodes.

Users propose what should run. The leader's controller (controller/) creates and ends tasks, the scheduling agent places them, and
each node's agent reports on its own. state/tables.py has the state and its invariants, and handlers/ the commands' effects.
This file adds what the cluster says about nodes.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from loggos.base.events import (
    Event,
    NodeDrainChanged,
    NodeGone,
    NodeMaintenanceChanged,
    NodeRemoved,
    NodeReplaced,
    RegistrationFenced,
    TaskAdmitted,
    TaskEnded,
    UserRemoved,
)
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandHandler, CommandRejectedError
from loggos.fleet.machine.handlers.artifacts import ArtifactHandlers
from loggos.fleet.machine.handlers.measurements import MeasurementHandlers
from loggos.fleet.machine.handlers.reverts import RevertHandlers
from loggos.fleet.machine.handlers.rotations import RotationHandlers
from loggos.fleet.machine.handlers.tasks import TaskHandlers
from loggos.fleet.specs.bounds import AMOUNT_MAX, GPUS_MAX, OFFER_BYTES_MAX, RESTART_MS_MAX
from loggos.fleet.specs.levels import SUCCESSION_LEVEL
from loggos.fleet.state import applications, commands
from loggos.fleet.state import controller_commands as decisions
from loggos.fleet.state.artifacts import ClaimArtifact, PublishArtifact
from loggos.fleet.state.choices import Resume, SetMaintenance, StartApplication
from loggos.fleet.state.removal_commands import DestroyApplication, ReportDestruction
from loggos.fleet.state.standing import SetStanding, Standing
from loggos.fleet.state.table_rows import FleetNode, NodeMark, TaskState


class FleetStateMachine(RevertHandlers, MeasurementHandlers, RotationHandlers, TaskHandlers, ArtifactHandlers):
    """The replicated state of the fleet."""

    ID = commands.FLEET
    LEVEL = 5
    EMITS = (TaskAdmitted, TaskEnded)
    CONSUMES = (RegistrationFenced, NodeGone, NodeDrainChanged, NodeMaintenanceChanged, NodeRemoved, NodeReplaced, UserRemoved)

    def __init__(self) -> None:
        super().__init__(
            {
                commands.Apply: self._apply,
                commands.Scale: self._scale,
                **self._revert_handlers(),
                commands.Stop: self._stop,
                commands.StopSchedule: self._stop_schedule,
                commands.Restart: self._restart,
                commands.StartRun: self._start_run,
                commands.SetSecret: self._set_secret,
                commands.RemoveSecret: self._remove_secret,
                commands.SeedDatabase: self._seed_database,
                commands.BeginRotation: self._begin_rotation,
                commands.AdvanceRotation: self._advance_rotation,
                commands.Reseal: self._reseal,
                commands.Offer: self._offer,
                commands.Withhold: self._offer,
                commands.Renew: self._renew,
                commands.EndTrial: self._end_trial,
                commands.AllowOverlap: self._allow_overlap,
                commands.StopHung: self._stop_hung,
                commands.Adopt: self._adopt,
                commands.Admit: self._admit,
                commands.ReportTask: self._report,
                commands.PortsReport: self._report,
                ClaimArtifact: self._claim_artifact,
                PublishArtifact: self._publish_artifact,
                commands.Release: self._release,
                commands.Place: self._place,
                commands.Evict: self._evict,
                commands.Explain: self._explain,
                commands.ConfirmVolumes: self._confirm_volumes,
                commands.DeleteVolumes: self._delete_volumes,
                commands.DropVolume: self._drop_volume,
                commands.BeginMeasurement: self._begin_measurement,
                commands.AddSpare: self._add_spare,
                commands.EndMeasurement: self._end_measurement,
                **self._decision_handlers(),
                applications.Deploy: self._deploy,
                applications.StopApplication: self._stop_application,
                applications.ChangeSecrets: self._change_secrets,
                applications.AdvanceRelease: self._advance_release,
                applications.DropApplication: self._drop_application,
                StartApplication: self._start_application,
                Resume: self._resume,
                SetMaintenance: self._set_maintenance,
                DestroyApplication: self._destroy_application,
                ReportDestruction: self._report_destruction,
                SetStanding: self._set_standing,
            }
        )

    def _decision_handlers(self) -> dict[type[Command], CommandHandler]:
        """Return the handlers of the controller's commands."""
        return {
            decisions.CreateTasks: self._create_tasks,
            decisions.Retire: self._retire,
            decisions.RetireInTurn: self._retire,
            decisions.EndDrain: self._end_drain,
            decisions.Doubt: self._doubt,
            decisions.Lose: self._lose,
            decisions.FinishRollout: self._finish_rollout,
            decisions.FailRollout: self._fail_rollout,
            decisions.EndRun: self._end_run,
            decisions.SupersedeRun: self._supersede_run,
            decisions.Halt: self._halt,
            decisions.Prune: self._prune,
        }

    def _set_standing(self, command: SetStanding, index: Index, stamps: Stamps) -> int:
        if stamps.level < SUCCESSION_LEVEL:
            raise CommandRejectedError(f"this needs feature level {SUCCESSION_LEVEL}: upgrade all nodes")
        if command.term != self.standing.term:
            raise CommandRejectedError("the cluster's standing has changed meanwhile")
        self.standings.put(Standing(command.has_yielded, int(index)))
        return 0

    def _offer(self, command: commands.Offer | commands.Withhold, index: Index, stamps: Stamps) -> int:
        mark = self._mark_of(command.node)
        old = self.nodes.get(command.node)
        if command.node <= 0 or command.epoch <= mark.fenced_epoch or (old is not None and command.epoch < old.epoch):
            raise CommandRejectedError(f"the epoch {command.epoch} of node {command.node} is fenced")
        offer = command.offer
        is_in_range = 0 <= offer.cpu_milli <= AMOUNT_MAX and 0 <= offer.memory_mib <= AMOUNT_MAX and 0 <= offer.gpus <= GPUS_MAX
        if not is_in_range or len(msgspec.msgpack.encode(offer)) > OFFER_BYTES_MAX:
            raise CommandRejectedError(f"node {command.node} offers impossible resources or too many labels: check its [fleet]")
        node = FleetNode(command.node, command.epoch, offer, is_live=True, is_draining=mark.is_draining)
        node = replace(node, is_in_maintenance=mark.is_in_maintenance)
        if isinstance(command, commands.Withhold):
            self._require_conditions_level(stamps)
            node = replace(node, condition=command.condition)
            if command.condition.lacks_runner and not self.is_live(command.node, command.epoch):
                down_ms = old.down_ms if old is not None and old.down_ms else stamps.cluster_ms
                node = replace(node, is_live=False, awaits_runner=True, down_ms=down_ms)
        self._put_node(node, index, stamps)
        self._end_unattended_measurements(index, stamps)
        return 0

    def _put_node(self, node: FleetNode, index: Index, stamps: Stamps) -> None:
        """Store a node's row if it differs, with the time from which a hand-over or a rebalancing counts."""
        old = self.nodes.get(node.node)
        if old is not None:
            node = replace(node, changed_ms=old.changed_ms, changed_index=old.changed_index)
        begins_vacating = node.is_vacating and (old is None or not old.is_vacating)
        if stamps.level >= commands.CONDITIONS_LEVEL and (begins_vacating or (node.is_open and self._was_absent(old, stamps))):
            node = replace(node, changed_ms=stamps.cluster_ms, changed_index=int(index))
        if node != old:
            self.nodes.put(node)

    def _was_absent(self, node: FleetNode | None, stamps: Stamps) -> bool:
        """Return whether other nodes may have taken this one's share. A restart, as for an upgrade, must move nothing."""
        if node is None or node.is_live:
            return node is None or not node.is_open
        if node.is_unavailable or stamps.cluster_ms - node.down_ms > RESTART_MS_MAX:
            return True
        return any(task.node == node.node and task.since_ms >= node.down_ms for task in self.tasks_in(TaskState.ENDED))

    def handle_event(self, index: Index, stamps: Stamps, event: Event) -> bool:
        """Apply what the cluster says about a node or user, and return whether that changed anything. No task ends here (F1)."""
        if isinstance(event, UserRemoved):
            return self._forget_submitter(event.name)
        if isinstance(event, RegistrationFenced):
            has_changed = event.part == commands.AGENT and self.fence(event.node, event.epoch, stamps)
            return self._end_unattended_measurements(index, stamps) or has_changed
        if isinstance(event, NodeGone):
            return self._mark_gone(event.node, index)
        if isinstance(event, NodeDrainChanged):
            return self._set_mark(replace(self._mark_of(event.node), is_draining=event.is_draining), index, stamps)
        if isinstance(event, NodeMaintenanceChanged):
            return self._set_mark(replace(self._mark_of(event.node), is_in_maintenance=event.is_in_maintenance), index, stamps)
        assert isinstance(event, NodeRemoved | NodeReplaced)
        return self._forget_node(event.node, index, stamps)

    def fence(self, node: int, epoch: int, stamps: Stamps) -> bool:
        """Reject all further commands of an agent, including an offer that is still on its way."""
        mark = self._mark_of(node)
        if epoch <= mark.fenced_epoch:
            return False
        self.marks.put(replace(mark, fenced_epoch=epoch))
        row = self.nodes.get(node)
        if row is not None and row.is_live and row.epoch <= epoch:
            self.nodes.put(replace(row, is_live=False, down_ms=stamps.cluster_ms))
        elif row is not None and row.awaits_runner and row.epoch <= epoch:
            self.nodes.put(replace(row, awaits_runner=False))
        return True

    def _mark_gone(self, node: int, index: Index) -> bool:
        row = self.nodes.get(node)
        if row is not None:
            self.nodes.put(replace(row, gone_index=int(index)))
        return row is not None

    def _set_mark(self, mark: NodeMark, index: Index, stamps: Stamps) -> bool:
        if mark == self._mark_of(mark.node):
            return False
        self.marks.put(mark)
        if (row := self.nodes.get(mark.node)) is not None:
            self._put_node(replace(row, is_draining=mark.is_draining, is_in_maintenance=mark.is_in_maintenance), index, stamps)
        return True

    def _forget_node(self, node: int, index: Index, stamps: Stamps) -> bool:
        """Drop a machine that was removed. It may still be running, so its exclusive tasks are lost only after their lease."""
        was_draining = self._set_mark(replace(self._mark_of(node), is_draining=False), index, stamps)
        if node not in self.nodes:
            return was_draining
        self.nodes.drop(node)
        self.lose_volumes(node)
        self._end_unattended_measurements(index, stamps)
        for task in self.tasks_on(node):
            self.tasks.put(replace(task, is_orphaned=True))
        return True

    def _mark_of(self, node: int) -> NodeMark:
        return self.marks.get(node) or NodeMark(node)
