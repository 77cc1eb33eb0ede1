"""Describes the task that carries out `loggos db copy`, and the report that it prints.

The task is a session on the *source*, the database whose data is copied. So it ends when its client leaves, and only users with
rights on the source can see it. It reads the masking script from standard input, and writes its progress to standard error.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from loggos.fleet.managed.interface import Managed
from loggos.fleet.managed.postgres.drill_task import MEMORY_VARIABLE
from loggos.fleet.managed.postgres.names import archive_bucket

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec

# The SHA-256 of the masking script follows, if there is one.
COMMAND: Final = ("python", "-m", "loggos.databases.postgres.copying.worker")
MASK_BYTES_MAX: Final = 16 << 20  # PostgreSQL parses the whole script at once, within the task's memory.


class CopyReport(msgspec.Struct, frozen=True):
    """The task's standard output. `error` is "" after a success, and otherwise also says which data the target has."""

    error: str = ""
    size_bytes: int = 0  # of the target's database after the copy
    left_out: tuple[str, ...] = ()  # the source's objects that could act outside the database, and those that depend on them
    warnings: tuple[str, ...] = ()


class _Copy(Managed):
    """The traits of a copy's task. It may read the source's archive, and has an operating system account of its own."""

    table = "postgres"
    noun = "copy of a database"
    account_suffix = ".copy"
    has_environment = True
    is_unprivileged = True
    memory_variable = MEMORY_VARIABLE

    def describes(self, spec: WorkloadSpec) -> bool:
        return spec.session is not None and bool(spec.session.copy_into)

    def source_archive(self, spec: WorkloadSpec) -> str:
        return archive_bucket(spec.acts_as)


COPY: Final = _Copy()
