"""Which volumes backups copy, and where in Loggos files those copies are."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.registry import managed_of
from loggos.fleet.state.table_rows import Volume, VolumeState

if TYPE_CHECKING:
    from loggos.fleet.machine.state_machine import FleetStateMachine
    from loggos.fleet.specs.workloads import VolumeSpec, WorkloadSpec
    from loggos.fleet.state.tables import FleetTables

COPIES_FOLDER: Final = "/fleet/volumes"
COPY_S: Final = 55 * 60.0  # for all volumes of one service


def copy_path(volume: Volume) -> str:
    """Return the path of a volume's copy. A restored volume takes over the one that it was filled from."""
    return volume.source or f"{COPIES_FOLDER}/{volume.directory}.tar.gz"


def spec_of_volume(tables: FleetTables, volume: Volume) -> WorkloadSpec | None:
    """Return the specification of the task that has a volume, or else that of its service, unless that was removed."""
    row = tables.holder_of(volume) or tables.workloads.get(volume.workload)
    return None if row is None else tables.spec_of(row)


def backup_settings(tables: FleetTables, volume: Volume) -> VolumeSpec | None:
    """Return a volume's settings if backups copy it. They never copy those of a service that has an archive."""
    spec = spec_of_volume(tables, volume)
    if spec is None or managed_of(spec).archive(spec.name) or not volume.has_data:
        return None
    return next((each for each in spec.volumes if each.name == volume.name and each.is_backed_up), None)


def needed_copies(tables: FleetTables) -> set[str]:
    """Return the copies to keep: all but those of deleted volumes, and of intact ones whose service has turned `backup` off."""
    needed = set()
    for volume in tables.volumes:
        spec = spec_of_volume(tables, volume)
        is_turned_off = spec is not None and spec.has_volume(volume.name) and backup_settings(tables, volume) is None
        if volume.state is not VolumeState.DELETING and not (is_turned_off and volume.state is VolumeState.CREATED):
            needed.add(copy_path(volume))
    return needed


def _with_newest_first(tables: FleetTables, copies: dict[int, str], copied_ms: Callable[[str], int | None]) -> dict[int, str]:
    """Give replica 0 the newest copy, if the others follow its data. It becomes the primary before their nodes have joined."""
    given = dict(copies)
    for row in (each for each in tables.workloads if managed_of(tables.spec_of(each)).needs_majority):
        volumes = [each for each in tables.volumes_of(row.name) if backup_settings(tables, each)]
        volumes.sort(key=lambda each: each.replica)
        if ids := [each.id for each in volumes if each.replica < row.replicas and each.id in copies]:
            newest = max(ids, key=lambda each: copied_ms(copies[each]) or 0)
            given[newest] = copies.get(volumes[0].id, "")
            given[volumes[0].id] = copies[newest]
    return given


def restore_volumes(fleet: FleetStateMachine, copied_ms: Callable[[str], int | None], wall_ms: int) -> None:
    """In a restored state, replace each volume whose data can come back. The others are lost, and their replicas wait.

    `copied_ms` returns when the copy at a path was made, or None if there is none.
    """
    needed = needed_copies(fleet)
    fleet.lose_volumes()
    lost = [each for each in fleet.volumes if each.has_data]
    copies = {each.id: path for each in lost if (path := copy_path(each)) in needed and copied_ms(path) is not None}
    copies = _with_newest_first(fleet, copies, copied_ms)
    copied = {each.workload for each in lost if each.id in copies}
    for volume in lost:
        if volume.id in copies:
            fleet.refill_volume(volume, copies[volume.id], wall_ms)
        elif (row := fleet.workloads.get(volume.workload)) is not None:
            # A database's replica fills itself from the archive or from the others. One on a replaced machine has no copy yet.
            managed = managed_of(fleet.spec_of(row))
            if managed.archive(row.name) or (managed.is_database and row.name in copied):
                fleet.refill_volume(volume, "", wall_ms)
