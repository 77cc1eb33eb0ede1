"""The routes through which `loggos backup` copies the cluster."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from loggos.app.backup.messages import AnyDataRequest, Begun
from loggos.app.backup.state_machine import BackupRow, EndBackup, RenewBackup
from loggos.console.api.calls import Arguments, Call, Right, Route


class Location(Arguments, frozen=True):
    """The arguments of the admin API call that begins a backup: where it will be stored, as a URL without credentials.

    `after` is the name of the newest backup that is stored there, if any. A client that repeats the call sends the same random
    id `client` with a higher `attempt`, which ends any backup that its earlier calls have begun.
    """

    location: str
    after: str = ""
    client: Annotated[str, msgspec.Meta(max_length=32)] = ""
    attempt: int = 0


class Name(Arguments, frozen=True):
    """The arguments of an admin API call that names a running backup."""

    name: str


class Ending(Arguments, frozen=True):
    """The arguments of the admin API call that ends a backup: its name, whether it is complete, and whether it stored nothing."""

    name: str
    is_complete: bool
    is_empty: bool = False


class StatePiece(Arguments, frozen=True):
    """The arguments of the admin API call that reads part `number` of the metadata snapshot of the running backup `name`."""

    name: str
    number: int


class Data(Arguments, frozen=True):
    """The arguments of the admin API call that reads partition or block data from a node for a running backup."""

    request: AnyDataRequest


async def identify(call: Call, arguments: Arguments) -> int:
    """Return the id of this node."""
    return call.node.config.id


async def begin(call: Call, arguments: Location) -> Begun:
    """Begin a backup, and return its name and the nodes to read from. This node saves a snapshot of the metadata for it."""
    begun = await call.node.backups.begin(arguments.location, arguments.after, arguments.client, arguments.attempt)
    call.audit("begin backup", name=begun.name, location=arguments.location)
    return begun


async def renew(call: Call, arguments: Name) -> None:
    """Postpone the expiry of a running backup, so that nodes continue to delete nothing. This fails if the backup has ended."""
    await call.node.backups.propose(RenewBackup(arguments.name))


async def end(call: Call, arguments: Ending) -> None:
    """End a running backup, so that the nodes resume deleting and compacting data."""
    await call.node.backups.propose(EndBackup(arguments.name, arguments.is_complete, arguments.is_empty))
    call.audit("end backup", name=arguments.name, is_complete=arguments.is_complete)


async def read_state(call: Call, arguments: StatePiece) -> bytes:
    """Return one part of the snapshot of the cluster's metadata that this node saved when it began the named backup."""
    return await call.node.backups.read_state(arguments.name, arguments.number)


async def read_data(call: Call, arguments: Data) -> bytes:
    """Return partition ranges, record batches or part of a block from this node's data process."""
    return await call.node.backups.read_data(arguments.request)


async def list_backups(call: Call, arguments: Arguments) -> list[BackupRow]:
    """Return the backups that the cluster has a record of, the newest first."""
    return sorted(call.node.backups.machine.backups, key=lambda row: row.began_wall_ms, reverse=True)


ROUTES: Final = {
    "backup/list": Route(Right.ADMIN, Arguments, list_backups),
    "backup/node": Route(Right.ADMIN, Arguments, identify),
    "backup/begin": Route(Right.ADMIN, Location, begin),
    "backup/renew": Route(Right.ADMIN, Name, renew),
    "backup/end": Route(Right.ADMIN, Ending, end),
    "backup/state": Route(Right.ADMIN, StatePiece, read_state),
    "backup/data": Route(Right.ADMIN, Data, read_data),
}
