"""Reads a `Survey` and each schedule's `Progress` from a node's replicated state. The cost does not grow with an archive."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

import msgspec

from loggos.coordination.commands import MACHINE_ID
from loggos.files.ids import ROOT
from loggos.files.namespace.inodes import Directory
from loggos.files.state_machine import FILES, FilesStateMachine
from loggos.fleet.commands import FLEET
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.postgres.names import ARCHIVE_PREFIX, namespace_of
from loggos.operations.backup.records import read_destinations
from loggos.operations.backup.schedule import row_name
from loggos.operations.backup.state_machine import BACKUPS, BackupsStateMachine
from loggos.operations.offsite import status
from loggos.operations.offsite.replay import segments_in
from loggos.operations.offsite.status import OFFSITE, Loss, Progress, Source, Survey
from loggos.operations.settings import SETTINGS, SettingsStateMachine

if TYPE_CHECKING:
    from loggos.coordination.state_machine import CoordinationStateMachine
    from loggos.files.namespace.tree import InodeTree
    from loggos.fleet.tables import FleetTables
    from loggos.node.state_machine_registry import StateMachineRegistry
    from loggos.operations.problems.model import Problem

DRILL_PREFIX: Final = f"{ARCHIVE_PREFIX}drill--"
_ARCHIVES_MAX: Final = 256  # so that a `Progress` fits into a setting
_LAST_FOLDERS: Final = 64  # of WAL, among which the newest segment is looked for


def buckets_in(tree: InodeTree) -> list[str]:
    """Return the names of the buckets that look like archives."""
    found = tree.page(tree.root, ARCHIVE_PREFIX, _ARCHIVES_MAX) if ROOT in tree.directories else []
    return [name for name, node in found if name.startswith(ARCHIVE_PREFIX) and isinstance(node, Directory)]


def take_survey(registry: StateMachineRegistry) -> Survey:
    """Return the present state of the archives, the files and the backups."""
    backups = list(cast(BackupsStateMachine, registry.machines[BACKUPS]).backups)
    files = cast("FilesStateMachine | None", registry.machines.get(FILES))
    if files is None or ROOT not in files.tree.directories:
        return Survey([], backups)
    fleet = cast("FleetTables | None", registry.machines.get(FLEET))
    owners = (
        {managed_of(fleet.spec_of(row)).archive(row.name): (row.name, row.stable) for row in fleet.workloads} if fleet else {}
    )
    buckets = buckets_in(files.tree)
    found = (_source(registry, files.tree, each, *owners.get(each, (each.removeprefix(ARCHIVE_PREFIX), 0))) for each in buckets)
    # Each batch of changes replaces the receipt of its node.
    changes = zlib.crc32(msgspec.json.encode(sorted((each.node, each.done) for each in files.receipts)))
    is_drilling = any(each.startswith(DRILL_PREFIX) for each in buckets)
    return Survey(list(filter(None, found)), backups, changes if files.tree.root.children else 0, is_drilling)


def _source(registry: StateMachineRegistry, tree: InodeTree, bucket: str, database: str, revision: int) -> Source | None:
    generation = _number(registry, f"{namespace_of(database)}/generation", "founded")
    folder, wals, base = (tree.resolve([bucket, str(generation), *below]).node for below in ([], ["wals"], ["base"]))
    if not (isinstance(folder, Directory) and isinstance(wals, Directory) and isinstance(base, Directory)):
        return None
    lsn = _number(registry, f"{namespace_of(database)}/{generation}/status", "optime")
    return Source(database, f"/{bucket}/{generation}", folder.id, revision, _newest(tree, wals), wals.files, base.length, lsn)


def _newest(tree: InodeTree, wals: Directory) -> str:
    for prefix, folder in reversed(tree.page(wals, "", wals.children)[-_LAST_FOLDERS:]):
        names = tree.page(folder, "", folder.children) if isinstance(folder, Directory) else []
        if segments := segments_in([f"wals/{prefix}/{name}" for name, _ in names]):
            return segments[-1]
    return ""


def _number(registry: StateMachineRegistry, path: str, key: str) -> int:
    """Return a field of a znode's JSON, or 0."""
    znode = cast("CoordinationStateMachine", registry.machines[MACHINE_ID]).tree.nodes.get(path.encode())
    with suppress(msgspec.MsgspecError, UnicodeError):
        value = msgspec.json.decode(znode.data or b"" if znode else b"", type=dict).get(key)
        return value if isinstance(value, int) else 0
    return 0


def _progresses(registry: StateMachineRegistry) -> Iterator[tuple[Progress, str]]:
    """Yield the progress and the location of each schedule."""
    for schedule in filter(None, (each.schedule for each in read_destinations(registry))):
        row = cast(SettingsStateMachine, registry.machines[SETTINGS]).rows.get((OFFSITE, row_name(schedule.location)))
        progress = Progress()
        with suppress(msgspec.DecodeError):
            progress = msgspec.json.decode(row.value if row else b"{}", type=Progress)
        yield progress if progress.schedule_ms == schedule.created_ms else Progress(), schedule.location


def all_losses(registry: StateMachineRegistry, now_ms: int) -> list[Loss]:
    """Return what each database would lose, for each schedule."""
    return [loss for each in _progresses(registry) for loss in status.losses(take_survey(registry), *each, now_ms)]


def offsite_problems(registry: StateMachineRegistry, now_ms: int) -> list[Problem]:
    """Return the problems of all schedules."""
    return [found for each in _progresses(registry) for found in status.problems(take_survey(registry), *each, now_ms)]
