"""Writes, enables and starts the systemd unit that runs a node, for `--install`.

The fleet's runner has a unit of its own, so that restarting the node restarts no task. The node's unit pulls it in. It has half
of the node's CPU weight (F10), since neither niceness nor the runner's cgroups count between units, and may use ports 80 and 443.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from loggos.base.errors import ConfigError
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.node_files import NodeFiles
from loggos.fleet.config import FleetConfig

UNIT: Final = "loggos.service"
RUNNER_UNIT: Final = "loggos-runner.service"
STATE_DIRECTORIES: Final = Path("/var/lib")  # only here can systemd give a directory to a user that it creates
SYSTEM_UNITS: Final = Path("/etc/systemd/system")
_TARGET: Final = "multi-user.target"
_SYSTEMCTL_TIMEOUT_S: Final = 120  # above systemd's 90 s for stopping a unit
_START_TIMEOUT_S: Final = 120
_POLL_S: Final = 0.25  # well below RestartSec, so that an exit is noticed before the next start
_JOURNAL: Final = "journalctl -u loggos"
_TEMPLATE: Final = """\
# Written by `loggos init` or `loggos join`. Put your own settings into `systemctl edit loggos`.
[Unit]
Description=Loggos node
After=network-online.target{runner}
Wants=network-online.target{runner}
RequiresMountsFor={data} {directory}
StartLimitIntervalSec=0

[Service]
ExecStart={python} -P -m loggos node --config {config}
User={user}
Restart=always
RestartSec=2
KillMode=mixed
LimitNOFILE=65536
UMask=0077
NoNewPrivileges=yes
ProtectSystem=full
ProtectKernelModules=yes
ProtectKernelTunables=yes
ReadWritePaths={directory} {optional_data}

[Install]
WantedBy={target}
"""
_RUNNER_TEMPLATE: Final = """\
# Written by `loggos init` or `loggos join`. Stopping this unit kills the node's tasks: run `loggos members drain` first.
[Unit]
Description=Loggos runner, the parent of the node's tasks
RequiresMountsFor={directory}
StartLimitIntervalSec=0

