"""The endpoints that read and add to the cluster's records of each backup location."""

from types import NoneType
from typing import Annotated, Final, Literal

import msgspec

from loggos.backups.capture.state_machine import LOCATION_CHARS_MAX
from loggos.backups.records.drills import Drill
from loggos.backups.records.schedule_health import Destination
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import Right


class CommandResult(Arguments, frozen=True):
    """The arguments of the admin API call that reports how a backup command has ended. `error` is empty after a success.

    `warning` is what the stored backup `name` lacks.
    """

    location: Annotated[str, msgspec.Meta(max_length=LOCATION_CHARS_MAX)]
    step: Literal["backup", "verify", "prune"]
    error: str = ""
    is_damage: bool = False
    name: Annotated[str, msgspec.Meta(max_length=64)] = ""
    warning: str = ""


class Drilled(Arguments, frozen=True):
    """The arguments of the admin API call that reports how a user's restore drill of a database has ended."""

    location: str
    database: str
    drill: Drill


BACKUP_DESTINATIONS: Final = Endpoint("backup/destinations", Right.BACKUP, Arguments, list[Destination], level=6)
BACKUP_REPORT: Final = Endpoint("backup/report", Right.BACKUP, CommandResult, NoneType, level=6)
BACKUP_DRILLED: Final = Endpoint("backup/drilled", Right.BACKUP, Drilled, NoneType, level=7)
