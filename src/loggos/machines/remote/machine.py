"""Runs commands as root on another machine, for `loggos setup` and `loggos upgrade`.

It uses the user's own `ssh`, with its configuration and host keys. The commands are in the script steps.sh beside this module.

A *step* is a shell function of that script. The whole script is sent as the input of `sh`, followed by a call of one step. In the
output, a *note* is a line of progress for the user. Marked lines enclose the step's output, which sets it apart from what
the user's login shell prints. The closing one carries the step's exit code, and if it is missing, the step did not finish.
"""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from importlib.resources import files
from pathlib import Path
from typing import Any, Final

from loggos.base.errors import ConfigError, OperationError
from loggos.base.ssh.options import check_destination, common_options, if_supported

Notify = Callable[[str], None]

_STEPS: Final = files(__package__).joinpath("steps.sh").read_text("utf-8")
_SSH_FAILED: Final = 255  # The exit code of `ssh` for its own errors.
_NOTE: Final = "loggos: "  # begins a note
_BEGIN: Final = "loggos-step-begins"  # the line before a step's output
_EXIT_CODE: Final = "loggos-exit-code "  # begins the line with a step's exit code
_LINES_SHOWN: Final = 15  # The user sees this many last lines of a failed step, since apt and pip print the cause near the end.
# An idle SSH connection stays open this long. It must outlast the steps on other machines, so that the user signs in only once.
_PERSIST_S: Final = 600
_CLOSE_S: Final = 5.0
_ALIVE_S: Final = 30  # The SSH keepalive interval is long, because a small machine responds slowly while it installs packages.
_NO_SUDO: Final = 77  # the exit code of _AS_ROOT for a user who cannot become root
# This shell code runs its arguments as root: directly if the user is root, and otherwise through sudo without a password.
_AS_ROOT: Final = f'test "$(id -u)" = 0 && exec "$@"; sudo -n true || exit {_NO_SUDO}; exec sudo -n "$@"'
# Output lines that begin like this are never shown: a JSON result may hold a join token, and a client profile holds a secret.
_SECRET_LINES: Final = ("{", "profile")


class RemoteError(OperationError):
    """A machine cannot be reached, or a step has failed on it."""


