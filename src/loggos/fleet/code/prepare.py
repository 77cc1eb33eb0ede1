"""The program that a runner starts before a task's command, as the task's user and in its empty working directory.

    python -m loggos.fleet.code.prepare ARCHIVE SHA256 [ENVIRONMENTS LOCK [NEEDED_LOCK ...]]

It unpacks the archive there, so that no task can change the code of another, and makes sure that the lock's environment exists.
Its last line of output on failure is the cause that `loggos fleet why` shows.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Final

from loggos.base.errors import InputError
from loggos.fleet.code.archive import LOCK_NAME, WHEELS_NAME, digest_of, require_free_space, unpack
from loggos.fleet.runner.interface import ARCHIVE_DAMAGED

_DAMAGED: Final = "the node's copy of the code was changed after it was submitted, and has been removed"


def prepare(archive: str, sha256: str, *environment: str) -> None:
    """Unpack an archive into the working directory, and build its environment if it has one. Raises InputError or OSError."""
    with open(archive, "rb") as file:
        if digest_of(file) != sha256:  # F11
            try:
                Path(archive).unlink(missing_ok=True)
            except PermissionError:  # It belongs to the node's user, so the runner removes it.
                _log(_DAMAGED)
                sys.exit(ARCHIVE_DAMAGED)
            raise InputError(_DAMAGED)
        require_free_space(Path.cwd(), os.fstat(file.fileno()).st_size)
        unpack(file, Path.cwd(), lambda name: name.parts[:1] != (WHEELS_NAME,))
        if environment:
            _ensure_environment(file, Path(environment[0]), environment[1], environment[2:])


def _ensure_environment(archive: IO[bytes], root: Path, lock: str, needed: Sequence[str]) -> None:
    from loggos.fleet.code.environments import Environments, build_environment

    def build(path: Path) -> None:
        with tempfile.TemporaryDirectory() as scratch:
            archive.seek(0)
            unpack(archive, Path(scratch), lambda _: True)
            build_environment(path, Path(scratch), os.environ, _log)

    with open(LOCK_NAME, "rb") as file:
        if digest_of(file) != lock:  # Otherwise one workload could fill the environment of another's lock.
            raise InputError("the locked requirements are not those that were submitted: apply the folder again")
    environments = Environments(root)
    environments.evict([lock, *needed])
    environments.ensure(lock, build, Path(os.environ.get("VIRTUAL_ENV", "")).name)


def _log(line: str) -> None:
    sys.stderr.write(f"{line}\n")
    sys.stderr.flush()


if __name__ == "__main__":
    try:
        prepare(*sys.argv[1:])
    except (InputError, OSError) as failure:
        sys.exit(str(failure))
