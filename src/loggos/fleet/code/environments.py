"""A node's cache of virtual environments: one for each lock and application, whatever the workload is called (ray#41827).

A virtual environment cannot be moved. So it is built in place under a file lock, and marked as complete last. Unless isolated,
it is layered over the node's environment: its own packages come first, and `import loggos` finds the node's.

Python may be updated while the agent runs, so an environment's name says nothing about its version. The mark records the ABI for
which the packages were installed, and each task's `prepare`, which is a fresh process, compares that with its own.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import sys
import sysconfig
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from loggos.fleet.code.cache import COMPLETE, exclusively, last_use_s, mark_complete

LOCK_CHARS: Final = 24  # of a lock's digest in the name of its environment, whose path must fit into a script's first line
SPARE_ENVIRONMENTS: Final = 2  # are kept although no revision needs them, for a `loggos run` that is repeated later
RECENT_S: Final = 3_600  # an environment that was used this recently may belong to a revision that the caller has not seen
OTHER_PYTHON: Final = "loggos-other-python"  # marks an environment that does not follow the node's interpreter
WRAPPER: Final = "#!/bin/sh\nexec "  # begins each command that Loggos adds to an environment


class Environments:
    """The environments in the folder `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def path(self, lock: str, application: str = "", pinned: str = "") -> Path:
        """Return where the environment for the lock with this digest is, for this installation of Loggos.

        Without an `application`, workloads share it. `pinned` names the stored files of which it must consist.
        """
        return self._root / f"{lock[:LOCK_CHARS]}-{_suffix(application)}{pinned and _suffix(pinned)}"

    def paths_of(self, application: str) -> list[Path]:
        """Return an application's own environments, and their locks."""
        return list(self._root.glob(f"*-{_suffix(application)}*"))

    def ensure(self, lock: str, build: Callable[[Path], None], name: str = "") -> Path:
        """Return an environment's path. `build` gets it first, unless it is complete for this Python or another completes it.

        `name` is what the task's agent calls the environment. An agent of another release may differ from `path` in that.
        """
        path = self._root / name if name.startswith(f"{lock[:LOCK_CHARS]}-") else self.path(lock)
        mark = path / COMPLETE
        abi = f"{sysconfig.get_config_var('SOABI')} {sysconfig.get_platform()}"
        self._root.mkdir(parents=True, exist_ok=True)
        with exclusively(path):
            is_other = (path / OTHER_PYTHON).exists()
            # The marks of 0.7.0 are empty.
            if mark.exists() and ((path / "bin/python").exists() if is_other else mark.read_text() in (abi, "")):
                if not is_other:
                    _follow_interpreter(path)
                mark.touch()
                return path
            # The packages of another minor version stay, because running tasks may still import them.
            outdated = [path / "bin", packages_of(path)] if mark.exists() and not is_other else [path]
            mark.unlink(missing_ok=True)
            _remove(outdated)
            try:
                build(path)
                mark_complete(path, abi)
            except BaseException:
                _remove(outdated)
                raise
        return path

    def evict(self, needed: Collection[str]) -> None:
        """Remove the environments of all locks but the `needed` ones, except those that were used last or are being built."""
        prefixes = {lock[:LOCK_CHARS] for lock in needed}
        paths = [guard.with_suffix("") for guard in self._root.glob("*.lock") if guard.name[:LOCK_CHARS] not in prefixes]
        for path in sorted(paths, key=last_use_s, reverse=True)[SPARE_ENVIRONMENTS:]:
            with suppress(BlockingIOError), exclusively(path, waits=False):
                if time.time() - last_use_s(path) > RECENT_S:
                    (path / COMPLETE).unlink(missing_ok=True)
                    shutil.rmtree(path, ignore_errors=True)
                    path.with_suffix(".lock").unlink()


def _suffix(text: str) -> str:
    return hashlib.sha256(os.fsencode(sys.prefix + text)).hexdigest()[: 12 if text else 8]


def _remove(folders: Collection[Path]) -> None:
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)


def packages_of(path: Path) -> Path:
    """Return the folder of an environment's packages for the node's Python."""
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(path)}))


def _follow_interpreter(path: Path) -> None:
    """Link an environment to the node's interpreter if that has moved. uv and pyenv give each patch release its own folder."""
    interpreter = os.path.realpath(getattr(sys, "_base_executable", sys.executable))
    if (path / "pyvenv.cfg").exists() and os.path.realpath(path / "bin" / "python") != interpreter:
        import venv

        for link in filter(Path.is_symlink, list((path / "bin").iterdir())):
            link.unlink()
        venv.EnvBuilder(symlinks=True, upgrade=True).create(path)