[Service]
ExecStart={python} -P -m loggos runner --directory {arguments} --ports {ports}
{user}
Delegate=yes
CPUWeight=50
AmbientCapabilities=CAP_NET_BIND_SERVICE
OOMPolicy=continue
Restart=always
RestartSec=1
KillMode=mixed
LimitNOFILE=65536
TasksMax=infinity
NoNewPrivileges=yes
"""


def has_own_user(fleet: FleetConfig, user: int) -> bool:
    """Return whether the runner of a node that runs as `user` gets a user of its own. Only root could still reach that runner."""
    return user == 0 and Path(fleet.directory).parent == STATE_DIRECTORIES


def runner_unit_text(files: NodeFiles, fleet: FleetConfig, user: int, python: str = sys.executable) -> str:
    """Return the unit of the runner in `fleet.directory`, for a node that runs as the user with this id."""
    own_user = f"DynamicUser=yes\nUser=loggos-runner\nStateDirectory={_quoted(Path(fleet.directory).name)}"
    paths = dict.fromkeys([fleet.directory, str(files.data), str(files.directory), *fleet.hidden])
    return _RUNNER_TEMPLATE.format(
        python=_quoted(python),
        directory=_quoted(fleet.directory),
        arguments=" --hide ".join([_quoted(path.replace("$", "$$")) for path in paths]),
        ports="{}-{}".format(*fleet.task_ports),
        user=own_user if has_own_user(fleet, user) else f"User={user}",
    )


def unit_text(files: NodeFiles, user: int, python: str = sys.executable, *, has_runner: bool = False) -> str:
    """Return the unit that runs the node with this Python interpreter, as the user with this id."""
    return _TEMPLATE.format(
        python=_quoted(python),
        config=_quoted(str(files.config).replace("$", "$$")),
        data=_quoted(str(files.data)),
        optional_data=_quoted(f"-{files.data}"),
        directory=_quoted(str(files.directory)),
        user=user,
        runner=f" {RUNNER_UNIT}" if has_runner else "",
        target=_TARGET,
    )


def _quoted(word: str) -> str:
    if not word.isprintable() or "\\" in word or '"' in word:
        raise ConfigError(f"a systemd unit cannot name the path {word!r}: use one without quotes and backslashes")
    return '"' + word.replace("%", "%%") + '"'


def check_installable(files: NodeFiles, units: Path | None, *, starts: bool = False) -> None:
    """Raise ConfigError if the unit could not be written, or would replace that of another node. Changes nothing.

    With `starts`, it also checks that systemd runs on this machine.
    """
    if starts and not _is_systemd_running():
        raise ConfigError("--install needs systemd, which does not run here: omit it, or write the unit with --unit-dir DIR")
    if units is None and os.geteuid() != 0:
        raise ConfigError(f"--install writes to {SYSTEM_UNITS}: run the command as root, or name another with --unit-dir")
    command = next(line for line in unit_text(files, 0).splitlines() if line.startswith("ExecStart="))
    path = (units or SYSTEM_UNITS) / UNIT
    try:
        existing = path.read_text("utf-8", "replace")
    except FileNotFoundError:
        return
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}: check its permissions") from None
    if command.rpartition(" --config ")[2] not in existing:
        raise ConfigError(f"{path} runs another node: disable and delete it, or omit --install")


def _is_systemd_running() -> bool:
    """In a container `systemctl` fails, and in a chroot it succeeds without an answer."""
    return shutil.which("systemctl") is not None and "Version=" in _systemctl("show", "--property=Version").stdout


def install(files: NodeFiles, units: Path | None, fleet: FleetConfig | None = None) -> Path:
    """Write the unit to `units` or else to systemd's own directory, enable it there, and return its path. Raises ConfigError.

    With `fleet`, the runner's unit is written too.
    """
    path = (units or SYSTEM_UNITS) / UNIT
    link = path.parent / f"{_TARGET}.wants" / UNIT  # what `systemctl enable` creates
    try:
        link.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(unit_text(files, os.geteuid(), has_runner=fleet is not None), "utf-8")
        if fleet is not None:
            path.with_name(RUNNER_UNIT).write_text(runner_unit_text(files, fleet, os.geteuid()), "utf-8")
        link.unlink(missing_ok=True)
        link.symlink_to(Path("..") / UNIT)
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}: check the directory's permissions") from None
    return path


def start_unit(is_ready: Callable[[], bool]) -> None:
    """Make systemd read the unit and start or restart it, and wait until `is_ready()` reports that the node responds.

    Raises ConfigError with systemd's reason, or CommandError if the node exits or does not respond.
    """
    for words in (("daemon-reload",), ("restart", UNIT)):
        if (done := _systemctl(*words)).returncode:
            raise ConfigError(f"`systemctl {' '.join(words)}` failed: {' '.join(done.stderr.split())}: see `{_JOURNAL}`")
    # `systemctl restart` succeeds as soon as the process exists, even if that exits at once.
    deadline = time.monotonic() + _START_TIMEOUT_S
    while not is_ready():
        has_exited = _systemctl("is-active", UNIT).returncode != 0
        if has_exited or time.monotonic() > deadline:
            problem = "has exited, and systemd keeps restarting it" if has_exited else f"is silent after {_START_TIMEOUT_S} s"
            raise CommandError(Situation.UNHEALTHY, f"{UNIT} is installed, but the node {problem}: see `{_JOURNAL}`")
        time.sleep(_POLL_S)


def _systemctl(*words: str) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(["systemctl", *words], capture_output=True, text=True, timeout=_SYSTEMCTL_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ConfigError(f"`systemctl {' '.join(words)}` failed: {error}") from None
