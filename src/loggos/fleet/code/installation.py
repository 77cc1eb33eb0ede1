"""Creates the virtual environment of a lock on a node."""

from __future__ import annotations

import os
import platform
import re
import shlex
import shutil
import site
import sys
import sysconfig
import venv
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from importlib.metadata import entry_points
from pathlib import Path
from typing import Final

from packaging.specifiers import SpecifierSet

from loggos.base.errors import InputError
from loggos.fleet.code.archive import LOCK_NAME, WHEELS_NAME, require_free_space
from loggos.fleet.code.downloads import using
from loggos.fleet.code.environments import OTHER_PYTHON, WRAPPER, packages_of
from loggos.fleet.code.lock import Index, Lock
from loggos.fleet.code.tool import VARIABLE, ToolError, Uv, find_uv
from loggos.fleet.runner.missing_programs import missing_program

CAUSE_BYTES: Final = 380  # the runner keeps 400 bytes of the last line
_NOT_DELIVERED: Final = r"Failed to fetch|error sending request|timed out|was not found in|no version of|--find-links|[Nn]etwork"
_NO_LOGGOS: Final = "No module named 'loggos': this environment has only its requirements, so add loggos to them"


def build_environment(
    path: Path,
    folder: Path,
    environment: Mapping[str, str],
    log: Callable[[str], None],
    *,
    cache: Path | None = None,
    restore: Callable[[], bool] = lambda: False,
) -> None:
    """Create an environment at `path` with the packages that the unpacked `folder` has locked. Raises InputError.

    They are installed through the download `cache`, unless `restore` returns that it has put them there.
    """
    require_free_space(path.parent, 0)
    lock = Lock.parse((folder / LOCK_NAME).read_text(encoding="utf-8"))
    is_vendored = (folder / WHEELS_NAME).is_dir()
    variables = {name: value for name, value in environment.items() if not (is_vendored and name.endswith("_FIND_LINKS"))}
    if not os.access(variables.get("UV_CONFIG_FILE", ""), os.R_OK):  # The runner's user may not be the node's.
        variables.pop("UV_CONFIG_FILE", None)
    uv = Uv(folder, {**variables, "UV_NO_CACHE": "1"})
    python = find_interpreter(lock.python, uv, path.parent.with_name("pythons"), log, prefers_node=not lock.is_isolated)
    if python == sys.executable:
        venv.create(path, symlinks=True)
    else:
        uv.run(["venv", "--no-project", "--no-config", "--allow-existing", "--python", python, str(path)])
        (path / OTHER_PYTHON).touch()
    if not restore():
        with using(cache) if cache else nullcontext():
            # With hard links, a task that changes its environment would change the cache.
            cached = {"UV_NO_CACHE": "0", "UV_CACHE_DIR": str(cache), "UV_LINK_MODE": "copy"} if cache else {}
            _install(path, lock, uv.with_variables(**cached), log, is_vendored)
    if lock.is_isolated or lock.python:  # `uv run` then uses this environment as it is.
        _add_command(path, "uv", "/usr/bin/env", f"UV_PROJECT_ENVIRONMENT={path}", "UV_NO_SYNC=1", find_uv())
    if python == sys.executable and not lock.is_isolated:
        _layer_over_node(path)
        return
    _add_command(path, "loggos", sys.executable, "-P", "-m", "loggos")
    for packages in path.glob("lib/*/site-packages"):
        if not any(packages.glob("loggos-*.dist-info")):
            (packages / "loggos.py").write_text(f"raise ModuleNotFoundError({_NO_LOGGOS!r}, name='loggos')\n")


def trim_packages(path: Path, kept_folders: Mapping[str, Sequence[str]]) -> None:
    """In each of these folders of an environment's packages, delete the subfolders other than the named ones."""
    for folder, kept in kept_folders.items():
        for subfolder in list((packages_of(path) / folder).glob("*/")):
            if subfolder.name not in kept:
                shutil.rmtree(subfolder)


