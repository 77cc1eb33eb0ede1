"""The handlers of a revert that keeps the current secrets and restrictions."""

from __future__ import annotations

from msgspec.structs import replace

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandHandler, CommandRejectedError
from loggos.fleet.machine.handlers.environments import EnvironmentHandlers
from loggos.fleet.specs.levels import ACCESS_LEVEL
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.applications import RevertApplication, prefix_of, scope_of
from loggos.fleet.state.commands import Apply, Revert
from loggos.fleet.state.removal_commands import RevertKeepingSecrets
from loggos.fleet.state.revert_commands import RestoreRelease, RestoreRevision
from loggos.fleet.state.table_rows import Revision


def _require_level(stamps: Stamps) -> None:
    if stamps.level < ACCESS_LEVEL:
        raise CommandRejectedError(f"this revert needs feature level {ACCESS_LEVEL}: upgrade all nodes")


class RevertHandlers(EnvironmentHandlers):
    """A restored revision keeps the user who applied it, because its tasks may act with that user's rights."""

    def _revert_handlers(self) -> dict[type[Command], CommandHandler]:
        """Return the handlers of all reverts, also of those that restore a release or a revision exactly."""
        return {
            Revert: self._revert,
            RevertApplication: self._revert_application,
            RevertKeepingSecrets: self._revert_application,
            RestoreRelease: self._restore_release,
            RestoreRevision: self._restore_revision,
        }

    def _restore_release(self, command: RestoreRelease, index: Index, stamps: Stamps) -> int:
        _require_level(stamps)
        name = command.name
        target = self.revertible_release(name, command.release)
        if self.releases_of(name)[-1].number != command.latest:
            raise CommandRejectedError(f"{name} has got another release just now: see `loggos fleet releases {name}`")
        if [spec.name for spec in command.specs] != [member for member, _ in target.members]:
            raise CommandRejectedError(f"release {target.number} of {name} has other workloads")
        for secret, version in command.secrets:
            if scope_of(secret) != name or (version and (secret, version) not in self.secrets):
                raise CommandRejectedError(f"{name} has no version {version} of the secret {secret[:80]!r}")
        self.checked_specs(Apply(command.specs), name)

        for secret, version in command.secrets:
            self._select_secret(secret, version)
        specs = [self._pinned(self._completed(spec)) for spec in command.specs]
        pairs = zip(specs, target.members, strict=True)
        members = tuple((spec.name, self._restored_revision(spec, self.revisions[member], stamps)) for spec, member in pairs)
        secrets = [secret.removeprefix(prefix_of(name)) for secret, _ in command.secrets]
        return self._add_revert(replace(target, members=members), secrets, command.user, index, stamps)

    def _restored_revision(self, spec: WorkloadSpec, earlier: Revision, stamps: Stamps) -> int:
        if spec == earlier.spec:
            return earlier.number
        return self.reusable_revision(spec, earlier.user) or self._add_revision(spec, earlier.user, stamps, earlier.commit)

    def _restore_revision(self, command: RestoreRevision, index: Index, stamps: Stamps) -> int:
        _require_level(stamps)
        name = command.spec.name
        workload = self._require_running(name)
        earlier = self.revisions.get((name, command.revision))
        if earlier is None or earlier.spec.application or workload.revision != command.latest:
            raise CommandRejectedError(f"{name} has changed just now: see `loggos fleet show {name}`")
        (spec,) = self.checked_specs(Apply((command.spec,)))
        number = self._add_revision(spec, earlier.user, stamps)
        self.revisions.put(replace(self.revisions[name, number], restores=earlier.restores or earlier.number))
        self.workloads.put(self._moved_to(workload, number, index, stamps))
        self._trim_revisions(name)
        self._record(name, stamps, f"reverted from revision {workload.revision} to {earlier.number}, as {number}", command.user)
        return number
