"""Reads from a node's replicated state which volumes the backups hold, and how old their copies are.

The volumes of managed databases are not among them, because those databases report their own backups.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple, cast

from loggos.files.ids import ROOT
from loggos.files.namespace.inodes import File
from loggos.files.state_machine import FILES, FilesStateMachine
from loggos.fleet.machine.volume_copies import copy_path, declaration_of, is_of_database
from loggos.fleet.rules.volume_backups import is_undecided
from loggos.fleet.state.commands import FLEET
from loggos.fleet.state.table_rows import Volume, VolumeState
from loggos.operations.problems.kinds import problem

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables
    from loggos.node.state_machine_registry import StateMachineRegistry
    from loggos.operations.problems.model import Problem


class VolumeCopy(NamedTuple):
    """What the backups have of one volume. `name` is SERVICE/REPLICA/VOLUME.

    The copy in Loggos files has everything that was written before `copied_ms`, which is 0 without a copy. `omission` says why
    backups do not copy the volume, and is "" if they do.
    """

    name: str
    workload: str
    is_opted_out: bool
    copied_ms: int
    omission: str
    paths: tuple[str, ...] = ()  # its `backup_paths`


def volume_copies(registry: StateMachineRegistry) -> Iterator[VolumeCopy]:
    """Yield each volume that has data or is being restored, sorted by name."""
    fleet = cast("FleetTables | None", registry.machines.get(FLEET))
    if fleet is None:
        return
    files = cast("FilesStateMachine | None", registry.machines.get(FILES))
    if files is not None and ROOT not in files.tree.directories:
        files = None
    for volume in _volumes_of_applications(fleet):
        _, settings = declaration_of(fleet, volume) or (None, None)
        if settings is None:
            omission = "no service declares it"
        elif settings.is_opted_out:
            omission = "backup = false"
        else:
            omission = "" if settings.is_backed_up else "applied without `backup` before Loggos 0.25.0"
        is_opted_out = settings is not None and settings.is_opted_out
        # The copy of a volume that backups have stopped copying is about to be deleted.
        is_kept = settings is None or settings.is_backed_up
        copy = files.tree.resolve(copy_path(volume).split("/")[1:]).node if files and is_kept else None
        copied_ms = copy.modified_ms if isinstance(copy, File) else 0
        paths = settings.backup_paths if settings else ()
        yield VolumeCopy(volume.label, volume.workload, is_opted_out, copied_ms, omission, paths)


def omitted_volumes(registry: StateMachineRegistry) -> dict[str, str]:
    """Return why a backup of this state lacks a volume, or a part of one, by the volume's name."""
    reasons = {}
    for copy in volume_copies(registry):
        if copy.omission:
            reasons[copy.name] = f"{copy.omission}, so it has only an earlier copy" if copy.copied_ms else copy.omission
        elif not copy.copied_ms:
            reasons[copy.name] = "no copy has been made yet"
        elif copy.paths:
            reasons[copy.name] = f"all but its backup_paths: {', '.join(copy.paths)}"
    return reasons


def uncopied_workloads(registry: StateMachineRegistry) -> tuple[str, ...]:
    """Return the services that have a ready replica, and a volume that is backed up but has no copy yet."""
    names = {copy.workload for copy in volume_copies(registry) if not copy.omission and not copy.copied_ms}
    fleet = cast("FleetTables", registry.machines.get(FLEET))
    return tuple(name for name in sorted(names) if any(task.is_published for task in fleet.open_tasks_of(name)))


def _volumes_of_applications(fleet: FleetTables) -> list[Volume]:
    with_data = (volume for volume in fleet.volumes if volume.has_data or (volume.state is VolumeState.NEW and volume.source))
    volumes = [volume for volume in with_data if not is_of_database(fleet, volume)]
    return sorted(volumes, key=lambda volume: (volume.workload, volume.replica, volume.name))


def volume_problems(registry: StateMachineRegistry) -> Iterator[Problem]:
    """Yield a problem for each service with a volume that is not backed up, although it has not opted out."""
    fleet = cast("FleetTables | None", registry.machines.get(FLEET))
    if fleet is None:
        return
    undecided: dict[str, set[str]] = {}
    for volume in _volumes_of_applications(fleet):
        declaration = declaration_of(fleet, volume)
        if declaration is not None and is_undecided(declaration[1]):
            undecided.setdefault(volume.workload, set()).add(volume.name)
    for workload, names in undecided.items():
        what = f"Backups leave out the volume {', '.join(sorted(names))} of {workload}"
        cause = "it was applied without `backup` before Loggos 0.25.0, when that was off by default"
        remedy = (
            "run `loggos fleet apply` again with a fleet file that has the volume, which turns its backup on. "
            "If its data is disposable, first write `backup = false` for the volume"
        )
        yield problem("volume_not_backed_up", workload, what, cause, remedy, "/backups")
