"""The handlers that store and remove secrets, and admit tasks. They see only ciphertext and digests."""

from __future__ import annotations

import hashlib

from msgspec.structs import replace

from loggos.base.events import TaskAdmitted
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.bounds import SEALED_BYTES_MAX, SECRETS_MAX, clipped
from loggos.fleet.commands import RESEAL_LEVEL, Admit, RemoveSecret, Reseal, SetSecret
from loggos.fleet.handlers.revisions import RevisionSteps
from loggos.fleet.table_rows import Secret
from loggos.fleet.validation import NAME_RULE, is_name
from loggos.fleet.workloads import SecretRef, WorkloadSpec
from loggos.security.grants import ADMIN_ROLE
from loggos.security.state_machine import NODE_USER
from loggos.security.task_logins import WORKLOAD_SUFFIX


def _receives(spec: WorkloadSpec, name: str) -> bool:
    return any(secret.name == name for secret in spec.secrets)


class SecretHandlers(RevisionSteps):
    """A version of a secret is kept while it is the current one, or a revision refers to it."""

    def _admit(self, command: Admit, index: Index, stamps: Stamps) -> int:
        """Let the other state machines accept a task until `TaskEnded`. They keep its login; no row changes here."""
        self._require_agent(command.node, command.epoch)
        task = self._require_task(command.task)
        if not task.holds_room or (task.node, task.epoch) != (command.node, command.epoch):
            raise CommandRejectedError(f"task {task.id} has ended, or this agent has not adopted it")
        revision = self.revisions[task.workload, task.revision]
        spec, submitter = revision.spec, revision.user
        user, roles = task.workload + WORKLOAD_SUFFIX, spec.roles
        if spec.is_run_as_submitter and submitter == NODE_USER:  # only the nodes may have that name
            roles = (ADMIN_ROLE,)
        elif spec.is_run_as_submitter and submitter:
            user = submitter
        self.emit(TaskAdmitted(task.id, user, command.verifier, roles, submitter, spec.may_submit))
        return 0

    def _forget_submitter(self, user: str) -> bool:
        """Rename a removed user in the revisions that act with that user's rights, so that a namesake does not lend them any."""
        revisions = [revision for revision in self.revisions if revision.user == user and revision.spec.borrows_rights]
        for revision in revisions:
            self.revisions.put(replace(revision, user=f"{user} (removed)"))
        return bool(revisions)

    def _set_secret(self, command: SetSecret, index: Index, stamps: Stamps) -> int:
        name = command.name
        if not is_name(name):
            raise CommandRejectedError(f"{name[:80]!r} is not a valid name for a secret: {NAME_RULE}")
        if len(command.sealed) > SEALED_BYTES_MAX:
            raise CommandRejectedError(f"the secret {name} is larger than 64 KiB: put large values into files")
        version = self.secret_version(name) + 1
        if version == 1 and len({secret.name for secret in self.secrets}) >= SECRETS_MAX:
            raise CommandRejectedError(f"the fleet can hold {SECRETS_MAX} secrets: remove some")

        self.secrets.put(Secret(name, version, command.sealed, clipped(command.user), stamps.wall_ms, command.is_temporary))
        for workload in list(self.workloads):
            current = self.revisions[workload.name, workload.revision]
            if _receives(current.spec, name) and not workload.is_stopped and not current.spec.is_temporary:
                secrets = tuple(SecretRef(name, version) if each.name == name else each for each in current.spec.secrets)
                # The revision keeps its user, because tasks act with that user's rights.
                number = self._add_revision(replace(current.spec, secrets=secrets), current.user, stamps)
                self.workloads.put(self._moved_to(workload, number, index, stamps))
                self._trim_revisions(workload.name)
                self._record(workload.name, stamps, f"revision {number} has version {version} of the secret {name}", command.user)
        in_use = {each.version for revision in self.revisions for each in revision.spec.secrets if each.name == name}
        for key in self.secrets_by_name.of(name)[:-1]:
            if key[1] not in in_use:
                self.secrets.drop(key)
        return version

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
        if not self.secret_version(name):
            raise CommandRejectedError(f"there is no secret {name[:80]!r}")
        receivers = [revision for revision in self.revisions if _receives(revision.spec, name)]
        for owner in dict.fromkeys(revision.workload for revision in receivers):
            if any(_receives(self.revisions[owner, number].spec, name) for number in self._revisions_that_may_run(owner)):
                raise CommandRejectedError(f"{owner} receives the secret {name}: stop it, or roll it out without the secret")
        for revision in receivers:
            workload = self.workloads[revision.workload]
            if workload.stable == revision.number:  # of a stopped workload, which must not return to it by itself
                self.workloads.put(replace(workload, term=int(index), stable=0))
        for key in self.secrets_by_name.of(name):
            self.secrets.drop(key)
        return 0

    def _revisions_that_may_run(self, name: str) -> set[int]:
        workload = self.workloads[name]
        numbers = {task.revision for task in self.open_tasks_of(name)} | {run.revision for run in self.active_runs_of(name)}
        if not workload.is_stopped and not workload.idle_ms:
            numbers |= {workload.revision, workload.stable or workload.revision}
        return numbers
