"""A node's cache of virtual environments: one for each lock, whatever the workload is called (ray#41827).

A virtual environment cannot be moved. So it is built in place under a file lock, and marked as complete last. It is layered over
the node's environment: its own packages come first, and `import loggos` finds the node's.

Python may be updated while the agent runs, so an environment's name says nothing about its version. The mark records the ABI for
which the packages were installed, and each task's `prepare`, which is a fresh process, compares that with its own.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shlex
import shutil
import site
import subprocess
import sys
import sysconfig
import time
import venv
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from importlib.metadata import entry_points
from pathlib import Path
from typing import Final

from loggos.base.errors import InputError
from loggos.fleet.code.archive import LOCK_NAME, WHEELS_NAME, require_free_space
from loggos.fleet.code.installer import find_uv, pip_command

LOCK_CHARS: Final = 24  # of a lock's digest in the name of its environment, whose path must fit into a script's first line
SPARE_ENVIRONMENTS: Final = 2  # are kept although no revision needs them, for a `loggos run` that is repeated later
RECENT_S: Final = 3_600  # an environment that was used this recently may belong to a revision that the caller has not seen
ERROR_LINES_MAX: Final = 4  # of the installer's output, in the error about a failed build
_COMPLETE: Final = "loggos-complete"  # its modification time is that of the environment's last use


class Environments:
    """The environments in the folder `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def path(self, lock: str) -> Path:
        """Return where the environment for the lock with this digest is, for this installation of Loggos."""
        return self._root / f"{lock[:LOCK_CHARS]}-{hashlib.sha256(os.fsencode(sys.prefix)).hexdigest()[:8]}"

    def ensure(self, lock: str, build: Callable[[Path], None], name: str = "") -> None:
        """Call `build` with the environment's path, unless it is complete for this Python or another process completes it.

        `name` is what the task's agent calls the environment. An agent of another release may differ from `path` in that.
        """
        path = self._root / name if name.startswith(f"{lock[:LOCK_CHARS]}-") else self.path(lock)
        mark = path / _COMPLETE
        abi = f"{sysconfig.get_config_var('SOABI')} {sysconfig.get_platform()}"
        self._root.mkdir(parents=True, exist_ok=True)
        with _exclusively(path, fcntl.LOCK_EX):
            if mark.exists() and mark.read_text() in (abi, ""):  # the marks of 0.7.0 are empty
                _follow_interpreter(path)
                mark.touch()
                return
            # The packages of another minor version stay, because running tasks may still import them.
            outdated = [path / "bin", _packages(path)] if mark.exists() else [path]
            mark.unlink(missing_ok=True)
            _remove(outdated)
            try:
                build(path)
                mark.with_suffix(".next").write_text(abi)
                _sync_tree(path)
            except BaseException:
                _remove(outdated)
                raise
            mark.with_suffix(".next").rename(mark)

    def evict(self, needed: Collection[str]) -> None:
        """Remove the environments of all locks but the `needed` ones, except those that were used last or are being built."""
        prefixes = {lock[:LOCK_CHARS] for lock in needed}
        paths = [guard.with_suffix("") for guard in self._root.glob("*.lock") if guard.name[:LOCK_CHARS] not in prefixes]
        for path in sorted(paths, key=_last_use_s, reverse=True)[SPARE_ENVIRONMENTS:]:
            with suppress(BlockingIOError), _exclusively(path, fcntl.LOCK_EX | fcntl.LOCK_NB):
                if time.time() - _last_use_s(path) > RECENT_S:
                    (path / _COMPLETE).unlink(missing_ok=True)
                    shutil.rmtree(path, ignore_errors=True)
                    path.with_suffix(".lock").unlink()


@contextmanager
def _exclusively(path: Path, operation: int) -> Iterator[None]:
    """Hold the file lock of an environment. Eviction removes the lock's file, so a waiter may have to open it again."""
    while True:
        with path.with_suffix(".lock").open("a") as guard:
            fcntl.flock(guard, operation)
            if os.fstat(guard.fileno()).st_nlink:
                yield
                return


def _remove(folders: Collection[Path]) -> None:
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)


def _packages(path: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(path)}))


def _follow_interpreter(path: Path) -> None:
    """Link an environment to the node's interpreter if that has moved. uv and pyenv give each patch release its own folder."""
    interpreter = os.path.realpath(getattr(sys, "_base_executable", sys.executable))
    if (path / "pyvenv.cfg").exists() and os.path.realpath(path / "bin" / "python") != interpreter:
        for link in filter(Path.is_symlink, list((path / "bin").iterdir())):
            link.unlink()
        venv.EnvBuilder(symlinks=True, upgrade=True).create(path)


def _last_use_s(path: Path) -> float:
    try:
        return (path / _COMPLETE).stat().st_mtime
    except FileNotFoundError:
        return 0.0


def _sync_tree(path: Path) -> None:
    """Make a folder durable, so that a power cut cannot leave the mark of completion beside empty files."""
    for _, _, names, folder in os.fwalk(path):
        for name in names:
            with suppress(OSError):  # a dangling link
                descriptor = os.open(name, os.O_RDONLY, dir_fd=folder)
                try:
                    os.fsync(descriptor)
                finally:
                    os.close(descriptor)
        os.fsync(folder)


def build_environment(path: Path, folder: Path, environment: Mapping[str, str], log: Callable[[str], None]) -> None:
    """Create an environment at `path` with the packages that the unpacked `folder` has locked. Raises InputError."""
    require_free_space(path.parent, 0)
    venv.create(path, symlinks=True)
    uv = find_uv(environment)
    python = str(path / "bin" / "python")
    if uv is not None:
        command = [uv, "pip", "install", "--python", python, "--no-cache"]
    else:
        command = [*pip_command(), "--python", python, "install", "--no-cache-dir", "--no-compile", "--no-warn-script-location"]
    is_vendored = (folder / WHEELS_NAME).is_dir()
    variables = {name: value for name, value in environment.items() if not (is_vendored and name.endswith("_FIND_LINKS"))}
    if not os.access(variables.get("UV_CONFIG_FILE", ""), os.R_OK):  # The runner's user may not be the node's.
        variables.pop("UV_CONFIG_FILE", None)
    log(f"Installing the requirements with {'uv' if uv else 'pip'}")
    done = subprocess.run(
        [*command, "--quiet", "--require-hashes", "--no-deps", "-r", LOCK_NAME],
        cwd=folder,
        env={**variables, "NO_COLOR": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
        errors="replace",
        check=False,
    )
    if done.returncode != 0:
        log(done.stdout.rstrip())
        cause = " ".join(line.strip() for line in done.stdout.strip().splitlines()[-ERROR_LINES_MAX:])
        hint = "" if is_vendored else " (if the nodes cannot reach the index, apply with --vendor)"
        raise InputError(f"the requirements cannot be installed{hint}: {cause}")
    _layer_over_node(path)


def _layer_over_node(path: Path) -> None:
    """Make the node's packages and their commands available in an environment, behind its own."""
    packages = _packages(path)
    folders = [folder for folder in (site.getusersitepackages(), *site.getsitepackages()) if folder in sys.path]
    # Python reads these files in the order of their names. `addsitedir` also finds packages that are installed as editable.
    (packages / "zz-loggos-node.pth").write_text("".join(f"import site; site.addsitedir({folder!a})\n" for folder in folders))
    scripts = Path(sysconfig.get_path("scripts"))
    for name in entry_points(group="console_scripts").names:
        wrapper = path / "bin" / name
        if (scripts / name).is_file() and not wrapper.exists():
            wrapper.write_text(f'#!/bin/sh\nexec {shlex.join([str(path / "bin" / "python"), str(scripts / name)])} "$@"\n')
            wrapper.chmod(0o755)
