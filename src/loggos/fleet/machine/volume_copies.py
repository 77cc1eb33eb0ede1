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
    return next((settings for settings in spec.volumes if settings.name == volume.name and settings.is_backed_up), None)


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
    """Give replica 0 the newest copy, if the others follow its data. It becomes the primary before their nodes have joined.

    `copies` and the result map the id of a volume to the path of the copy that fills it.
    """
    assigned = dict(copies)
    for workload in tables.workloads:
        if not managed_of(tables.spec_of(workload)).needs_majority:
            continue
        volumes = [volume for volume in tables.volumes_of(workload.name) if backup_settings(tables, volume)]
        volumes.sort(key=lambda volume: volume.replica)
        with_copy = [volume for volume in volumes if volume.replica < workload.replicas and volume.id in copies]
        if with_copy:
            first = volumes[0]
            newest = max(with_copy, key=lambda volume: copied_ms(copies[volume.id]) or 0)
            assigned[newest.id] = copies.get(first.id, "")
            assigned[first.id] = copies[newest.id]
    return assigned


def restore_volumes(fleet: FleetStateMachine, copied_ms: Callable[[str], int | None], wall_ms: int) -> None:
    """In a restored state, replace each volume whose data can come back. The others are lost, and their replicas wait.

    `copied_ms` returns when the copy at a path was made, or None if there is none.
    """
    needed = needed_copies(fleet)
    fleet.lose_volumes()
    lost = [volume for volume in fleet.volumes if volume.has_data]
    paths = {volume.id: copy_path(volume) for volume in lost}
    copies = {volume_id: path for volume_id, path in paths.items() if path in needed and copied_ms(path) is not None}
    copies = _with_newest_first(fleet, copies, copied_ms)
    copied = {volume.workload for volume in lost if volume.id in copies}
    for volume in lost:
        if volume.id in copies:
            fleet.refill_volume(volume, copies[volume.id], wall_ms)
        elif (row := fleet.workloads.get(volume.workload)) is not None:
            # A database's replica fills itself from the archive or from the others. One on a replaced machine has no copy yet.
            managed = managed_of(fleet.spec_of(row))
            if managed.archive(row.name) or (managed.is_database and row.name in copied):
                fleet.refill_volume(volume, "", wall_ms)
