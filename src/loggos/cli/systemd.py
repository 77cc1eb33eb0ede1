"""Writes and enables the systemd unit that runs a node, for `--install`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from loggos.base.errors import ConfigError
from loggos.cli.node_files import NodeFiles

UNIT: Final = "loggos.service"
SYSTEM_UNITS: Final = Path("/etc/systemd/system")
_TARGET: Final = "multi-user.target"
_SYSTEMCTL_TIMEOUT_S: Final = 120  # above systemd's 90 s for stopping a unit
_TEMPLATE: Final = """\
# Written by `loggos init` or `loggos join`. Put your own settings into `systemctl edit loggos`.
[Unit]
Description=Loggos node
After=network-online.target
Wants=network-online.target
RequiresMountsFor={data}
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


def unit_text(files: NodeFiles, user: int, python: str = sys.executable) -> str:
    """Return the unit that runs the node with this Python interpreter, as the user with this id."""
    return _TEMPLATE.format(
        python=_quoted(python),
        config=_quoted(str(files.config).replace("$", "$$")),
        data=_quoted(str(files.data)),
        optional_data=_quoted(f"-{files.data}"),
        directory=_quoted(str(files.directory)),
        user=user,
        target=_TARGET,
    )


def _quoted(word: str) -> str:
    if not word.isprintable() or "\\" in word or '"' in word:
        raise ConfigError(f"a systemd unit cannot name the path {word!r}: use one without quotes and backslashes")
    return '"' + word.replace("%", "%%") + '"'


def check_installable(files: NodeFiles, units: Path | None) -> None:
    """Raise ConfigError if `install` would fail, or would replace the unit of another node. Changes nothing."""
    if units is None and not (shutil.which("systemctl") and os.path.isdir("/run/systemd/system")):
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


def install(files: NodeFiles, units: Path | None) -> str:
    """Write the unit and enable it, and return a line for the operator. Raises ConfigError.

    Without `units`, the unit goes into this machine's systemd, which starts or restarts the node. With it, the unit is only
    written to that directory and enabled there, as for the image of another machine.
    """
    path = (units or SYSTEM_UNITS) / UNIT
    link = path.parent / f"{_TARGET}.wants" / UNIT  # what `systemctl enable` creates
    try:
        link.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(unit_text(files, os.geteuid()), "utf-8")
        link.unlink(missing_ok=True)
        link.symlink_to(Path("..") / UNIT)
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}: check the directory's permissions") from None
    if units is not None:
        return f"Wrote and enabled {path}. The node runs once systemd starts that unit."
    start_unit()
    return f"The node runs as {UNIT}, and starts at boot. Its log: journalctl -u loggos"


def start_unit(systemctl: str = "systemctl") -> None:
    """Make systemd read the unit and run it. Raises ConfigError with systemd's reason."""
    for words in (("daemon-reload",), ("restart", UNIT)):
        what = f"`systemctl {' '.join(words)}` failed"
        try:
            done = subprocess.run([systemctl, *words], capture_output=True, text=True, timeout=_SYSTEMCTL_TIMEOUT_S, check=False)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise ConfigError(f"{what}: {error}") from None
        if done.returncode:
            raise ConfigError(f"{what}: {' '.join(done.stderr.split())}: see `journalctl -u loggos`")
