"""`loggos runner`: runs the process that starts a node's tasks in the foreground, for a service manager."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated, Final

from typer import BadParameter, Option

from loggos.fleet.runner.settings import PORTS, RunnerSettings
from loggos.host.descriptors import raise_descriptor_limit

_DEFAULT_PORTS: Final = f"{PORTS[0]}-{PORTS[1]}"


def _port_range(text: str) -> tuple[int, int]:
    first, _, last = text.partition("-")
    if not (first.isdecimal() and last.isdecimal() and 0 < int(first) <= int(last) <= 65_535):
        raise BadParameter(f"write a first and a last port, such as {_DEFAULT_PORTS}", param_hint="--ports")
    return int(first), int(last)


def runner(
    directory: Annotated[Path, Option(metavar="DIR", help="The runner's directory, which is the node's fleet.directory")],
    ports: Annotated[str, Option(metavar="FIRST-LAST", help="Ports that tasks are given")] = _DEFAULT_PORTS,
    hide: Annotated[
        list[Path] | None, Option(metavar="DIR", readable=False, help="A directory that tasks must not read; repeatable")
    ] = None,
) -> None:
    """Run the process that starts a node's tasks, until SIGTERM stops it and them.

    A node starts its runner by itself, unless fleet.runner is "external". This command is for service managers such as systemd.

    Example: loggos runner --directory /var/lib/loggos-fleet
    """
    hidden = tuple(os.path.abspath(path) for path in hide or ())
    command = RunnerSettings(os.path.abspath(directory), hidden, _port_range(ports)).command()
    raise_descriptor_limit()  # each task takes two, and a service manager grants 1,024 by default
    os.execv(command[0], command)  # every task's shim is a fork of the runner, so the runner must be small
