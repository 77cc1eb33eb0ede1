"""Finds the changes by which a deployment makes the cluster give up data. The right deploy does not suffice for them.

Leaving a service, a volume or a database out of a file is none of them, because its data stays until a user deletes that.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from loggos.fleet.applications import is_released
from loggos.fleet.logs.policy import DEFAULT_RETENTION, retention_of
from loggos.fleet.managed.registry import is_database, managed_of
from loggos.fleet.postgres.names import SEED_PREFIX

if TYPE_CHECKING:
    from loggos.fleet.tables import FleetTables
    from loggos.fleet.workloads import WorkloadSpec


def losses(tables: FleetTables, wanted: WorkloadSpec) -> Iterator[str]:
    """Yield what applying a specification would give up, in words that can follow "may not"."""
    name = wanted.name
    if is_released(wanted) and not wanted.is_temporary and wanted.application in tables.applications:
        kept, logs = retention_of(tables, wanted.application), wanted.logs or DEFAULT_RETENTION
        is_shorter = (logs.keep_ms or DEFAULT_RETENTION.keep_ms) < kept.keep_ms
        if is_shorter or (logs.size_mib or DEFAULT_RETENTION.size_mib) < kept.size_mib:
            yield f"keep fewer logs of {wanted.application}"
    workload = tables.workloads.get(name)
    if workload is None or workload.is_removed:
        if tables.secret_version(SEED_PREFIX + name):  # its settings are gone, so the others cannot be compared with them
            yield f"take over what the removed database {name} has left"
        return
    present = tables.spec_of(workload)
    if wanted.is_temporary and not present.is_temporary:
        yield f"make {name} temporary, and so remove it"
    if is_database(present) and wanted.count < present.count:
        yield f"lower the replicas of {name}"
    if loss := managed_of(present).loss(present, wanted):
        yield loss
    backed_up = {each.name for each in present.volumes if each.is_backed_up}
    for volume in wanted.volumes:
        if volume.name in backed_up and not volume.is_backed_up:
            yield f"turn off the backup of the volume {volume.name} of {name}, and so delete its last copy"
