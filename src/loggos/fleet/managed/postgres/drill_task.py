"""A restore drill as a task of the fleet (docs/decisions/backups.md), and what it exchanges with the process that drives it.

The task is a session, so it ends with its driver, and is never repeated. It reads a `Request` as one line, and writes a `Message`
on each line. After the message READY, the driver fills the task's bucket, and then closes the task's input.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.fleet.managed.interface import Managed
from loggos.fleet.managed.names import ARCHIVE_PREFIX
from loggos.fleet.specs.workloads import Postgres

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec

COMMAND: Final = ("python", "-m", "loggos.fleet.postgres.drill")
MEMORY_MIB: Final = 512
SMALL_MEMORY_MIB: Final = 256  # where no node has more to spare; the copy then has smaller buffers
MEMORY_VARIABLE: Final = "LOGGOS_DRILL_MEMORY"
READY: Final = "ready"


class Request(msgspec.Struct, frozen=True):
    """The database to restore. `disk_bytes` is the space that it needs, and `query` the owner's check."""

    name: str
    postgres: Postgres
    disk_bytes: int
    query: str = ""


class DrillReport(msgspec.Struct, frozen=True):
    """How a drill has ended. An `error` that is not `is_damage` says nothing about the backup."""

    error: str = ""
    is_damage: bool = False
    recovery_ms: int = 0  # until the copy could have served
    last_commit_ms: int = 0  # or 0 if there was none after the base backup


class Message(msgspec.Struct, frozen=True):
    """The task's progress, or finally its report."""

    step: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
    report: DrillReport | None = None


class _Drill(Managed):
    """It has a database's programs, but its own account, and no key, znode or address of any database."""

    table = "postgres"
    package = "loggos.databases.postgres"
    noun = "restore drill"
    account_suffix = ".drill"
    has_environment = True
    is_unprivileged = True
    memory_variable = MEMORY_VARIABLE

    def describes(self, spec: WorkloadSpec) -> bool:
        return spec.session is not None and spec.session.is_drill

    def archive(self, name: str) -> str:
        return f"{ARCHIVE_PREFIX}drill--{hashlib.sha256(name.encode()).hexdigest()[:16]}"


DRILL: Final = _Drill()
