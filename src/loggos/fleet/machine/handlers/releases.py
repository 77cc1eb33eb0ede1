"""Adds releases, and applies the effects of the transitions in controller/releases.py."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.choices.rules import choices_of, is_lasting, kept_choices
from loggos.fleet.machine.handlers.workloads import WorkloadHandlers
from loggos.fleet.rules.dependencies import members_to_start, needed_by_command
from loggos.fleet.rules.releases import declared_replicas, intended_release, is_command_busy, left_out, specs_of
from loggos.fleet.rules.route_owners import route_conflicts
from loggos.fleet.specs.bounds import RELEASES_KEPT, clipped
from loggos.fleet.specs.levels import RELEASES_LEVEL
from loggos.fleet.specs.workloads import RELEASE, Kind, WorkloadSpec, scoped
from loggos.fleet.state.applications import (
    AdvanceRelease,
    Application,
    AppRelease,
    GitCommit,
    Members,
    ReleaseState,
    is_release_command,
    scope_of,
)
from loggos.fleet.state.commands import Apply
from loggos.fleet.state.table_rows import RunState, Workload


class ReleaseHandlers(WorkloadHandlers):
    """Only these steps give an application's workload another revision, apart from the revert of a failed service (F12)."""

    def _require_application(self, name: str, term: int | None = None) -> Application:
        application = self.applications.get(name)
        if application is None:
            raise CommandRejectedError(f"there is no application {clipped(name)!r}: `loggos fleet apps` lists them")
        if term is not None and application.term != term:
            raise CommandRejectedError(f"{name} has changed since term {term}")
        return application

    def _update_application(self, name: str, index: Index, **fields: int) -> None:
        # Every change raises the term, so that a step that the controller decided before it is rejected.
        self.applications.put(replace(self.applications[name], term=int(index), **fields))

    # --- adding and dropping releases ----------------------------------------------------------------------------------------

    def reusable_revision(self, spec: WorkloadSpec, user: str) -> int:
        """Return a revision that a release can use for `spec`, so that the workload is not restarted, or 0."""
        application = self.applications.get(spec.application)
        if application is None:
            return 0
        for release in filter(
            None, (intended_release(self, application), self.releases.get((application.name, application.good)))
        ):
            revision = self.revisions.get((spec.name, dict(release.members).get(spec.name, 0)))
            if (
                revision
                and revision.spec == spec
                and not revision.has_failed
                and (revision.user == user or not spec.borrows_rights)
            ):
                return revision.number
        return 0

    def _equivalent_revision(self, name: str, number: int) -> int:
        """Return the workload's own revision if it is the same as `number`, which spares a restart, or else `number`."""
        workload, revision = self.workloads.get(name), self.revisions[name, number]
        return number if workload is None or self.needs_revision(workload, revision.spec, revision.user) else workload.revision

    def _stored_members(self, specs: Iterable[tuple[WorkloadSpec, str]], stamps: Stamps, commit: GitCommit | None) -> Members:
        """Return a revision for each specification and its user, and add those that are missing."""
        label = commit.label if commit else ""
        numbers = {
            spec.name: self.reusable_revision(spec, user) or self._add_revision(spec, user, stamps, label) for spec, user in specs
        }
        return tuple(sorted(numbers.items()))

    def next_release(self, name: str) -> int:
        """Return the number that an application's next release gets."""
        return max((number for _, number in self.releases_by_application.of(name)), default=0) + 1

    def _add_release(self, draft: AppRelease, index: Index, stamps: Stamps) -> int:
        """Number a release, and make it the pending one."""
        name = draft.application
        application = self.applications[name]
        self._store_choices(name, stamps)
        self._abandon(name, application.pending, ReleaseState.SUPERSEDED, stamps)
        command = scoped(name, RELEASE)
        for run in self.active_runs_of(command):
            # A command that may have begun runs to its end, because half a migration is worse than a late release.
            if not any(self.tasks[task].token for task in self.tasks_by_run.of(run.id)):
                self._close_run(run, RunState.STOPPED, index, stamps)
        before = intended_release(self, replace(application, pending=0))
        changed = tuple(sorted({member for member, _ in set(draft.members) ^ set(before.members if before else ())}))
        number = self.next_release(name)
        draft = replace(draft, reason=clipped(draft.reason), user=clipped(draft.user))
        self.releases.put(replace(draft, number=number, wall_ms=stamps.wall_ms, changed=changed))
        resumed_by = number if application.is_stopped else application.resumed_by
        self._update_application(name, index, pending=number, is_stopped=False, resumed_by=resumed_by)
        old = self.releases_of(name)[:-RELEASES_KEPT]
        # However old they are, the good release is what a failure reverts to, and the controller reads the current one.
        self._drop_releases(name, [each for each in old if each.number not in (application.good, application.current)])
        return number

    def _store_choices(self, name: str, stamps: Stamps) -> None:
        """Give the choices from below RELEASES_LEVEL their rows, while the history still has them."""
        for workload in self.workloads_of(name) if stamps.level >= RELEASES_LEVEL else ():
            for choice in choices_of(self, workload):
                self.choices.put(choice)

    def _drop_outdated_choices(self, name: str, members: Members) -> None:
        """Drop the counts that a release has overridden, and the choices about workloads that are gone for good."""
        lasting = {*dict(members), *(each.name for each in self.workloads_of(name) if not each.is_removed)}
        for choice in [each for each in self.choices if scope_of(each.workload) == name]:
            if choice.is_overridden or choice.workload not in lasting:
                self._drop_choice(choice.workload, is_stop=choice.is_stop)

    def _abandon(self, name: str, number: int, state: ReleaseState, stamps: Stamps) -> None:
        release = self.releases.get((name, number))
        if release is not None and release.state < ReleaseState.DONE:
            state = ReleaseState.FAILED if release.failure else state
            self.releases.put(replace(release, state=state, ended_wall_ms=stamps.wall_ms))

    def _drop_releases(self, name: str, releases: Iterable[AppRelease]) -> None:
        dropped = [self.releases.drop((name, release.number)) for release in releases]
        for member in sorted({member for release in dropped for member, _ in release.members}):
            self._trim_revisions(member)
        self._trim_secrets({secret for secret, _ in self.secrets_by_scope.of(name)})
        if any(release.pages for release in dropped):
            needed = {digest for each in self.releases if each.pages for digest in (each.pages.maintenance, each.pages.error)}
            for digest in sorted(set(self.pages.keys()) - needed):
                self.pages.drop(digest)

    # --- transitions ---------------------------------------------------------------------------------------------------------

    def _advance_release(self, command: AdvanceRelease, index: Index, stamps: Stamps) -> int:
        application = self._require_application(command.name, command.term)
        effects = {
            ReleaseState.WAITING: self._start_used,
            ReleaseState.PREPARING: self._start_command,
            ReleaseState.ROLLING: self._roll,
            ReleaseState.REVERTING: self._fall_back,
            ReleaseState.DONE: self._finish_release,
            ReleaseState.FAILED: self._fail_release,
        }
        release = self.releases.get((application.name, command.release))
        if release is None or command.state not in effects:
            raise CommandRejectedError(f"release {command.release} of {application.name} cannot take this step")
        if command.failure:
            release = replace(release, failure=clipped(command.failure), failed_workload=command.failed_workload)
        self.releases.put(effects[command.state](replace(release, state=command.state), index, stamps))
        self._update_application(application.name, index)
        return 0

    def _start_used(self, release: AppRelease, index: Index, stamps: Stamps) -> AppRelease:
        if failure := self._obstacle(release):
            return self._fail_release(replace(release, failure=failure), index, stamps)
        names = members_to_start(self, release)
        for name in names:
            self._take_revision(name, dict(release.members)[name], release, index, stamps, resumes=False)
        return replace(release, started=tuple(names))

    def _obstacle(self, release: AppRelease) -> str:
        """Return how the fleet has changed since a release was made, so that it cannot be applied, or ""."""
        try:
            self.checked_specs(Apply(tuple(specs_of(self, release))), release.application)
        except CommandRejectedError as error:
            return clipped(str(error))
        return ""

    def _start_command(self, release: AppRelease, index: Index, stamps: Stamps) -> AppRelease:
        name = scoped(release.application, RELEASE)
        self._switch(name, dict(release.members)[name], release, index, stamps, resumes=True)
        for earlier in self.releases_of(release.application):
            if earlier.number < release.number:
                self.releases.put(replace(earlier, commands_since=(*earlier.commands_since, release.number)[-RELEASES_KEPT:]))
        return replace(release, run=self._add_run(self.workloads[name], stamps))

    def _roll(self, release: AppRelease, index: Index, stamps: Stamps) -> AppRelease:
        application = self.applications[release.application]
        if failure := self._obstacle(release):
            return self._fail_release(replace(release, failure=failure), index, stamps)
        before = intended_release(self, replace(application, pending=0))
        known = dict(before.members if before and not application.resumed_by else ())
        self._abandon(application.name, application.current, ReleaseState.SUPERSEDED, stamps)
        for name, number in release.members:
            spec = self.revisions[name, number].spec
            if release.starts and not is_lasting(spec):
                self._switch(name, number, release, index, stamps, resumes=self._has_nothing_to_run(spec, number))
            elif is_release_command(spec):
                self._switch(name, number, release, index, stamps, resumes=False)
            else:
                self._take_revision(name, number, release, index, stamps, resumes=is_lasting(spec) and name not in known)
        self._update_application(application.name, index, pending=0, current=release.number)
        return release

    def _has_nothing_to_run(self, spec: WorkloadSpec, number: int) -> bool:
        """Return whether a task may count as started again. One that has not succeeded stays stopped, so that `apply` runs it."""
        workload = self.workloads.get(spec.name)
        if workload is None or workload.is_removed:
            return False
        return is_release_command(spec) or bool(self._successful_run(replace(workload, revision=number)))

    def _take_revision(self, name: str, number: int, release: AppRelease, index: Index, stamps: Stamps, *, resumes: bool) -> None:
        spec = self.revisions[name, number].spec
        kept = kept_choices(self, spec, release.keeps)
        if release.is_applied and not any(each.is_stop for each in kept):
            count = self.choices.get((name, False))
            if count and count not in kept:
                self.choices.put(replace(count, is_overridden=True))
            self._apply_revision(spec, self._equivalent_revision(name, number), release.user, index, stamps)
        else:
            self._switch(name, number, release, index, stamps, resumes=resumes)

    def _switch(self, name: str, number: int, release: AppRelease, index: Index, stamps: Stamps, *, resumes: bool) -> None:
        """Give a workload a revision without starting a run. It stays stopped or removed unless it `resumes`."""
        workload = self.workloads.get(name)
        resumes = resumes and (name, True) not in self.choices
        if workload is None and not resumes:
            return
        number = self._equivalent_revision(name, number)
        workload = workload or Workload(name, number, 0, declared_replicas(self.revisions[name, number].spec), is_stopped=True)
        resumes = resumes and workload.is_stopped
        if resumes or workload.revision != number or (workload.failed and not release.failure):
            workload = self._moved_to(workload, number, index, stamps)
            self.workloads.put(self._resumed(workload, stamps) if resumes else workload)
            what = "failed, so it returns to" if release.failure else "gives it"
            self._record(name, stamps, f"release {release.number} {what} revision {number}", release.user)

    def _fall_back(self, release: AppRelease, index: Index, stamps: Stamps) -> AppRelease:
        application = self.applications[release.application]
        good = self.releases[application.name, application.good]
        # Reverting the first release after a stop starts the good one's services, unless others have taken their routes.
        resumes = bool(application.resumed_by) and not any(route_conflicts(self, specs_of(self, good)))
        restored = []
        for name, number in good.members:
            workload = self.workloads.get(name)
            spec = self.revisions[name, number].spec
            if workload is not None and self.spec_of(workload).kind is spec.kind:
                if count := self.choices.get((name, False)):
                    self.choices.put(replace(count, is_overridden=False))
                self._switch(name, number, release, index, stamps, resumes=resumes and is_lasting(spec))
                # A service that had finished must not return to the failed release if its revert fails too.
                workload = self.workloads[name]
                replicas = self._chosen_replicas(spec, workload.replicas)
                term = workload.term if replicas == workload.replicas else int(index)
                self.workloads.put(replace(workload, stable=workload.revision, replicas=replicas, term=term))
                restored.append(name)
        self._stop_others(release, restored, index, stamps)
        self._update_application(application.name, index, resumed_by=0)
        return replace(release, fallback=good.number)

    def _finish_release(self, release: AppRelease, index: Index, stamps: Stamps) -> AppRelease:
        self._stop_others(release, dict(release.members), index, stamps)
        self._drop_outdated_choices(release.application, release.members)
        self._update_application(release.application, index, good=release.number, resumed_by=0)
        return replace(release, failure="", failed_workload="", ended_wall_ms=stamps.wall_ms)

    def _stop_others(self, release: AppRelease, kept: Iterable[str], index: Index, stamps: Stamps) -> None:
        """Remove the other workloads. After a failure they are only stopped, because their output may show its cause."""
        application = release.application
        is_done = release.state is ReleaseState.DONE
        # The release command's workload is shared by all releases. Stopping it could interrupt a later one's migration.
        needs_command = self.applications[application].pending or is_command_busy(self, application)
        pending = self.releases.get((application, self.applications[application].pending))
        for name in left_out(self, application, (*kept, *(needed_by_command(self, pending) if pending else ()))):
            if name != scoped(application, RELEASE) or not needs_command:
                self._stop_workload(self.workloads[name], is_done, index, stamps)
                self._record(name, stamps, f"stopped: release {release.number} {'lacks it' if is_done else 'failed'}")

    def fail_pending_releases(self, index: Index, stamps: Stamps) -> None:
        """Fail the pending releases of a restored state. Their commands may have run since the backup was made (F13)."""
        for application in [each for each in self.applications if each.pending]:
            name = application.name
            failure = "the cluster was restored before it had rolled out: check what its release command did, and apply again"
            self.releases.put(
                self._fail_release(replace(self.releases[name, application.pending], failure=failure), index, stamps)
            )
            for run in self.active_runs_of(scoped(name, RELEASE)):
                self._close_run(run, RunState.STOPPED, index, stamps)

    def _fail_release(self, release: AppRelease, index: Index, stamps: Stamps) -> AppRelease:
        application = self.applications[release.application]
        if application.pending == release.number:
            # If no release has rolled since a stop, the workloads are still stopped, and so is the application.
            self._update_application(application.name, index, pending=0, is_stopped=application.current < application.resumed_by)
            for workload in self.workloads_of(application.name) if self.applications[application.name].is_stopped else ():
                if not workload.is_stopped and self.spec_of(workload).kind is Kind.SERVICE:  # it was started for the command
                    self._stop_workload(workload, False, index, stamps)
        return replace(release, state=ReleaseState.FAILED, ended_wall_ms=stamps.wall_ms)
