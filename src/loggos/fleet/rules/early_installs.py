"""The tasks that install an application's requirements while its first release waits for new databases.

Such a task's command does nothing. Its `prepare` stores the environment (fleet/code/stored.py), which the release's own tasks
then find. If it fails, they install the requirements themselves, and report the cause. It runs no build, because a build may
connect to the databases.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.fleet.managed.registry import is_database
from loggos.fleet.rules.releases import specs_of
from loggos.fleet.specs.workloads import Kind, WorkloadSpec, scoped
from loggos.fleet.state.applications import ReleaseState

if TYPE_CHECKING:
    from loggos.fleet.state.applications import AppRelease
    from loggos.fleet.state.tables import FleetTables

LOCK_DIGITS: Final = 6  # of the lock's digest in a task's name
CPU_MILLI: Final = 10
MEMORY_MIB: Final = 64  # An installation runs outside its task's limits.
_COMMAND: Final = ("/bin/sh", "-c", ":")
_NAME: Final = re.compile(rf"[^.]+\.install-[0-9a-f]{{{LOCK_DIGITS}}}")


def early_installs(tables: FleetTables, release: AppRelease) -> list[WorkloadSpec]:
    """Return a task for each lock of a first release that uses a database which has never run."""
    members = specs_of(tables, release)
    used = (tables.workloads.get(name) for spec in members for name in spec.uses)
    waits = any(row is not None and not row.stable and is_database(tables.spec_of(row)) for row in used)
    if release.number != 1 or not waits:
        return []
    # A scheduled job may not run for days, and a promoted release has its environments already.
    due = (spec for spec in members if not spec.cron)
    by_lock = {spec.code.lock: spec for spec in due if spec.code and spec.code.lock and not spec.code.pinned}
    return [_install_task(spec, lock) for lock, spec in by_lock.items()]


def is_early_install(spec: WorkloadSpec) -> bool:
    """Return whether a specification is that of such a task."""
    return spec.is_temporary and spec.command == _COMMAND and _NAME.fullmatch(spec.name) is not None


def outlives_release(tables: FleetTables, spec: WorkloadSpec) -> bool:
    """Return whether a specification is that of such a task whose release has ended. It could wait for a node for ever."""
    if not is_early_install(spec):
        return False
    release = tables.releases.get((spec.application, 1))
    return release is None or release.state >= ReleaseState.DONE


def _install_task(spec: WorkloadSpec, lock: str) -> WorkloadSpec:
    """Return a task that installs on the same nodes as `spec` would, with the same variables and secrets."""
    return WorkloadSpec(
        scoped(spec.application, f"install-{lock[:LOCK_DIGITS]}"),
        Kind.TASK,
        _COMMAND,
        replace(spec.resources, cpu_milli=CPU_MILLI, memory_mib=MEMORY_MIB, gpus=0),
        replace(spec.timing, run_ms=0, stop_ms=0, drain_ms=0, healthy_ms=0),
        count=1,
        code=spec.code,
        environment=spec.environment,
        secrets=spec.secrets,
        inherits_secrets=spec.inherits_secrets,
        withheld=spec.withheld,
        queue=spec.queue,
        priority=min(spec.priority, 0),
        constraints=spec.constraints,
        tolerates=spec.tolerates,
        is_temporary=True,
        application=spec.application,
    )