class RemoteMachine:
    """The machine that `ssh` reaches as `destination`. `control` is the path of the socket of its shared connection."""

    def __init__(self, destination: str, control: Path, report: Notify, program: str = "ssh") -> None:
        self.destination = destination
        self._report = report
        self._last_note = ""
        options = ["ControlMaster=auto", f"ControlPath={control}", f"ControlPersist={_PERSIST_S}", "ClearAllForwardings=yes"]
        self._ssh = [program, *common_options(alive_interval_s=_ALIVE_S), *(f"-o{option}" for option in options)]
        self._ssh += if_supported(program, "-oForkAfterAuthentication=no", "-oSessionType=default", "-oStdinNull=no")

    def note(self, text: str) -> None:
        """Show a line about this machine, unless it repeats the last one."""
        if text != self._last_note:
            self._report(f"{self.destination}: {text}")
        self._last_note = text

    def run(self, what: str, step: str, *arguments: str, secrets: Mapping[str, str] | None = None) -> list[str]:
        """Run a step, and return the lines of its output. Raises RemoteError, which says that the machine cannot do `what`.

        `secrets` become environment variables. A step that has begun runs to its end, even if this process does not.
        """
        script = _STEPS
        script += "".join(f"export {name}={shlex.quote(value)}\n" for name, value in (secrets or {}).items())
        # If the connection breaks within this line, the unclosed brace keeps the shell from running a truncated call.
        script += f"{{ run_step {shlex.join([step, *arguments])}; }}\n"
        ssh_code, lines, errors = self._exchange(["sh", "-s"], script.encode())
        if _BEGIN in lines:
            lines = lines[lines.index(_BEGIN) + 1 :]
        end = next((position for position, line in enumerate(lines) if line.startswith(_EXIT_CODE)), None)
        if end is None:
            raise self._not_run(what, ssh_code, [*lines, *errors])
        if lines[end] != f"{_EXIT_CODE}0":
            raise self._failed(what, lines[:end])
        return lines[:end]

    def result(self, what: str, step: str, *arguments: str, secrets: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Like `run`, but return the JSON object that the step prints."""
        lines = self.run(what, step, *arguments, secrets=secrets)
        for line in reversed(lines):
            with suppress(ValueError):
                value = json.loads(line)
                if isinstance(value, dict):
                    return value
        raise self._failed(what, lines)

    def upload(self, path: Path, content: bytes) -> None:
        """Write a file that all users may read. Raises RemoteError."""
        script = 'umask 022 && mkdir -p "$1" && cat > "$2"'
        code, lines, errors = self._exchange(["sh", "-c", script, "upload", str(path.parent), str(path)], content)
        if code:
            raise self._not_run(f"write {path}", code, [*lines, *errors])

    def close(self) -> None:
        """End the shared connection."""
        with suppress(subprocess.TimeoutExpired):
            command = [*self._ssh, "-O", "exit", "--", self.destination]
            subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_CLOSE_S, check=False)

    def _exchange(self, words: Sequence[str], content: bytes) -> tuple[int, list[str], list[str]]:
        """Run a program as root with this input, and return the exit code, the output and the errors of `ssh`.

        Notes are shown at once. The errors include the server's banner, and could arrive within a line of the output.
        """
        command = [*self._ssh, "--", self.destination, shlex.join(["sh", "-c", _AS_ROOT, "as-root", *words])]
        lines = []
        with (
            tempfile.TemporaryFile("a+", errors="replace") as log,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log) as ssh,
        ):
            assert ssh.stdin is not None and ssh.stdout is not None
            try:
                with suppress(BrokenPipeError), ssh.stdin:  # the output says why `ssh` has ended
                    ssh.stdin.write(content)
                for data in ssh.stdout:
                    line = data.decode(errors="replace").rstrip()
                    lines.append(line)
                    if line.startswith(_NOTE):
                        self.note(line.removeprefix(_NOTE))
                ssh.wait()
            except BaseException:
                ssh.terminate()
                raise
            log.seek(0)
            errors = [line.rstrip() for line in log if line.strip()]
        return ssh.returncode, [line for line in lines if line], errors

    def _show_end(self, lines: Sequence[str]) -> None:
        """Show the last lines of a failed step's output, except for secrets and for the notes, which were shown already."""
        for line in lines[-_LINES_SHOWN:]:
            if not line.startswith((_NOTE, *_SECRET_LINES)):  # a note has been shown
                self.note(f"| {line}")

    def _failed(self, what: str, lines: Sequence[str]) -> RemoteError:
        """Show the end of the output, and return the error for a step that ran and failed."""
        self._show_end(lines)
        return RemoteError(f"cannot {what} on {self.destination}: correct the cause above, and run this command again")

    def _not_run(self, what: str, code: int, lines: Sequence[str]) -> RemoteError:
        """Show the end of the output, and return the error for a command that `ssh` ended with the exit code `code`."""
        self._show_end(lines)
        if code == _SSH_FAILED:
            advice = f"check that `ssh {self.destination}` works, and run this command again"
            return RemoteError(f"cannot {what} on {self.destination}, because `ssh` has failed: {advice}")
        if code == _NO_SUDO:
            advice = "sign in as root, or as a user who may run sudo without a password and without a terminal"
            return RemoteError(f"cannot become root on {self.destination}: {advice}")
        return RemoteError(f"cannot {what} on {self.destination}: correct the cause above, and run this command again")


@contextmanager
def connected(destinations: Sequence[str], report: Notify) -> Iterator[list[RemoteMachine]]:
    """Yield a machine for each destination, and end their connections afterwards. Raises ConfigError."""
    for destination in destinations:
        check_destination(destination)
    if shutil.which("ssh") is None:
        raise ConfigError("this command needs the program `ssh`: install OpenSSH's client")
    # The temporary directory of macOS is too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="loggos-ssh-", dir="/tmp") as folder:
        machines = [RemoteMachine(each, Path(folder, str(number)), report) for number, each in enumerate(destinations)]
        try:
            yield machines
        finally:
            for machine in machines:
                machine.close()


def on_all[Result](machines: Sequence[RemoteMachine], action: Callable[[RemoteMachine], Result]) -> list[Result]:
    """Run an action on all machines at once. Once all have ended, return their results or raise the first one's error."""
    pool = ThreadPoolExecutor(max(len(machines), 1))
    try:
        futures = [pool.submit(action, machine) for machine in machines]
        for future in futures:
            future.exception()  # waits without raising
        return [future.result() for future in futures]
    finally:
        pool.shutdown(wait=False)  # after Ctrl-C, the threads end with their connections