def _install(path: Path, lock: Lock, uv: Uv, log: Callable[[str], None], is_vendored: bool) -> None:
    log("Installing the requirements with uv")
    for name in sorted(set(VARIABLE.findall(lock.text())) & uv.variables.keys()):
        if not name.startswith(("UV_", "PIP_")):
            log(f"The tasks also see {name}. A secret named UV_INDEX_{name} would reach only the installer.")
    try:
        uv.install(lock, ["--python", str(path / "bin/python")])
    except ToolError as error:
        log(error.output)
        cause = f"the requirements cannot be installed{'' if is_vendored else _hint(lock, error.output)}: {error}"
        raise InputError(cause.encode()[:CAUSE_BYTES].decode(errors="ignore")) from None


def is_undelivered(output: str) -> bool:
    """Return whether uv's output says that an index is unreachable, or lacks a package."""
    return re.search(_NOT_DELIVERED, output) is not None


def _hint(lock: Lock, output: str) -> str:
    if re.search("401 Unauthorized|403 Forbidden|Missing credentials", output):
        indexes = (index for pin in lock.pins for index in pin.indexes if index.url.rstrip("/") in output)
        if name := re.sub(r"\W", "_", next(indexes, Index("")).name.upper()):
            return f" (check the secrets UV_INDEX_{name}_USERNAME and UV_INDEX_{name}_PASSWORD)"
        return " (check the secrets with the index's credentials)"
    if "Hash mismatch" in output:
        return " (a file is not the one that was locked)"
    if "The build backend returned an error" in output:
        missing = missing_program(output)
        if "install" in missing:
            return f" ({missing})"
        return " (a package has no wheel: install its build dependencies on the nodes, or set `python` to a version with one)"
    if is_undelivered(output):
        return " (if the nodes cannot reach the index, apply with --vendor)"
    if re.search(r"Failed to [\w ]*build|invalid metadata", output):
        return " (a package has no wheel, and its source is faulty: require another version, or set `python` to one with a wheel)"
    return ""


def _add_command(path: Path, name: str, *command: str) -> None:
    wrapper = path / "bin" / name
    if not wrapper.exists():
        wrapper.write_text(f'{WRAPPER}{shlex.join(command)} "$@"\n')
        wrapper.chmod(0o755)


def _layer_over_node(path: Path) -> None:
    """Make the node's packages and their commands available in an environment, behind its own."""
    packages = packages_of(path)
    folders = [folder for folder in (site.getusersitepackages(), *site.getsitepackages()) if folder in sys.path]
    # Python reads these files in the order of their names. `addsitedir` also finds packages that are installed as editable.
    (packages / "zz-loggos-node.pth").write_text("".join(f"import site; site.addsitedir({folder!a})\n" for folder in folders))
    scripts = Path(sysconfig.get_path("scripts"))
    for name in entry_points(group="console_scripts").names:
        if (scripts / name).is_file():
            _add_command(path, name, str(path / "bin" / "python"), str(scripts / name))


def find_interpreter(requests: Sequence[str], uv: Uv, downloads: Path, log: Callable[[str], None], *, prefers_node: bool) -> str:
    """Return the interpreter for the first request that an installed one satisfies, or else download one. Raises InputError."""
    own = [each for each in requests if SpecifierSet(each).contains(platform.python_version().rstrip("+"), prereleases=True)]
    downloader = uv.with_variables(UV_PYTHON_INSTALL_DIR=str(downloads))
    for request in own if own and prefers_node else requests:
        found = sys.executable if request in own else uv.find_python(request) or downloader.find_python(request)
        if found:
            if request != requests[0]:
                log(f"Using {uv.run_tool([found, '--version']).strip()} in place of Python {requests[0]}")
            return found
    if not requests:
        return sys.executable
    log(f"Downloading Python {requests[0]}")
    try:
        downloader.run(["python", "install", "--no-bin", "--project", "/", requests[0]])
    except ToolError as error:
        log(error.output)
    if found := downloader.find_python(requests[0]):
        return found
    raise InputError(
        f"the node has no Python {requests[0]}, and uv cannot download it: install it on the node's PATH, set "
        f"UV_PYTHON_INSTALL_MIRROR for the node, or ask for its Python {sys.version_info.major}.{sys.version_info.minor}"
    )
