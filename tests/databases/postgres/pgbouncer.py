"""Debian 13's PgBouncer and the drivers that are tested with it, downloaded once. Debian 12's is too old for a pool."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from loggos.fleet.code.cache import COMPLETE, exclusively
from tests.databases.postgres.programs import CACHE

DRIVERS = ("asyncpg==0.32.0", "django==6.1.4", "dj-database-url==3.2.0", "sqlalchemy==2.1.11")
# It runs with the C library of its own release.
WRAPPER = """#!/bin/sh
libraries=$(echo {root}/usr/lib/*-linux-gnu)
exec "$libraries"/ld-linux* --library-path "$libraries" {root}/usr/sbin/pgbouncer "$@"
"""


def may_unpack_pgbouncer():
    return bool(shutil.which("mmdebstrap"))


needs_pgbouncer = pytest.mark.skipif(not may_unpack_pgbouncer(), reason="PgBouncer cannot be unpacked without mmdebstrap")


def _once(folder, fill):
    folder.mkdir(parents=True, exist_ok=True)
    with exclusively(folder):
        if not (folder / COMPLETE).exists():
            fill(folder)
            (folder / COMPLETE).touch()
    return folder


def _unpack(folder):
    shutil.rmtree(folder / "root", ignore_errors=True)
    command = ["mmdebstrap", "--quiet", "--variant=extract", "--include=pgbouncer", "trixie", folder / "root"]
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True)
    (folder / "pgbouncer").write_text(WRAPPER.format(root=folder / "root"))
    for path in folder, folder / "pgbouncer":
        path.chmod(0o755)


def pgbouncer_folder():
    """Return a folder for the nodes' PATH. It is outside the home directory, because PgBouncer does not run as root."""
    return _once(Path(tempfile.gettempdir(), f"loggos-pgbouncer-{os.getuid()}"), _unpack)


def drivers():
    """Return a folder for PYTHONPATH."""
    install = lambda folder: subprocess.run([sys.executable, "-m", "pip", "install", "-qUt", folder, *DRIVERS], check=True)
    return _once(CACHE / f"drivers-{'-'.join(DRIVERS)}-{sys.implementation.cache_tag}", install)
