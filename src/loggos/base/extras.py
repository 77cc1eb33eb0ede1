"""Words the error for a missing extra, with the command that installs it on this machine.

An *extra* is a set of optional dependencies, such as `loggos[sql]`. In this module, `what` names the feature that needs one, and
becomes the subject of the message.

Loggos is not on PyPI, and the `pip` on a user's PATH often belongs to another environment than Loggos's. The command therefore
names the running interpreter. Its installer finds Loggos installed there, whatever its source was, and adds only the extra's
packages. docs/decisions/dependencies.md has the reasons.
"""

from __future__ import annotations

import os
import re
import shlex
import socket
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from loggos.base.errors import ConfigError, LoggosError

# The modules that each extra of pyproject.toml provides. A module of several extras is attributed to the first of them.
EXTRAS: Final = {
    "streams": ("confluent_kafka", "re2"),
    "plan": ("numpy", "scipy", "pandas"),
    "jobs": ("pyarrow", "numpy"),
    "sql": ("duckdb", "pyarrow", "pyiceberg", "confluent_kafka", "numpy", "re2"),
    "formats": ("confluent_kafka", "fastavro", "google", "grpc_tools"),
    "dask": ("dask", "distributed", "pandas", "pyarrow"),
    "balance": ("aiohttp", "yarl", "httpx"),
    "backup": ("s3fs", "botocore", "aiohttp", "paramiko"),
    "dns": ("lexicon",),
}


def missing_extra(what: str, extra: str) -> str:
    """Return the message that `what` needs an extra, with this machine's name and the command to run on it."""
    requirement = f"loggos[{extra}]"
    return f"{what} needs the extra {requirement}. {install_advice(requirement)}"


def are_installed(*modules: str) -> bool:
    """Return whether all these top-level modules are installed. This imports none of them."""
    return all(find_spec(module) is not None for module in modules)


def require_extra(what: str, extra: str, *modules: str, error: type[LoggosError] = ConfigError) -> None:
    """Raise `error` unless `modules` are installed, by default all those of the extra. This imports none of them."""
    if not are_installed(*(modules or EXTRAS[extra])):
        raise error(missing_extra(what, extra))


@contextmanager
def importing_extra(what: str, extra: str) -> Iterator[None]:
    """Name the extra if an import fails. This is for public modules, whose callers may catch ModuleNotFoundError."""
    try:
        yield
    except ModuleNotFoundError as error:
        if not extra_of(error):
            raise
        raise ModuleNotFoundError(missing_extra(what, extra), name=error.name) from None


def extra_of(error: BaseException) -> str:
    """Return the extra whose absence has caused an error, or "" if it has another cause.

    The error's causes count too, because fsspec and other libraries replace a failed import with an error of their own.
    """
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, ModuleNotFoundError) and cause.name:
            module = cause.name.partition(".")[0]
            return next((extra for extra, modules in EXTRAS.items() if module in modules), "")
        cause = cause.__cause__
    return ""


def failed_import(what: str, error: ImportError) -> str:
    """Return the message for an import that `what` needs, such as that of the fsspec package for a URL's scheme."""
    extra = extra_of(error)
    if extra:
        return missing_extra(what, extra)
    return f"{what} needs a package that cannot be imported: {str(error).rstrip('.')}. {install_advice('PACKAGE')}"


def install_advice(requirement: str) -> str:
    """Return a sentence with this machine's name, which ends with the command that installs a requirement for this process."""
    return f"Install it on {socket.gethostname()} with: {shlex.join(_install_command(requirement))}"


def mark_command(message: str) -> str:
    """Put the command of `install_advice` in backticks if a message ends with it, so that the web console shows it as code.

    The message itself has no backticks, so that the command can be copied from a terminal.
    """
    return re.sub(r"(Install it on \S+ with: )([^`]+)$", r"\1`\2`", message)


def _install_command(requirement: str) -> list[str]:
    """Return the command that installs a requirement into the environment from which this process imports Loggos."""
    from importlib import metadata  # slow to import, and needed only for this error

    try:
        packages = Path(str(metadata.distribution("loggos").locate_file("")))
    # Loggos runs from a checkout on PYTHONPATH. The requirement then names the checkout's path, as in "/src/loggos[sql]".
    except metadata.PackageNotFoundError:
        packages = Path(sysconfig.get_path("purelib"))
        if requirement.startswith("loggos["):
            checkout = Path(__file__).parents[3]
            requirement = f"{checkout}{requirement.removeprefix('loggos')}"
    # uv makes environments without pip. Every installation has uv, because Loggos depends on it.
    installer = ["pip"] if are_installed("pip") else ["uv", "pip"]
    command = [_interpreter_of(packages), "-m", *installer, "install", requirement]
    return command if os.access(packages, os.W_OK) else ["sudo", *command]


def _interpreter_of(packages: Path) -> str:
    """Return the interpreter that installs into the site-packages folder `packages`.

    That is not always the running one: a user's workload on a node has its own virtual environment, but imports Loggos from the
    node's.
    """
    environment = packages.parent.parent.parent  # `packages` is ENVIRONMENT/lib/python3.X/site-packages.
    is_another = (environment / "pyvenv.cfg").exists() and not environment.samefile(sys.prefix)
    return str(environment / "bin" / "python") if is_another else sys.executable
