"""Decides whether backups copy a volume. That is a choice about the volume's data, and not part of a release's code.

A volume is *backed up*, has *opted out*, or is *undecided*, as 0.24.0 and earlier releases stored one without `backup`. The API
turns an undecided volume of a submission into one that is backed up. The state machine writes an applied choice into the
workload's stored revisions, so that the choice restarts no replica, and a revert does not undo it.
"""

from __future__ import annotations

from msgspec.structs import replace

from loggos.fleet.managed.registry import is_database
from loggos.fleet.specs.workloads import VolumeSpec, WorkloadSpec


def is_undecided(volume: VolumeSpec) -> bool:
    """Return whether a volume is not backed up, although it has not opted out."""
    return not volume.is_backed_up and not volume.is_opted_out


def with_default_backups(spec: WorkloadSpec) -> WorkloadSpec:
    """Return a specification whose volumes are backed up unless they opt out. A managed database has its own backups."""
    if is_database(spec):
        return spec
    return replace(spec, volumes=tuple(replace(each, is_backed_up=not each.is_opted_out) for each in spec.volumes))


def differs_only_in_backups(stored: WorkloadSpec, applied: WorkloadSpec) -> bool:
    """Return whether two specifications differ, but in nothing that a running replica could notice."""
    return stored != applied and not is_database(applied) and _without_backups(stored) == _without_backups(applied)


def _without_backups(spec: WorkloadSpec) -> WorkloadSpec:
    return replace(spec, volumes=tuple(VolumeSpec(each.name, each.size_mib, each.path) for each in spec.volumes))


def with_choices_of(stored: WorkloadSpec, chosen: WorkloadSpec) -> WorkloadSpec:
    """Return `stored` with the choices of `chosen`. It keeps its backup commands, which may depend on its code."""
    choices = {each.name: each for each in chosen.volumes if not is_undecided(each)}
    volumes = []
    for volume in stored.volumes:
        choice = choices.get(volume.name, volume)
        volumes.append(replace(volume, is_backed_up=choice.is_backed_up, is_opted_out=choice.is_opted_out))
    return replace(stored, volumes=tuple(volumes))
