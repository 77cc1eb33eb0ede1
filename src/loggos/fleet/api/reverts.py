"""Plans a revert: chooses its target, and gives the earlier code the current secrets and restrictions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from msgspec.structs import replace

from loggos.base.state_machine import Command
from loggos.fleet.api.promoted_builds import foreign_variables, without_build
from loggos.fleet.managed.registry import is_database
from loggos.fleet.rules.releases import (
    intended_release,
    listed_secrets,
    revert_targets,
    secrets_to_restore,
    specs_of,
    with_current_secrets,
)
from loggos.fleet.rules.revert_access import Comparison, Kept, with_current_access
from loggos.fleet.specs.levels import ACCESS_LEVEL
from loggos.fleet.specs.workloads import WorkloadSpec, scoped
from loggos.fleet.state.applications import Application, AppRelease, RevertApplication, prefix_of
from loggos.fleet.state.commands import Revert
from loggos.fleet.state.removal_commands import RevertKeepingSecrets
from loggos.fleet.state.revert_commands import RestoreRelease, RestoreRevision
from loggos.fleet.state.table_rows import Revision, Workload
from loggos.node.api import ApiError

if TYPE_CHECKING:
    from loggos.fleet.api.endpoints.reverts import RevertOptions
    from loggos.fleet.machine.state_machine import FleetStateMachine


@dataclass(frozen=True, slots=True)
class RevertPlan:
    """A revert to the release or revision `number`. `revisions` are the earlier ones, with the planned specifications."""

    number: int
    revisions: Sequence[Revision]
    kept: Sequence[Kept]
    kept_secrets: Sequence[str]  # those whose earlier versions do not return
    secrets: Mapping[str, int] = field(default_factory=dict)  # the stored secrets that return to another version

    @property
    def specs(self) -> list[WorkloadSpec]:
        """The planned specifications."""
        return [revision.spec for revision in self.revisions]

    @property
    def kept_words(self) -> tuple[str, ...]:
        """What is not reverted, for people."""
        return (*(f"secret {name}" for name in self.kept_secrets), *dict.fromkeys(map(str, self.kept)))


def plan_release(machine: FleetStateMachine, application: Application, number: int, options: RevertOptions) -> RevertPlan:
    """Return the plan of a revert to a release, or for 0 to the latest good one with other code or settings.

    Raises ApiError or CommandRejectedError.
    """
    name = application.name
    latest = machine.releases_of(name)[-1]
    for candidate in [number] if number else revert_targets(machine, application) or [0]:
        target = machine.revertible_release(name, candidate)
        plan = _release_plan(machine, application, target, options)
        is_idle = latest.number == application.good and (plan.specs, target.pages) == (specs_of(machine, latest), latest.pages)
        if number or not is_idle or _needs_decision(plan, options):
            _check(machine, plan, f"release {plan.number} of {name}", options)
            return plan
    raise _nothing_to_revert(name, "release")


def _release_plan(machine: FleetStateMachine, application: Application, target: AppRelease, options: RevertOptions) -> RevertPlan:
    name = application.name
    earlier = specs_of(machine, target)
    specs = earlier
    kept: list[Kept] = []
    versions = machine.secrets_of(name)
    secrets = secrets_to_restore(machine, target) if options.old_secrets else {}
    for release in [] if options.access == "old" else _releases_in_force(machine, application):
        current = specs_of(machine, release)
        comparison = Comparison(specs, current, _databases(machine), is_environment=application.environment is not None)
        specs, further = with_current_access(comparison)
        kept += further
        # These belong to the restrictions that are kept: a site's password, and the secrets that only the current list has.
        needed = {scoped(name, spec.password) for spec in current if spec.password}
        needed |= {secret.name for spec in specs for secret in listed_secrets(spec) if secrets.get(secret.name) == 0}
        secrets = {secret: version for secret, version in secrets.items() if secret not in needed}
    versions = {secret: version for secret, version in sorted((versions | secrets).items()) if version}
    specs = [with_current_secrets(spec, versions) for spec in specs]
    if options.access != "old" and any(foreign_variables(machine, spec) for spec in specs):
        kept += [Kept(spec.name, "promoted build") for spec in specs if spec != without_build(spec)]
        specs = [without_build(spec) for spec in specs]
    revisions = [replace(machine.revisions[member], spec=spec) for member, spec in zip(target.members, specs, strict=True)]
    kept_secrets = [each.removeprefix(prefix_of(name)) for each in secrets_to_restore(machine, target) if each not in secrets]
    return RevertPlan(target.number, revisions, kept, kept_secrets, secrets)


def _releases_in_force(machine: FleetStateMachine, application: Application) -> list[AppRelease]:
    """Return the good release, and the later ones that are under way. A restriction of any of them counts."""
    good = machine.releases.get((application.name, application.good))
    running = intended_release(machine, replace(application, pending=0))
    return list(dict.fromkeys(filter(None, (good, running, intended_release(machine, application)))))


def plan_revision(machine: FleetStateMachine, workload: Workload, number: int, options: RevertOptions) -> RevertPlan:
    """Return the plan of a revert to a revision, or for 0 to the latest working one that differs. Raises ApiError."""
    name = workload.name
    revisions = {each.number: each for each in machine.revisions_of(name)}
    current = revisions[workload.revision]
    before = current.restores or current.number
    sound = [each.number for each in revisions.values() if each.number < before and not each.has_failed]
    for candidate in [number] if number else sound[::-1] or [0]:
        if candidate not in revisions:
            wanted = f"revision {number}" if number else f"working revision before {before}"
            raise ApiError(f"{name} has no {wanted}: it has {', '.join(map(str, revisions))}", 404)
        plan = _revision_plan(machine, revisions[candidate], current.spec, options)
        if number or plan.specs != [current.spec] or _needs_decision(plan, options):
            _check(machine, plan, f"revision {plan.number} of {name}", options)
            return plan
    raise _nothing_to_revert(name, "revision")


def _revision_plan(machine: FleetStateMachine, earlier: Revision, current: WorkloadSpec, options: RevertOptions) -> RevertPlan:
    spec = earlier.spec
    kept: list[Kept] = []
    if options.access != "old":
        (spec,), kept = with_current_access(Comparison([spec], [current], _databases(machine)))
    versions = {each.name: machine.secret_version(each.name) for each in spec.secrets}
    if options.old_secrets:
        versions |= {each.name: each.version for each in earlier.spec.secrets}
    spec = replace(spec, secrets=tuple(replace(each, version=versions[each.name]) for each in spec.secrets))
    kept_secrets = [each.name for each in earlier.spec.secrets if versions.get(each.name, each.version) != each.version]
    return RevertPlan(earlier.number, [replace(earlier, spec=spec)], kept, kept_secrets)


def _databases(machine: FleetStateMachine) -> set[str]:
    return {row.name for row in machine.workloads if is_database(machine.spec_of(row))}


def _needs_decision(plan: RevertPlan, options: RevertOptions) -> bool:
    return options.access is None and any(each.is_ambiguous for each in plan.kept)


def _nothing_to_revert(name: str, noun: str) -> ApiError:
    what = f"{name} has no earlier {noun} that differs in more than secrets and access, and a revert keeps those"
    return ApiError(f"{what}: to revert them, add --old-secrets or --old-access", 409)


def _check(machine: FleetStateMachine, plan: RevertPlan, target: str, options: RevertOptions) -> None:
    """Raise ApiError if the user has to decide about access, or if a workload lists a secret that was removed."""
    if _needs_decision(plan, options):
        keys = ", ".join(dict.fromkeys(str(each) for each in plan.kept if each.is_ambiguous))
        what = f"{target} has access that was taken away since, and may not work without it ({keys})"
        raise ApiError(f"{what}: add --old-access to restore all of its access, or --current-access to restore none", 409)
    for spec in plan.specs:
        for secret in spec.secrets:
            is_restored = options.old_secrets and (secret.name, secret.version) in machine.secrets
            if not is_restored and not machine.secret_version(secret.name):
                own_name = secret.name.removeprefix(prefix_of(spec.application))
                advice = f"run `loggos secret set {own_name}{f' --app {spec.application}' if spec.application else ''}` first"
                if (secret.name, secret.version) in machine.secrets:
                    advice += ", or add --old-secrets"
                raise ApiError(f"in {target}, {spec.name} lists the secret {own_name}, which was removed: {advice}", 409)


def release_command(machine: FleetStateMachine, name: str, plan: RevertPlan, user: str, level: int) -> Command:
    """Return the command that carries out the revert of an application. Raises ApiError."""
    if level >= ACCESS_LEVEL:
        specs = tuple(replace(spec, secrets=tuple(listed_secrets(spec))) for spec in plan.specs)
        return RestoreRelease(name, plan.number, machine.releases_of(name)[-1].number, specs, user, tuple(plan.secrets.items()))
    if plan.specs != specs_of(machine, machine.releases[name, plan.number]) or (plan.secrets and plan.kept_secrets):
        raise _needs_level(plan)
    return (RevertApplication if plan.secrets else RevertKeepingSecrets)(name, plan.number, user)


def revision_command(machine: FleetStateMachine, workload: Workload, plan: RevertPlan, user: str, level: int) -> Command:
    """Return the command that carries out the revert of a workload outside applications. Raises ApiError."""
    (spec,) = plan.specs
    if spec == machine.revisions[workload.name, plan.number].spec:
        return Revert(workload.name, plan.number, user)
    if level < ACCESS_LEVEL:
        raise _needs_level(plan)
    return RestoreRevision(spec, plan.number, workload.revision, user)


def restored_security(options: RevertOptions) -> dict[str, bool]:
    """Return the options of a revert that the audit log records."""
    asked = {"old_secrets": bool(options.old_secrets), "old_access": options.access == "old"}
    return {name: True for name, is_asked in asked.items() if is_asked}


def _needs_level(plan: RevertPlan) -> ApiError:
    what = f"only from feature level {ACCESS_LEVEL} on can a revert keep the current {', '.join(plan.kept_words) or 'secrets'}"
    return ApiError(f"{what}: upgrade all nodes, apply the earlier code, or add --old-secrets --old-access", 409)
