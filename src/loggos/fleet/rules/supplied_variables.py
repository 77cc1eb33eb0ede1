"""Keeps an application's secrets from displacing the variables that lead to its databases, its bucket and its volumes.

A workload without the key `secrets` inherits all of its application's secrets as variables, which override all others. A `.env`
from a developer's machine would thus point it to `sqlite:///dev.db`. So a workload's `withheld` names the secrets that it does
not inherit, and the API stores no further secret with such a name. A variable that the fleet file sets by name is not affected.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.fleet.managed.registry import is_database, managed_of
from loggos.fleet.rules.releases import intended_release, specs_of
from loggos.fleet.specs.uses import REFERENCE, address_variables, variable_prefix
from loggos.protocols.s3_variables import KEY_VARIABLES

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.tables import FleetTables

_OF_BUCKET: Final = (*KEY_VARIABLES, "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_STORAGE_BUCKET_NAME")


def supplied_variables(tables: FleetTables, spec: WorkloadSpec, given: Mapping[str, WorkloadSpec]) -> dict[str, str]:
    """Return the variables that an inherited secret must not set, each with what supplies it, such as "shop.db".

    `given` has the specifications that are being applied, which take the place of the stored ones.
    """
    if not spec.inherits_secrets:
        return {}
    stored = {row.name: tables.spec_of(row) for row in map(tables.workloads.get, spec.uses) if row}
    return supplied_by(spec, [each for name in spec.uses if (each := given.get(name) or stored.get(name))])


def supplied_by(spec: WorkloadSpec, used: Sequence[WorkloadSpec]) -> dict[str, str]:
    """Return the variables that a workload gets from the services `used`, its bucket and its volumes, each with its supplier."""
    kinds = list(map(managed_of, used))
    supplied = dict.fromkeys(_OF_BUCKET if spec.bucket else (), f"the bucket {spec.bucket}")
    supplied |= {volume.variable: f"the volume {volume.name}" for volume in spec.mounts}
    for service, managed in zip(used, kinds, strict=True):
        prefix = variable_prefix(spec, service.name)
        addresses = address_variables(prefix, "", dict.fromkeys(("", *service.ports), 0))
        logins = managed.client_variables(prefix, is_only=kinds.count(managed) == 1) if is_database(service) else ()
        supplied |= dict.fromkeys((*addresses, *logins), service.name)
    derived = {}  # such as CELERY_BROKER_URL = "${REDIS_URL}"
    for variable, value in spec.environment:
        for name in (*REFERENCE.findall(value), *(each.variable for each in spec.mounts if f"${each.variable}" in value)):
            if name in supplied:
                derived[variable] = supplied[name]
    return supplied | derived


def displaced_variables(tables: FleetTables, spec: WorkloadSpec) -> dict[str, str]:
    """Return the supplied variables that a stored specification gets from an inherited secret instead."""
    inherited = {secret.variable for secret in spec.secrets}
    return {name: supplier for name, supplier in supplied_variables(tables, spec, {}).items() if name in inherited}


def with_withheld(tables: FleetTables, specs: Sequence[WorkloadSpec], secrets: Collection[str]) -> tuple[WorkloadSpec, ...]:
    """Return the specifications with `withheld`. `secrets` are the names of the application's secrets, without its prefix.

    A secret that already displaces a variable of a workload keeps doing so, since the workload's data is where that leads.
    """
    given = {spec.name: spec for spec in specs}
    completed = []
    for spec in specs:
        workload = tables.workloads.get(spec.name)
        displaced = displaced_variables(tables, tables.spec_of(workload)) if workload else {}
        names = (name for name in supplied_variables(tables, spec, given) if name in secrets and name not in displaced)
        completed.append(replace(spec, withheld=tuple(sorted(names))))
    return tuple(completed)


def supplied_in(tables: FleetTables, application: str) -> dict[str, str]:
    """Return the supplied variables of the release that would deliver an application's next secret."""
    row = tables.applications.get(application)
    release = intended_release(tables, row) if row and not row.is_removed else None
    specs = {spec.name: spec for spec in specs_of(tables, release)} if release else {}
    return {name: supplier for spec in specs.values() for name, supplier in supplied_variables(tables, spec, specs).items()}
