"""Declares the admin API's endpoints `db.*` with their arguments. `loggos db`, backups and the web console call them.

The endpoint `db.session`, which runs a command such as psql against a database, is declared with the other endpoints for
interactive commands.
"""

from __future__ import annotations

from types import NoneType
from typing import Annotated, Final

import msgspec

from loggos.databases.postgres.upgrades.upgrade_record import Upgrade
from loggos.fleet.api.endpoints.sessions import OfSession
from loggos.fleet.managed.archive_status import ArchiveStatus
from loggos.fleet.managed.views import RotationView, Statements
from loggos.fleet.specs.workloads import LabelConstraint, WorkloadSpec
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight


class OfDatabase(Arguments, frozen=True):
    """Names a database by its full name, such as "shop.db"."""

    name: str


# --- the running instances ------------------------------------------------------------------------------------------------------


class Switchover(Arguments, frozen=True):
    """Asks the database `name` to promote a standby.

    `primary` is the number of the replica that the caller has seen as the primary, so that a repeated call does not switch back.
    """

    name: str
    primary: int


DB_SWITCHOVER: Final = Endpoint("db.switchover", FleetRight.SUBMIT, Switchover, NoneType)
DB_STATEMENTS: Final = Endpoint("db.statements", FleetRight.VIEW, OfDatabase, Statements)
# The reply is the position in the WAL (the LSN) up to which the primary has written, or 0 if no primary responds.
DB_POSITION: Final = Endpoint("db.position", FleetRight.VIEW, OfDatabase, int)


# --- the archive of base backups and WAL ----------------------------------------------------------------------------------------


class Restoring(Arguments, frozen=True):
    """Asks for a database `copy` with the data that `name` had at the Unix time `time_ms`. 0 means all archived commits."""

    name: str
    copy: str
    time_ms: Annotated[int, msgspec.Meta(ge=0, lt=1 << 47)] = 0


class RestorePlan(msgspec.Struct, frozen=True):
    """The workload that the caller submits to create the copy, and a warning for the user, if there is any."""

    spec: WorkloadSpec
    warning: str = ""


class OpenDrill(OfSession, frozen=True):
    """Starts a *drill*, a temporary task that tests a backup by recovering a scratch copy of the database.

    The two fields are the database's own placement rules, so that the drill runs on a node that the database may use. The caller
    then reaches the task through the endpoints `exec.*`, with the inherited fields `name` and `id`.
    """

    constraints: tuple[LabelConstraint, ...] = ()
    tolerates: tuple[str, ...] = ()


class OpenCopy(OfSession, frozen=True):
    """Starts the task that replaces the data of the database `target` with that of `name`.

    The caller reaches the task through the endpoints `exec.*`, and writes the masking script with this digest to its input.
    """

    target: str
    mask_sha256: Annotated[str, msgspec.Meta(pattern=r"\A([0-9a-f]{64})?\Z")] = ""


DB_ARCHIVE: Final = Endpoint("db.archive", FleetRight.VIEW, OfDatabase, ArchiveStatus)
# The call returns once the archive has every commit that was acknowledged before the call.
DB_FLUSH: Final = Endpoint("db.flush", FleetRight.SUBMIT, OfDatabase, NoneType)
DB_PLAN_RESTORE: Final = Endpoint("db.plan_restore", FleetRight.SUBMIT, Restoring, RestorePlan)
DB_DELETE_ARCHIVE: Final = Endpoint("db.delete_archive", FleetRight.SUBMIT, OfDatabase, NoneType)
# The call only asks for a base backup. The reply is the time of that request, in ms on the wall clock.
DB_BASE_BACKUP: Final = Endpoint("db.base_backup", FleetRight.SUBMIT, OfDatabase, int)
# A drill tests a backup by recovering a copy of the database. The reply is the bucket from which the drill's task recovers.
DB_DRILL: Final = Endpoint("db.drill", FleetRight.EXEC, OpenDrill, str)
# The caller also needs the right to give up the target's data. The reply is a warning for the user, or "".
DB_COPY: Final = Endpoint("db.copy", FleetRight.EXEC, OpenCopy, str, level=9)


# --- rotation of the credentials ------------------------------------------------------------------------------------------------


class Rotate(OfDatabase, frozen=True):
    """Asks for fresh passwords. With `now`, the former passwords stop working even while running tasks still use them."""

    now: bool = False
    may_discard: bool = False  # whether its clients may restart although they have data outside their volumes


# The reply is the rotation's number, which `db.rotation` reports as `round`.
DB_ROTATE: Final = Endpoint("db.rotate", FleetRight.SUBMIT, Rotate, int)
DB_ROTATION: Final = Endpoint("db.rotation", FleetRight.VIEW, OfDatabase, RotationView)


# --- upgrades to a later major version ------------------------------------------------------------------------------------------


class Upgrading(Arguments, frozen=True):
    """Asks for the database `name` to be upgraded to the major `version` of PostgreSQL."""

    name: str
    version: Annotated[int, msgspec.Meta(ge=1, le=99)]


# Each reply describes the latest upgrade. The earlier version's data is kept until the upgrade is reverted or confirmed.
DB_UPGRADE_STATUS: Final = Endpoint("db.upgrade_status", FleetRight.VIEW, OfDatabase, Upgrade)
DB_UPGRADE: Final = Endpoint("db.upgrade", FleetRight.SUBMIT, Upgrading, Upgrade)
DB_REVERT_UPGRADE: Final = Endpoint("db.revert_upgrade", FleetRight.SUBMIT, OfDatabase, Upgrade)
DB_CONFIRM_UPGRADE: Final = Endpoint("db.confirm_upgrade", FleetRight.SUBMIT, OfDatabase, Upgrade)
