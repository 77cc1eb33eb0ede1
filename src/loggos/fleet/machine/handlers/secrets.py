"""The handlers that store and remove secrets, and admit tasks. They see only ciphertext and digests."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping

from msgspec.structs import replace

from loggos.base.events import TaskAdmitted
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.machine.handlers.releases import ReleaseHandlers
from loggos.fleet.managed.names import SEED_PREFIX
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.rules.buckets import is_preview_bucket
from loggos.fleet.rules.releases import intended_release, listed_secrets, specs_of, with_current_secrets
from loggos.fleet.rules.validation import NAME_RULE, is_name
from loggos.fleet.specs.bounds import (
    ALL_SECRETS_BYTES_MAX,
    ALL_SECRETS_MAX,
    APPLICATION_SECRETS_MAX,
    NAME_CHARS_MAX,
    SEALED_BYTES_MAX,
    SECRETS_MAX,
    clipped,
)
from loggos.fleet.specs.levels import ACCESS_LEVEL, REDIS_ARCHIVE_LEVEL
from loggos.fleet.specs.workloads import REMOVED_SUFFIX, WorkloadSpec
from loggos.fleet.state.applications import (
    APPLICATIONS_LEVEL,
    VARIABLE,
    AppRelease,
    ChangeSecrets,
    ReleaseState,
    prefix_of,
    scope_of,
)
from loggos.fleet.state.commands import RESEAL_LEVEL, Admit, RemoveSecret, Reseal, SeedDatabase, SetSecret
from loggos.fleet.state.table_rows import Secret, VolumeState
from loggos.security.grants import ADMIN_ROLE
from loggos.security.state_machine import NODE_USER
from loggos.security.task_logins import WORKLOAD_SUFFIX


def _receives(spec: WorkloadSpec, name: str) -> bool:
    return any(secret.name == name for secret in spec.secrets)


def _is_scoped_variable(name: str) -> bool:
    application, _, variable = name.partition(".")
    return is_name(application) and len(variable) <= NAME_CHARS_MAX and VARIABLE.fullmatch(variable) is not None


def _summary(command: ChangeSecrets) -> str:
    parts = []
    for verb, names in ("set", list(dict(command.sealed))), ("remove", command.removed):
        listed = ", ".join(name.removeprefix(prefix_of(command.application)) for name in names)
        if names:
            parts.append(f"{verb} {listed}" if len(names) <= 3 else f"{verb} {len(names)} secrets")
    return "; ".join(parts)


class SecretHandlers(ReleaseHandlers):
    """A version of a secret is kept while it is the current one, or a revision refers to it."""

    def _admit(self, command: Admit, index: Index, stamps: Stamps) -> int:
        """Let the other state machines accept a task until `TaskEnded`. They keep its login; no row changes here."""
        self._require_agent(command.node, command.epoch)
        task = self._require_task(command.task)
        if not task.holds_room or (task.node, task.epoch) != (command.node, command.epoch):
            raise CommandRejectedError(f"task {task.id} has ended, or this agent has not adopted it")
        revision = self.revisions[task.workload, task.revision]
        spec, submitter = revision.spec, revision.user
        user, roles = spec.acts_as + WORKLOAD_SUFFIX, spec.roles
        if spec.is_run_as_submitter and submitter == NODE_USER:  # only the nodes may have that name
            roles = (ADMIN_ROLE,)
        elif spec.is_run_as_submitter and submitter:
            user = submitter
        managed = managed_of(spec)
        writes_archive = stamps.level >= REDIS_ARCHIVE_LEVEL and managed.write_archive(spec.name)
        if (managed.archive(spec.name) or writes_archive or managed.source_archive(spec)) and not spec.acts_for_submitter:
            submitter = NODE_USER  # lends only the archive, which must outlast every user
        application = self.applications.get(spec.application)
        has_own_bucket = application is not None and application.is_preview and is_preview_bucket(spec.application, spec.bucket)
        if has_own_bucket and not spec.acts_for_submitter:
            submitter = NODE_USER  # lends only that bucket
        znodes = managed.znodes(spec.name)
        self.emit(TaskAdmitted(task.id, user, command.verifier, roles, submitter, spec.may_submit, znodes))
        return 0

    def _forget_submitter(self, user: str) -> bool:
        """Rename a removed user in the revisions that act with that user's rights, so that a namesake does not lend them any."""
        revisions = [revision for revision in self.revisions if revision.user == user and revision.spec.borrows_rights]
        for revision in revisions:
            self.revisions.put(replace(revision, user=user + REMOVED_SUFFIX))
        return bool(revisions)

    def _set_secret(self, command: SetSecret, index: Index, stamps: Stamps) -> int:
        name = command.name
        if scope_of(name) in self.applications:
            self._change_secrets(ChangeSecrets(scope_of(name), ((name, command.sealed),), user=command.user), index, stamps)
        else:
            self._check_values({name: command.sealed}, stamps)
            self._store_values({name: command.sealed}, command.user, index, stamps, command.is_temporary)
            self._trim_secrets([name])
        return self.secret_version(name)

    def _seed_database(self, command: SeedDatabase, index: Index, stamps: Stamps) -> int:
        self._require_conditions_level(stamps)
        name = SEED_PREFIX + self._require_workload(command.name).name
        if not self.secret_version(name):
            self.secrets.put(Secret(name, 1, command.sealed, wall_ms=stamps.wall_ms))
        return 0

    def _check_values(self, values: Mapping[str, bytes], stamps: Stamps) -> None:
        has_applications = stamps.level >= APPLICATIONS_LEVEL
        for name, sealed in values.items():
            if not is_name(name) and not (has_applications and _is_scoped_variable(name)):
                raise CommandRejectedError(f"{name[:80]!r} is not a valid name for a secret: {NAME_RULE}")
            if len(sealed) > SEALED_BYTES_MAX:
                raise CommandRejectedError(f"the secret {name} is larger than 64 KiB: put large values into files")
        after = {secret.name: secret.sealed for secret in self.secrets if not secret.is_retired} | dict(values)
        most = ALL_SECRETS_MAX if has_applications else SECRETS_MAX
        if values and (len(after) > most or sum(map(len, after.values())) > ALL_SECRETS_BYTES_MAX):
            raise CommandRejectedError(f"the fleet can hold {most} secrets and {ALL_SECRETS_BYTES_MAX >> 20} MiB: remove some")
        for scope in sorted(set(map(scope_of, values)) - {""}):
            if len(self.secrets_of(scope).keys() | values) > APPLICATION_SECRETS_MAX:
                raise CommandRejectedError(f"{scope} can have {APPLICATION_SECRETS_MAX} secrets: remove some")

    def _store_values(self, values: Mapping[str, bytes], user: str, index: Index, stamps: Stamps, is_temporary: bool) -> None:
        """Store the next versions, and roll them out to the workloads outside applications."""
        versions = {name: max((key[1] for key in self.secrets_by_name.of(name)), default=0) + 1 for name in values}
        for name, sealed in values.items():
            self.secrets.put(Secret(name, versions[name], sealed, clipped(user), stamps.wall_ms, is_temporary))
        for workload in list(self.workloads):
            current = self.revisions[workload.name, workload.revision]
            spec = current.spec
            if spec.application or spec.is_temporary or workload.is_stopped:
                continue
            if names := [each.name for each in spec.secrets if each.name in versions]:
                secrets = tuple(replace(each, version=versions.get(each.name, each.version)) for each in spec.secrets)
                if stamps.level >= ACCESS_LEVEL:  # A value that failed alone may work with this one, like a certificate's key.
                    secrets = tuple(replace(each, version=self.secret_version(each.name) or each.version) for each in secrets)
                # The revision keeps its user, because tasks act with that user's rights.
                number = self._add_revision(replace(spec, secrets=secrets), current.user, stamps)
                self.workloads.put(self._moved_to(workload, number, index, stamps))
                self._trim_revisions(workload.name)
                for name in names:
                    self._record(spec.name, stamps, f"revision {number} has version {versions[name]} of the secret {name}", user)

    def _change_secrets(self, command: ChangeSecrets, index: Index, stamps: Stamps) -> int:
        self._require_conditions_level(stamps)
        values = dict(command.sealed)
        names = [*values, *command.removed]
        is_within = bool(command.application) and all(scope_of(name) == command.application for name in names)
        if not is_within or len(set(names)) < len(command.sealed) + len(command.removed):
            raise CommandRejectedError(f"each secret must be named once, and start with {prefix_of(command.application)[:80]!r}")
        self._check_values(values, stamps)
        application = self.applications.get(command.application)
        base = intended_release(self, application) if application and not application.is_stopped else None
        for spec in specs_of(self, base) if base and command.removed else ():
            if name := next((each.name for each in listed_secrets(spec) if each.name in command.removed), ""):
                raise CommandRejectedError(f"{spec.name} lists the secret {name}: apply it without the secret first")
        self._require_unreceived(command.removed)

        self._store_values(values, command.user, index, stamps, is_temporary=False)
        for name in command.removed:
            self._select_secret(name, 0)
        number = self._release_secrets(base, command, index, stamps) if base and names else 0
        self._trim_secrets(names)
        return number

    def _release_secrets(self, base: AppRelease, command: ChangeSecrets, index: Index, stamps: Stamps) -> int:
        """Add a release that is `base` with the current secrets, and return its number, or 0 if that would change nothing."""
        name = base.application
        versions = self.secrets_of(name)
        revisions = [self.revisions[member] for member in base.members]
        specs = [(with_current_secrets(each.spec, versions), each.user) for each in revisions]
        latest = self.releases_of(name)[-1]
        may_correct = latest.failure and not latest.is_applied  # by removing the secret with which it failed
        if [spec for spec, _ in specs] == [each.spec for each in revisions] and not may_correct:
            return 0
        is_applied = base.is_applied and base.state < ReleaseState.ROLLING  # it takes the place of that apply
        members = self._stored_members(specs, stamps, base.commit)
        draft = AppRelease(name, 0, members, _summary(command), command.user, is_applied=is_applied, commit=base.commit)
        return self._add_release(replace(draft, keeps=base.keeps, pages=base.pages), index, stamps)

    def _reseal(self, command: Reseal, index: Index, stamps: Stamps) -> int:
        if stamps.level < RESEAL_LEVEL:
            raise CommandRejectedError(f"a secret can be encrypted again only from feature level {RESEAL_LEVEL} on")
        secret = self.secrets.get((command.name, command.version))
        if secret is None or hashlib.sha256(secret.sealed).digest() != command.former or len(command.sealed) > SEALED_BYTES_MAX:
            raise CommandRejectedError(f"the secret {command.name[:80]!r} has changed since it was read")
        self.secrets.put(replace(secret, sealed=command.sealed))
        return 0

    def _remove_secret(self, command: RemoveSecret, index: Index, stamps: Stamps) -> int:
        name = command.name
        if scope_of(name) in self.applications:
            return self._change_secrets(ChangeSecrets(scope_of(name), removed=(name,), user=command.user), index, stamps)
        self._require_unreceived([name])
        for revision in [each for each in self.revisions if _receives(each.spec, name)]:
            workload = self.workloads[revision.workload]
            if workload.stable == revision.number:  # of a stopped workload, which must not return to it by itself
                self.workloads.put(replace(workload, term=int(index), stable=0))
        for key in self.secrets_by_name.of(name):
            self.secrets.drop(key)
        if name.startswith(SEED_PREFIX) and name.removeprefix(SEED_PREFIX) in self.rotations:
            self.rotations.drop(name.removeprefix(SEED_PREFIX))
        return 0

    def _require_unreceived(self, names: Collection[str]) -> None:
        """Reject the removal of a secret that is missing, or that a workload outside applications may still need."""
        for name in names:
            if not self.secret_version(name):
                raise CommandRejectedError(f"there is no secret {name[:80]!r}")
            volumes = self.volumes_of(name.removeprefix(SEED_PREFIX)) if name.startswith(SEED_PREFIX) else []
            if any(volume.state is VolumeState.CREATED for volume in volumes):
                raise CommandRejectedError(f"{name} has the passwords for a database's volumes: delete those first")
        for revision in self.revisions if names else ():
            owner = revision.workload
            received = [] if revision.spec.application else [each.name for each in revision.spec.secrets if each.name in names]
            if received and revision.number in self._revisions_that_may_run(owner):
                advice = "stop it, or roll it out without the secret"
                raise CommandRejectedError(f"{owner} receives the secret {received[0]}: {advice}")

    def _revisions_that_may_run(self, name: str) -> set[int]:
        workload = self.workloads[name]
        numbers = {task.revision for task in self.open_tasks_of(name)} | {run.revision for run in self.active_runs_of(name)}
        if not workload.is_stopped and not workload.idle_ms:
            numbers |= {workload.revision, workload.stable or workload.revision}
        return numbers
