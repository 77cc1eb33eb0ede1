"""The checks of `loggos doctor` on Python, the databases and the tools for images. Each `Finding` is one line of its report.

Loggos can run databases and images for applications, but a node works without them, so a missing program is only a warning.
"""

from __future__ import annotations

import platform
import sys
from collections.abc import Iterator
from pathlib import Path

from loggos.base.system_packages import install_advice
from loggos.databases.postgres.instance.programs import DatabaseError, find_programs, installed_versions, run
from loggos.databases.redis.connection import RedisError
from loggos.databases.redis.programs import check_version, find_server
from loggos.fleet.images.buildah import find_buildah
from loggos.fleet.runner.containers import find_runc
from loggos.machines.doctor.finding import Finding


def check_python(release_level: str = sys.version_info.releaselevel) -> Finding:
    """Report Python's version, with a warning for a pre-release.

    Old versions need no check, because pip refuses to install Loggos on them. But pip accepts a release candidate.
    """
    evidence = f"{sys.executable} is Python {platform.python_version()}"
    if release_level != "final":
        return Finding("python", "warning", f"{evidence}, a pre-release", "Install Loggos with a released Python, such as 3.14")
    return Finding("python", "ok", evidence)


def check_postgres(root: Path = Path("/")) -> Iterator[Finding]:
    """Yield a finding for each supported version of PostgreSQL that is installed below `root`, or a warning if none runs.

    Each version should have pg_amcheck. A *restore drill*, which tests a backup by restoring it, uses that to look for
    corruption.
    """
    try:
        find_programs(root=root)  # raises if no version is installed
        for _, folder in sorted(installed_versions(root).items()):
            evidence = f"{folder} has {_version(folder / 'postgres')}"
            if (folder / "pg_amcheck").exists():
                yield Finding("postgresql", "ok", evidence)
            else:
                remedy = "Restore drills need it. Install PostgreSQL's contrib package"
                yield Finding("postgresql", "warning", f"{evidence}, but no pg_amcheck", remedy)
    except DatabaseError as error:
        yield Finding("postgresql", "warning", "PostgreSQL cannot run here", f"Correct this if you use it: {error}")


def check_redis() -> Finding:
    """Return whether a supported version of Redis or Valkey is installed, and can be run."""
    try:
        server = find_server()
        version = _version(server).partition(" sha=")[0]
        check_version(server)
    except (RedisError, DatabaseError) as error:
        return Finding("redis", "warning", "Redis cannot run here", f"Correct this if you use it: {error}")
    return Finding("redis", "ok", f"{server} is {version}")


def check_image_tools() -> Iterator[Finding]:
    """Yield a finding for runc, which runs images, and one for buildah, which builds them."""
    yield check_image_tool("runc", find_runc(), "Images cannot run here")
    yield check_image_tool("buildah", find_buildah(), "Dockerfiles cannot be built here")


def check_image_tool(name: str, path: str | None, consequence: str) -> Finding:
    """Return whether the program is installed at `path`, and can be run."""
    remedy = f"If you use them, {install_advice(name)}"
    if path is None:
        return Finding(name, "warning", f"{consequence}, because {name} is not installed", remedy)
    try:
        return Finding(name, "ok", f"{path} is {_version(path).partition('\n')[0].partition(' (')[0]}")
    except DatabaseError as error:
        return Finding(name, "warning", f"{consequence}: {error}", remedy)


def _version(program: Path | str) -> str:
    return run([program, "--version"], timeout_s=30)
