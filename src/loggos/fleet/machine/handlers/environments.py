"""The state machine's handler that deploys an application as an environment, such as staging, or as the preview of a branch.

An *environment* is a separate copy of a *base* application. A *preview* is an environment that has a `branch`, and a lifetime. It
gets *copies* of the secrets of the environment from which it is derived. `Deploy.copies` holds the name and the encrypted
(`sealed`) value of each, and an empty value removes a copy.

A preview is destroyed automatically when it expires. So only the deployment that creates an application can make it a preview,
only under a name without data, and only a deployment of the same branch can change it.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.machine.handlers.destructions import DestructionHandlers
from loggos.fleet.rules.buckets import is_preview_bucket
from loggos.fleet.rules.releases import with_current_secrets
from loggos.fleet.specs.bounds import AMOUNT_MAX, PROJECT_BYTES_MAX
from loggos.fleet.specs.levels import RELEASES_LEVEL
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.applications import Deploy, Environment, preview_prefix, scope_of
from loggos.fleet.state.removal_commands import has_data


class EnvironmentHandlers(DestructionHandlers):
    """Extends `Deploy` with environments. That one command also stores a preview's secrets, so a rejection leaves none behind."""

    def _deploy(self, command: Deploy, index: Index, stamps: Stamps) -> int:
        """Deploy an application, record its environment, and restart a preview's lifetime.

        Return the base handler's release number.
        """
        environment = command.environment
        if environment is not None and stamps.level < RELEASES_LEVEL:  # Some node is too old to know environments.
            raise CommandRejectedError(f"an environment needs feature level {RELEASES_LEVEL}: upgrade all nodes")
        # "" if the command deploys no application, but only temporary tasks or databases
        name = self.released_application(command.specs)
        if command.copies and environment is not None:
            self._store_copies(command, environment, index, stamps)
        number = super()._deploy(replace(command, copies=()), index, stamps)
        self._trim_secrets([secret for secret, _ in command.copies])  # drops the former versions that nothing refers to
        if environment is not None and environment.branch:
            left_ms = environment.lifetime_ms
            environment = replace(environment, expires_ms=stamps.cluster_ms + left_ms, expires_wall_ms=stamps.wall_ms + left_ms)
        if environment is not None and environment.separated_since:
            # The proposer has named the next release, but a deployment that changes nothing repeats an earlier one.
            environment = replace(environment, separated_since=min(environment.separated_since, number))
        if name and self.applications[name].environment != environment:
            # `term` is the log index of the row's last change. An expiry names the term that it saw, so this invalidates an
            # earlier one.
            self.applications.put(replace(self.applications[name], term=int(index), environment=environment))
        return number

    def _store_copies(self, command: Deploy, environment: Environment, index: Index, stamps: Stamps) -> None:
        """Store and remove a preview's copies of secrets, once it is certain that its deployment will be accepted."""
        self.checked_deployment(command)
        values = {secret: sealed for secret, sealed in command.copies if sealed}
        self._check_values(values, stamps)
        self._store_values(values, environment.copier, index, stamps, is_temporary=False)
        for removed in sorted(dict(command.copies).keys() - values.keys()):
            self._select_secret(removed, 0)  # Version 0 leaves the secret without a current value.

    def checked_deployment(self, command: Deploy) -> list[WorkloadSpec]:
        """Return the specifications as they would be stored, or raise CommandRejectedError. This changes nothing."""
        name = self.released_application(command.specs)
        copies = dict(command.copies)
        environment = command.environment
        if len(msgspec.msgpack.encode(environment)) > PROJECT_BYTES_MAX:
            raise CommandRejectedError(f"the description of an environment may have at most {PROJECT_BYTES_MAX} bytes")
        is_preview = environment is not None and bool(environment.branch)
        may_have_copies = is_preview and bool(name)
        if copies and not (may_have_copies and all(scope_of(secret) == name for secret in copies)):
            raise CommandRejectedError("only a preview gets copies of secrets")
        if any(copies.get(secret.name) == b"" for spec in command.specs for secret in spec.secrets):
            raise CommandRejectedError(f"{name} lists a secret that its environment lacks")
        if name:
            self._check_preview(name, environment if is_preview else None, command)
        # The copies are not stored yet, so the other checks must not see the references to them.
        specs = [
            replace(spec, secrets=tuple(secret for secret in spec.secrets if not copies.get(secret.name)))
            for spec in command.specs
        ]
        stored = super().checked_deployment(replace(command, specs=tuple(specs)))
        if not copies:
            return stored
        # Put the references back, with the versions that the copies will have.
        versions = self._versions_after(name, copies)
        pairs = zip(stored, command.specs, strict=True)
        return [with_current_secrets(replace(spec, secrets=given.secrets), versions) for spec, given in pairs]

    def _versions_after(self, name: str, copies: dict[str, bytes]) -> dict[str, int]:
        """Return the version that each of an application's secrets will have once the copies are stored."""
        versions = self.secrets_of(name)
        for secret, sealed in copies.items():
            if sealed:
                latest = max((version for _, version in self.secrets_by_name.of(secret)), default=0)
                versions[secret] = latest + 1
            else:
                versions.pop(secret, None)
        return versions

    def _check_preview(self, name: str, preview: Environment | None, command: Deploy) -> None:
        """Raise CommandRejectedError unless a deployment keeps the rules for previews. `preview` is None if it is not one."""
        application = self.applications.get(name)
        known = application.environment if application is not None else None
        if known is not None and known.branch:
            if preview is None or (preview.base, preview.branch) != (known.base, known.branch):
                what = f"{name} is the preview of the branch {known.branch} of {known.base}, and expires"
                raise CommandRejectedError(f"{what}: choose another name, or run `loggos fleet destroy {name}`")
        elif preview is not None and (application is not None or has_data(self, name)):
            what = f"{name} is an application that is no preview" if application else f"there is data of an earlier {name}"
            raise CommandRejectedError(f"{what}, and a preview expires: rename the branch, or run `loggos fleet destroy {name}`")
        if preview is None:
            return
        # A preview's S3 buckets are deleted with it, so they must have names that no other application uses.
        has_preview_buckets = all(is_preview_bucket(name, spec.bucket) for spec in command.specs if spec.bucket)
        has_preview_name = name.startswith(preview_prefix(preview.base))
        if not (has_preview_buckets and has_preview_name and 0 < preview.lifetime_ms <= AMOUNT_MAX):
            raise CommandRejectedError(f"{name} lacks the name, the buckets or the lifetime of a preview")
