"""Patroni and Barman for tests, downloaded and installed once."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from loggos.databases.postgres.environment import KEPT_FOLDERS, REQUIREMENTS
from loggos.fleet.code.archive import LOCK_NAME, file_digest
from loggos.fleet.code.cache import COMPLETE, exclusively
from loggos.fleet.code.environments import Environments
from loggos.fleet.code.installation import build_environment, trim_packages
from loggos.fleet.code.installer import index_settings
from loggos.fleet.code.stored import _relocate_scripts
from loggos.fleet.runner.layout import Layout

CACHE = Path.home() / ".cache/loggos/postgres"


def wheels(python_version=f"{sys.version_info.major}.{sys.version_info.minor}") -> Path:
    """Return a folder for PIP_FIND_LINKS, for nodes that reach no index."""
    folder = CACHE / f"wheels-{file_digest(REQUIREMENTS)[:12]}-cpython-{python_version.replace('.', '')}"
    folder.mkdir(parents=True, exist_ok=True)
    with exclusively(folder):
        if not (folder / COMPLETE).exists():
            options = ("--no-deps", f"--python-version={python_version}")
            subprocess.run([sys.executable, "-m", "pip", "download", *options, "-qr", REQUIREMENTS, "-d", folder], check=True)
            (folder / COMPLETE).touch()
    return folder


def installed_environment() -> Path:
    """Return the environment of databases, as a node builds it. It is layered over this Python's, so it is kept inside that."""

    def build(path: Path) -> None:
        with tempfile.TemporaryDirectory() as scratch:
            shutil.copy(REQUIREMENTS, Path(scratch, LOCK_NAME))
            build_environment(path, Path(scratch), {**index_settings(os.environ), "UV_COMPILE_BYTECODE": "1"}, print)
        trim_packages(path, KEPT_FOLDERS)

    return Environments(Path(sys.prefix, "database-environments")).ensure(file_digest(REQUIREMENTS), build)


def provide_environment(runner: Layout) -> None:
    """Give a node the environment of databases, which saves it about five seconds of CPU time."""
    source = installed_environment()
    target = runner.cache / "environments" / source.name
    runner.create()
    target.parent.mkdir(exist_ok=True)
    with exclusively(target):
        if target.exists():
            return
        can_link = source.stat().st_dev == target.parent.stat().st_dev
        shutil.copytree(source / "lib", target / "lib", symlinks=True, copy_function=os.link if can_link else shutil.copy2)
        shutil.copytree(source, target, symlinks=True, ignore=shutil.ignore_patterns("lib"), dirs_exist_ok=True)
        _relocate_scripts(target)
