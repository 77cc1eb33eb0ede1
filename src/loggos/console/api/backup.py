"""The routes through which `loggos backup` copies the cluster."""

from __future__ import annotations

from typing import Final

from loggos.app.backup.messages import AnyDataRequest, Begun
from loggos.app.backup.state_machine import EndBackup, RenewBackup
from loggos.console.api.calls import Arguments, Call, Right, Route


class Location(Arguments, frozen=True):
    """Where a backup is stored, as a URL without credentials."""

    location: str


class Name(Arguments, frozen=True):
    """The arguments of an admin API call that names a running backup."""

    name: str


class Ending(Arguments, frozen=True):
    """Names a running backup, and says whether it is complete, or has stored nothing at all."""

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
    """Begin a backup, and return its description. This node keeps the backup's copy of the replicated state."""
    begun = await call.node.backups.begin(arguments.location)
    call.audit("begin backup", name=begun.name, location=arguments.location)
    return begun


async def renew(call: Call, arguments: Name) -> None:
    """Extend the lease of a backup. It fails if the lease has ended."""
    await call.node.backups.propose(RenewBackup(arguments.name))


async def end(call: Call, arguments: Ending) -> None:
    """End the lease of a backup, so that the nodes delete and compact data again."""
    await call.node.backups.propose(EndBackup(arguments.name, arguments.is_complete, arguments.is_empty))
    call.audit("end backup", name=arguments.name, is_complete=arguments.is_complete)


async def read_state(call: Call, arguments: StatePiece) -> bytes:
    """Return one piece of the replicated state of a backup that this node has begun."""
    return await call.node.backups.read_state(arguments.name, arguments.number)


async def read_data(call: Call, arguments: Data) -> bytes:
    """Return partition ranges, record batches or part of a block from this node's data process."""
    return await call.node.backups.read_data(arguments.request)


ROUTES: Final = {
    "backup/node": Route(Right.ADMIN, Arguments, identify),
    "backup/begin": Route(Right.ADMIN, Location, begin),
    "backup/renew": Route(Right.ADMIN, Name, renew),
    "backup/end": Route(Right.ADMIN, Ending, end),
    "backup/state": Route(Right.ADMIN, StatePiece, read_state),
    "backup/data": Route(Right.ADMIN, Data, read_data),
}
