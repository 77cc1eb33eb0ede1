"""Describes the task that runs a restore drill, and the messages between that task and the process that drives it.

The *driver* is the process that has the backup, and talks to the task through the task's standard input and output. The task is a
*session*, which means that it ends when its driver leaves, and is never restarted.

The task reads a `Request` as one line, and writes a `Message` on each line. After the message with the step READY, the driver
copies the backup into the task's S3 bucket, and then closes the task's input.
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
MEMORY_MIB: Final = 512  # what the task reserves
SMALL_MEMORY_MIB: Final = 256  # is reserved if no node has MEMORY_MIB to spare; the instance then has smaller buffers
MEMORY_VARIABLE: Final = "LOGGOS_DRILL_MEMORY"  # passes the reservation to the task
READY: Final = "ready"


class Request(msgspec.Struct, frozen=True):
    """The database to restore, with its settings and the disk space that it needs.

    `query` is an optional SQL query, chosen by the user, that checks the restored data.
    """

    name: str
    postgres: Postgres
    disk_bytes: int
    query: str = ""


class DrillReport(msgspec.Struct, frozen=True):
    """The result of a drill. `error` is "" after a success.

    `is_damage` says that the backup is at fault. Any other error is a failure of the drill, and says nothing about the backup.
    """

    error: str = ""
    is_damage: bool = False
    recovery_ms: int = 0  # how long it took until the restored instance could have served clients
    last_commit_ms: int = 0  # the Unix time of the last restored commit, or 0 if there was none after the base backup


class Message(msgspec.Struct, frozen=True):
    """The task's progress, or finally its report."""

    step: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
    report: DrillReport | None = None


class _Drill(Managed):
    """The traits of a drill's task. It gets PostgreSQL's programs, but runs under an operating system account of its own.

    It gets no keys, znodes or addresses of any real database.
    """

    table = "postgres"
    noun = "restore drill"
    account_suffix = ".drill"
    has_environment = True
    is_unprivileged = True
    memory_variable = MEMORY_VARIABLE

    def describes(self, spec: WorkloadSpec) -> bool:
        return spec.session is not None and spec.session.is_drill and not spec.session.copy_into

    def archive(self, name: str) -> str:
        """Return the scratch bucket of the drill task `name`, which the driver fills."""
        return f"{ARCHIVE_PREFIX}drill--{hashlib.sha256(name.encode()).hexdigest()[:16]}"


DRILL: Final = _Drill()
