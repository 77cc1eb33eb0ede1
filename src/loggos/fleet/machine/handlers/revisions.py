"""The steps that several handlers share: adding revisions, beginning rollouts, and beginning and ending runs."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from loggos.base.ids import Index, Stamps
from loggos.fleet.choices.rules import can_have
from loggos.fleet.rules.releases import allowed_replicas, declared_replicas
from loggos.fleet.rules.volume_backups import differs_only_in_backups, is_undecided, with_choices_of
from loggos.fleet.specs.bounds import REVISIONS_KEPT, clipped
from loggos.fleet.specs.levels import VOLUME_BACKUP_LEVEL
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.applications import scope_of
from loggos.fleet.state.commands import CONDITIONS_LEVEL
from loggos.fleet.state.table_rows import Revision, RolloutState, Run, RunState, Workload
from loggos.fleet.state.tables import FleetTables


class RevisionSteps(FleetTables):
    """None of these steps rejects anything, so a handler calls them after its checks."""

    def _add_revision(self, spec: WorkloadSpec, user: str, stamps: Stamps, commit: str = "") -> int:
        earlier = self.revisions_by_workload.of(spec.name)
        number = earlier[-1][1] + 1 if earlier else 1
        self.revisions.put(Revision(spec.name, number, spec, clipped(user), stamps.wall_ms, commit=commit))
        return number

    def _store_backup_choices(self, spec: WorkloadSpec, user: str, stamps: Stamps) -> None:
        """Write into a workload's revisions whether its volumes are backed up, as `spec` is being applied."""
        if stamps.level < VOLUME_BACKUP_LEVEL or all(map(is_undecided, spec.volumes)):
            return
        workload = self.workloads.get(spec.name)
        for revision in self.revisions_of(spec.name):
            amended = spec if differs_only_in_backups(revision.spec, spec) else with_choices_of(revision.spec, spec)
            if amended != revision.spec:
                self.revisions.put(replace(revision, spec=amended))
                if workload is not None and workload.revision == revision.number:
                    self._record(spec.name, stamps, "changed the backups of its volumes", user)

    def _trim_revisions(self, name: str) -> None:
        """Drop a workload's older revisions, except those to which a row refers."""
        keys = self.revisions_by_workload.of(name)
        in_use = self.released_revisions(name)
        if (workload := self.workloads.get(name)) is not None:
            in_use |= {workload.revision, workload.stable, *(run.revision for run in self.runs_of(name))}
            keys = keys[:-REVISIONS_KEPT]
        for key in keys:
            if key[1] not in in_use and not self.tasks_by_revision.count(key):
                self.revisions.drop(key)

    def _trim_secrets(self, names: Collection[str]) -> None:
        """Drop the versions of these secrets that are not current, unless a revision refers to them."""
        former = {key for name in names for key in self.secrets_by_name.of(name) if key[1] != self.secret_version(name)}
        for revision in self.revisions if former else ():
            former.difference_update((each.name, each.version) for each in revision.spec.secrets)
        for key in sorted(former):
            self.secrets.drop(key)

    def _select_secret(self, name: str, version: int) -> None:
        """Make an earlier version of a secret the current one, or none if it is 0."""
        for key in self.secrets_by_name.of(name):
            self.secrets.put(replace(self.secrets[key], is_retired=key[1] > version))

    def _disown(self, name: str) -> None:
        """Drop the owner of a workload or of an application's prefix, unless volumes or secrets remain that it has to guard."""
        owner = self.owners.get(name)
        if owner is None or self.has_volumes(name):
            return
        if not (owner.guards_secrets and self.secrets_of(scope_of(name))):
            self.owners.drop(name)

    def _chosen_replicas(self, spec: WorkloadSpec, otherwise: int) -> int:
        """Return the count that an operator chose for a service of an application, if it holds for this specification."""
        choice = self.choices.get((spec.name, False))
        return choice.replicas if choice and not choice.is_overridden and can_have(spec, choice.replicas) else otherwise

    def _drop_choice(self, name: str, *, is_stop: bool) -> None:
        if (name, is_stop) in self.choices:
            self.choices.drop((name, is_stop))

    def _moved_to(self, workload: Workload, number: int, index: Index, stamps: Stamps) -> Workload:
        """Return the row of a workload at the start of a rollout of a revision. A count that was scaled stays if it can."""
        before = self.spec_of(workload)
        spec = self.revisions[workload.name, number].spec
        # A revision from before this level may lack a choice that a later one has made.
        if stamps.level >= VOLUME_BACKUP_LEVEL and any(map(is_undecided, spec.volumes)):
            spec = with_choices_of(spec, before)
            self.revisions.put(replace(self.revisions[workload.name, number], spec=spec))
        keeps_count = spec.autoscale is not None or declared_replicas(spec) == declared_replicas(before)
        stable_replicas = workload.replicas if workload.revision == workload.stable else workload.stable_replicas
        # The autoscaler waits for a revert, so it cannot restore a count that the abandoned revision has lowered.
        restores_count = spec.autoscale is not None and number == workload.stable
        replicas = max(workload.replicas, stable_replicas) if restores_count else workload.replicas
        is_service = spec.kind is Kind.SERVICE
        has_same_schedule = (spec.cron, spec.zone) == (before.cron, before.zone)
        return replace(
            workload,
            revision=number,
            term=int(index),
            replicas=self._chosen_replicas(spec, allowed_replicas(spec, replicas) if keeps_count else declared_replicas(spec)),
            rollout=RolloutState.ROLLING if is_service else RolloutState.DONE,
            rollout_index=int(index),
            rollout_ms=stamps.cluster_ms if stamps.level >= CONDITIONS_LEVEL else 0,
            stable=workload.stable if is_service else number,
            stable_replicas=stable_replicas,
            failed=0,
            failure="",
            setbacks=0,
            failed_on=(),
            retry_ms=0,
            idle_ms=workload.idle_ms if spec.is_temporary else 0,
            due_wall_ms=workload.due_wall_ms if has_same_schedule else 0,
            scheduled_wall_ms=workload.scheduled_wall_ms if has_same_schedule else stamps.wall_ms,
        )

    def _add_run(self, workload: Workload, stamps: Stamps, due_wall_ms: int = 0, is_skipped: bool = False) -> int:
        run = Run(self._next_id("run"), workload.name, workload.revision, due_wall_ms=due_wall_ms, began_wall_ms=stamps.wall_ms)
        self.runs.put(replace(run, state=RunState.SKIPPED, ended_wall_ms=stamps.wall_ms) if is_skipped else run)
        return run.id

    def _close_run(self, run: Run, state: RunState, index: Index, stamps: Stamps) -> None:
        self.runs.put(replace(run, state=state, ended_wall_ms=stamps.wall_ms))
        workload = self.workloads[run.workload]
        if self.spec_of(workload).is_temporary and not self.active_runs_of(workload.name):
            self.workloads.put(replace(workload, term=int(index), idle_ms=max(stamps.cluster_ms, 1)))
