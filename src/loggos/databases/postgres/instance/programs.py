"""Finds and runs the programs of the machine's PostgreSQL."""

from __future__ import annotations

import logging
import os
import re
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from loggos.base.errors import LoggosError
from loggos.base.system_packages import install_advice
from loggos.fleet.managed.postgres.rules import VERSION_MIN

# Where Debian, PostgreSQL's own RPMs and Homebrew install each major version, and where other systems install their only one.
_VERSIONED: Final = ("usr/lib/postgresql/*", "usr/pgsql-*", "opt/homebrew/opt/postgresql@*", "usr/local/opt/postgresql@*")
_UNVERSIONED: Final = ("usr", "usr/local", "usr/local/pgsql")
_VERSION_S: Final = 60  # for `postgres --version`, which takes milliseconds unless the program is broken
_PATIENT_ISREADY: Final = """#!/bin/sh
if [ -e "$0.first" ]; then
    rm -f "$0.first"
    for attempt in 1 2 3 4 5 6 7 8 9 10; do sleep 0.05; {program} -q "$@" && exit 0; done
fi
exec {program} "$@"
"""

logger = logging.getLogger("loggos.postgres")


class DatabaseError(LoggosError):
    """A database cannot start, or one of its programs has failed."""


class UnavailableError(DatabaseError):
    """A program, an extension or the archive cannot be used here, which says nothing about the database's data."""


def run(command: Sequence[str | Path], text: str = "", env: Mapping[str, str] | None = None, timeout_s: float = 0) -> str:
    """Run a program with `text` as its input, and return its output. Raises DatabaseError."""
    name = Path(command[0]).name
    try:
        done = subprocess.run(command, input=text.encode(), env=env, timeout=timeout_s or None, capture_output=True, check=False)
    except subprocess.TimeoutExpired:
        raise DatabaseError(f"{name} did not finish within {timeout_s:g} s") from None
    except OSError as error:
        raise UnavailableError(f"{name} cannot be started: {error}") from None
    if done.returncode:
        raise DatabaseError(f"{name} failed: {' '.join(done.stderr.decode(errors='replace').split())}")
    return done.stdout.decode(errors="replace").strip()


def write_patient_isready(programs: Path, folder: Path) -> Path:
    """Write a pg_isready whose first call waits half a second for the server to start, and return its path.

    Patroni calls pg_isready a moment after it has started PostgreSQL, and then sleeps for a second, although a start usually
    takes a twentieth of that. Later calls do not wait, because they may precede a fail-over.
    """
    script = folder / "pg_isready"
    script.write_text(_PATIENT_ISREADY.format(program=shlex.quote(str(programs / "pg_isready"))))
    script.chmod(0o700)
    script.with_suffix(".first").touch()
    return script


def installed_versions(root: Path = Path("/")) -> dict[int, Path]:
    """Return the folder with the programs of each supported major version.

    What a removed package has left, such as a dangling link or a program without its libraries, hides no other version.
    """
    found: dict[int, Path] = {}
    for prefix in (*_VERSIONED, *_UNVERSIONED):
        for server in root.glob(f"{prefix}/bin/postgres"):
            if not os.path.isfile(server):  # glob also yields a dangling link
                continue
            number = re.search(r"\d+", server.parts[-3] if prefix in _VERSIONED else _version_text(server))
            if number and int(number[0]) >= VERSION_MIN:
                found.setdefault(int(number[0]), server.parent)
    return found


def _version_text(server: Path) -> str:
    try:
        status = server.stat()
        return _ask_version(server, status.st_ino, status.st_ctime_ns)
    except (DatabaseError, OSError) as error:
        logger.warning("ignoring %s: %s", server, error)
        return ""


@cache
def _ask_version(server: Path, inode: int, changed_ns: int) -> str:
    """Start the program only once for each file, which an update replaces."""
    return run([server, "--version"], timeout_s=_VERSION_S)


def find_programs(version: int = 0, root: Path = Path("/")) -> Path:
    """Return the folder of a major version's programs, or of the newest. Raises DatabaseError, which names the package."""
    installed = installed_versions(root)
    if folder := installed.get(version or max(installed, default=0)):
        return folder
    apt = str(root / "usr/bin/apt-get")
    if version:
        others = f", only {', '.join(map(str, sorted(installed)))}" if installed else ""
        with_dnf = f"install it on every node, as with `dnf install postgresql{version}-server postgresql{version}-contrib`"
        advice = install_advice(f"postgresql-{version}", without_apt=with_dnf, apt=apt)
        raise UnavailableError(
            f"this machine has no PostgreSQL {version}{others}: {advice}. "
            "If your system lacks that version, first add the repository from postgresql.org/download"
        )
    # Without a module stream, RHEL 9 installs version 13.
    on_rhel = "on RHEL 9 with `dnf module install postgresql:16/server` and `dnf install postgresql-contrib`"
    advice = install_advice("postgresql", without_apt=f"install it on every node, {on_rhel}", apt=apt)
    raise UnavailableError(f"this machine has no PostgreSQL {VERSION_MIN} or later: {advice}")
