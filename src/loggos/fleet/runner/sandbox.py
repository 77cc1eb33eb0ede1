"""A task's surroundings: its directories, secrets and variables, and what its processes do between fork and exec."""

from __future__ import annotations

import os
import signal
import warnings  # noqa: F401 (os.execvpe imports it at its first call)
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NoReturn

from loggos.fleet.runner import landlock
from loggos.fleet.runner.arguments import expand
from loggos.fleet.runner.cgroups import Cgroup
from loggos.fleet.runner.containers import SYSTEM_PATH, Container
from loggos.fleet.runner.interface import Launch
from loggos.fleet.runner.kernel import DeadMansSwitch, fork_with_signals_blocked
from loggos.fleet.runner.layout import Layout, remove_tree
from loggos.fleet.runner.limits import yield_to_node

DETAIL_BYTES_MAX: Final = 400  # of the reason for a failed start, which is stored on the log
_SCRATCH: Final = ("secrets", "work", "tmp", "container")


def explain(error: OSError | ValueError) -> str:
    """Return an error as a phrase for `LastExit.detail`."""
    if not isinstance(error, OSError) or not error.strerror:
        return str(error)
    return f"{error.filename}: {error.strerror}" if error.filename else error.strerror


def remove_scratch(layout: Layout, task: int) -> None:
    """Remove a task's secrets, and the files that it has written in its own directories."""
    for name in _SCRATCH:
        remove_tree(layout.task(task) / name)


class Sandbox:
    """Starts the processes of one task. They write to the descriptors `outputs`, and cannot read the `hidden` paths."""

    def __init__(self, launch: Launch, port: int, layout: Layout, hidden: Sequence[Path], outputs: Sequence[int]) -> None:
        self._launch = launch
        self._layout = layout
        self._hidden = hidden
        self._outputs = outputs
        self._home = layout.task(launch.task)
        self._secrets = layout.secrets(launch.task)
        self._variables = {**launch.environment, "LOGGOS_SECRETS": str(self._secrets), **({"PORT": str(port)} if port else {})}
        self.container = Container(launch, self._home / "container", self._secrets) if launch.bundle else None

    def create(self) -> None:
        """Create the task's directories and secrets. Raises OSError or ValueError."""
        for path in (self._secrets, self._home / "work", self._home / "tmp"):
            path.mkdir(mode=0o700)
        for name, content in self._launch.files.items():
            if "/" in name:
                raise ValueError(f"{name!r} is not a file name")
            with open(os.open(self._secrets / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o400), "wb") as file:
                file.write(content)

    def spawn(self, is_preparing: bool, cgroup: Cgroup | None, switch: DeadMansSwitch, failures: int) -> int:
        """Fork `prepare` or the command in a session of its own, and return its pid.

        If the child cannot exec, it writes the reason to the descriptor `failures` and exits.
        """
        pid = fork_with_signals_blocked()
        if pid:
            return pid
        try:
            os.setsid()
            switch.arm()
            self._exec(is_preparing, cgroup)
        except (OSError, ValueError) as error:
            os.write(failures, explain(error).encode(errors="replace")[:DETAIL_BYTES_MAX])
        finally:
            os._exit(127)

    def _exec(self, is_preparing: bool, cgroup: Cgroup | None) -> NoReturn:
        signal.set_wakeup_fd(-1)
        for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        for standard, descriptor in enumerate((os.open(os.devnull, os.O_RDONLY), *self._outputs)):
            os.dup2(descriptor, standard)
        yield_to_node()
        if cgroup is not None:
            cgroup.enter()
        if self.container is not None and not is_preparing:
            self.container.run(self._variables)
        work = self._home / "work"
        os.chdir(work if is_preparing else self._launch.directory or work)
        landlock.hide(self._hidden, visible=[self._layout.root])
        command = self._launch.prepare if is_preparing else expand(self._launch.command, self._variables)
        if not command:
            raise ValueError("the command is empty")
        defaults = {"PATH": SYSTEM_PATH, "HOME": str(work), "TMPDIR": str(self._home / "tmp"), "LANG": "C.UTF-8"}
        extra = self._launch.prepare_environment if is_preparing else {}
        try:
            os.execvpe(command[0], list(command), {**defaults, **self._variables, **extra})
        except OSError as error:
            raise OSError(error.errno, f"cannot run {command[0]!r}: {error.strerror}") from None
