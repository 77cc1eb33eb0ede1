"""Finds the machine's PgBouncer, and checks that it can serve a pooled address."""

from __future__ import annotations

import os
import re
import shutil
from functools import lru_cache
from typing import Final

from loggos.base.system_packages import install_advice
from loggos.databases.postgres.instance.programs import UnavailableError, run

VERSION_MIN: Final = (1, 21)  # the first whose transaction mode supports prepared statements
_VERSION_S: Final = 10  # for `pgbouncer --version`, which takes milliseconds


def find_pgbouncer(path: str | None = None) -> str:
    """Return the path of a suitable PgBouncer, which is looked for on `path` or $PATH. Raises DatabaseError."""
    # Debian's is in /usr/sbin, which an ordinary user's PATH lacks.
    program = shutil.which("pgbouncer", path=path) or shutil.which("pgbouncer", path="/usr/local/sbin:/usr/sbin")
    if program is None:
        raise UnavailableError(f"a pool needs PgBouncer, which is not installed: {install_advice('pgbouncer')}")
    if problem := _problem(program, os.stat(program).st_ctime_ns):
        raise UnavailableError(problem)
    return program


@lru_cache(maxsize=1)
def _problem(program: str, changed_ns: int) -> str:
    """Return why a PgBouncer is unsuitable, or "". It runs once for each installation."""
    about = run([program, "--version"], timeout_s=_VERSION_S)
    version = re.match(r"PgBouncer ((\d+)\.(\d+)\S*)", about)
    if version is None:
        return f"{program} does not state its version: reinstall PgBouncer"
    if (int(version[2]), int(version[3])) < VERSION_MIN:
        what = f"PgBouncer {version[1]} is too old for a pool, because prepared statements need {VERSION_MIN[0]}.{VERSION_MIN[1]}"
        return f"{what}: install a later one on every node, as Debian 13 and apt.postgresql.org have, or remove `pool`"
    if "systemd: yes" not in about:
        return f"{program} was built without systemd's socket activation, which a pool needs: use a Linux package of PgBouncer"
    return ""
