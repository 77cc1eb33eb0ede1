"""Finds the workloads that run with other secrets than the stored ones, as they do after a change of a secret has failed."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from loggos.fleet.rules.releases import with_implied_secrets
from loggos.fleet.state.applications import is_release_command, prefix_of
from loggos.fleet.state.table_rows import Workload
from loggos.fleet.state.tables import FleetTables

OUTDATED_SECRET: Final = "outdated_secret"  # the kind of the finding
NAMES_SHOWN: Final = 5  # an import may change hundreds


class Outdated(NamedTuple):
    """A workload has version `used` of a secret whose current version is `stored`. 0 stands for none."""

    workload: str
    secret: str
    used: int
    stored: int


def outdated_secrets(tables: FleetTables, workload: Workload) -> list[Outdated]:
    """Return the secrets in which a workload's revision differs from the stored ones, unless a first attempt is under way."""
    spec = tables.spec_of(workload)
    if workload.is_stopped or spec.is_temporary or is_release_command(spec):
        return []
    used = {secret.name: secret.version for secret in spec.secrets}
    names = list(used)
    if application := tables.applications.get(spec.application):
        releases = tables.releases_of(application.name)
        has_failed = any(release.failure and release.number > application.good for release in releases)
        if application.pending and not has_failed:
            return []
        names = [secret.name for secret in with_implied_secrets(spec, tables.secrets_of(application.name)).secrets]
    compared = (Outdated(workload.name, name, used.get(name, 0), tables.secret_version(name)) for name in names)
    return [each for each in compared if each.used != each.stored]


def outdated_in(tables: FleetTables, workloads: Iterable[Workload]) -> list[Outdated]:
    """Return the outdated secrets of several workloads."""
    return [each for workload in workloads for each in outdated_secrets(tables, workload)]


def describe_outdated(outdated: Sequence[Outdated], application: str = "") -> str:
    """Return sentences that say which old values are in use, and by which workloads, or ""."""
    groups = {
        "The old value of {} is still in use by {}.": [each for each in outdated if each.used and each.stored],
        "The removed secret {} is still in use by {}.": [each for each in outdated if not each.stored],
        "The new secret {} has not reached {}.": [each for each in outdated if not each.used],
    }
    sentences = []
    for template, group in groups.items():
        if group:
            secrets = _listed(each.secret.removeprefix(prefix_of(application)) for each in group)
            sentences.append(template.format(secrets, _listed(each.workload for each in group)))
    return " ".join(sentences)


def outdated_advice(application: str) -> str:
    """Return what ends the use of an old value, in an application or for "" in a workload outside applications."""
    if not application:
        return "Set a value that works with `loggos secret set`, or correct the workload and apply it again."
    give_up = f"To return to the old values, run `loggos fleet revert {application} --old-secrets`."
    return f"Set values that work with `loggos secret set NAME --app {application}`, or apply a correction. {give_up}"


def _listed(names: Iterable[str]) -> str:
    distinct = sorted(set(names))
    more = f" and {len(distinct) - NAMES_SHOWN} more" if len(distinct) > NAMES_SHOWN else ""
    return ", ".join(distinct[:NAMES_SHOWN]) + more
