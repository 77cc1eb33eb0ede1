"""Implements the setting `release_lock_timeout`, which limits how long a migration waits for a lock in PostgreSQL.

While a migration waits for a lock, the application's queries queue behind it. The setting has no field of its own. It is stored
in the variable PGOPTIONS of the command that runs before a release (docs/decisions/databases.md).
"""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from loggos.fleet.specs.workloads import WorkloadSpec

KEY: Final = "release_lock_timeout"
VARIABLE: Final = "PGOPTIONS"
SUGGESTED: Final = "5s"  # the value that advice suggests; queries may queue for this long, which is below usual request timeouts
SETTING_MS_MAX: Final = 2**31 - 1  # the largest lock_timeout that PostgreSQL accepts
_EXPIRED: Final = "canceling statement due to lock timeout"  # PostgreSQL's message, which all drivers pass on
_SETTING: Final = re.compile(r"lock[_-]timeout=0*[1-9]")  # matches a timeout other than 0, which would mean no limit


def with_lock_timeout(spec: WorkloadSpec, timeout_ms: int) -> WorkloadSpec:
    """Return a specification whose connections to PostgreSQL have this lock_timeout, besides the options in its `env`."""
    variables = dict(spec.environment)
    variables[VARIABLE] = f"{variables.get(VARIABLE, '')} -c lock_timeout={timeout_ms}ms".lstrip()
    return replace(spec, environment=tuple(sorted(variables.items())))


def has_lock_timeout(spec: WorkloadSpec) -> bool:
    """Return whether a workload's variables limit its waits for locks."""
    return bool(_SETTING.search(dict(spec.environment).get(VARIABLE, "")))


def has_expired(output: list[str]) -> bool:
    """Return whether a command's last lines say that it gave up waiting for a lock."""
    return any(_EXPIRED in line for line in output)
