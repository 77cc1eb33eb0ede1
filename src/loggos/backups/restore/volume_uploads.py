"""Puts back the uploads to which a restored volume may refer, such as the rows of a SQLite database.

A volume returns to its last copy, which can be a day older than the restored files. The first backup after that copy has the
buckets of the volume's application as they were then. What has been deleted from them since is copied back from there.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from loggos.backups.offsite.file_replay import BlockWriter, FileReplay
from loggos.backups.offsite.status import REMOVAL_MARGIN_MS
from loggos.backups.partial_restore.files import BackedUpFiles
from loggos.backups.partial_restore.source import BackupReader
from loggos.backups.records.volumes import volume_copies
from loggos.files.namespace import paths, traversal
from loggos.files.namespace.inodes import File, Inode
from loggos.files.state_machine import FILES, FilesStateMachine
from loggos.fleet.state.commands import FLEET

if TYPE_CHECKING:
    from loggos.backups.repository.manifest import Manifest
    from loggos.backups.repository.repository import Repository
    from loggos.fleet.state.tables import FleetTables
    from loggos.node.state_machine_registry import StateMachineRegistry


def buckets_of_volumes(registry: StateMachineRegistry) -> set[tuple[int, str]]:
    """Return the time of each volume's copy, paired with each bucket of the same application or lone service."""
    fleet = cast("FleetTables", registry.machines[FLEET])
    specs = {row.name: fleet.spec_of(row) for row in fleet.workloads}
    found = set()
    for volume in volume_copies(registry):
        own = specs.get(volume.workload)
        if volume.copied_ms and own is not None:
            related = [spec for spec in specs.values() if spec.application == own.application] if own.application else [own]
            found |= {(volume.copied_ms, spec.bucket) for spec in related if spec.bucket}
    return found


def put_back_uploads(
    registry: StateMachineRegistry, repository: Repository, restored: Manifest, blocks: BlockWriter
) -> list[str]:
    """Add the uploads to the state of the backup `restored`, and return their paths. Raises BackupError."""
    replay = FileReplay(cast(FilesStateMachine, registry.machines[FILES]))
    sources: dict[str, BackedUpFiles] = {}
    put_back = []
    for copied_ms, bucket in sorted(buckets_of_volumes(registry)):
        copied = f"{datetime.fromtimestamp(copied_ms / 1000, UTC):%Y%m%dT%H%M%S}"  # as the names of backups begin
        name = min([restored.name, *(each for each in repository.all_names() if each >= copied)])
        if name not in sources:
            sources = {name: BackedUpFiles(BackupReader(repository, repository.manifest(name)))}
        for path, node in _contents(sources[name], f"/{bucket}", copied_ms):
            if isinstance(node, File) and replay.is_free(path):
                replay.put_copy(path, replace(node, extents=blocks.store(sources[name].read(node))), node.modified_ms)
                blocks.release()
                put_back.append(path)
    return put_back


def _contents(source: BackedUpFiles, top: str, copied_ms: int) -> Iterator[tuple[str, Inode]]:
    """Yield what a backup has below a path, and what had been removed from there since the time of a volume's copy."""
    machine = source.machine
    if (node := machine.tree.resolve(paths.split(top)).node) is not None:
        yield from traversal.descendants(machine.tree, top, node)
    for removal in machine.feed.removals:
        if paths.is_within(removal.path, top) and removal.wall_ms > copied_ms - REMOVAL_MARGIN_MS:
            yield from traversal.descendants(machine.tree, removal.path, machine.feed.inode_of(removal))
