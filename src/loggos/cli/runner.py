"""`loggos runner`: runs the process that starts a node's tasks in the foreground, for a service manager."""

from __future__ import annotations

import os
import pwd
from pathlib import Path
from typing import Annotated, Final

from typer import BadParameter, Option

from loggos.fleet.runner.settings import BLOCK_IDS, IDS, PORTS, RunnerSettings
from loggos.host.descriptors import raise_descriptor_limit

_DEFAULT_PORTS: Final = f"{PORTS[0]}-{PORTS[1]}"
_DEFAULT_IDS: Final = f"{IDS[0]}-{IDS[1]}"
_IDS_END: Final = 1 << 31  # some programs and file systems treat ids as signed


def _port_range(text: str) -> tuple[int, int]:
    first, _, last = text.partition("-")
    if not (first.isdecimal() and last.isdecimal() and 0 < int(first) <= int(last) <= 65_535):
        raise BadParameter(f"write a first and a last port, such as {_DEFAULT_PORTS}", param_hint="--ports")
    return int(first), int(last)


def _id_range(text: str) -> tuple[int, int]:
    first, _, last = text.partition("-")
    is_range = first.isdecimal() and last.isdecimal() and 0 < int(first) < int(last) < _IDS_END
    if not is_range or int(first) % BLOCK_IDS or (int(last) + 1) % BLOCK_IDS:
        raise BadParameter(f"write whole blocks of {BLOCK_IDS:,} ids below 2^31, such as {_DEFAULT_IDS}", param_hint="--ids")
    return int(first), int(last)


def _uid(user: str) -> int:
    try:
        return int(user) if user.isdecimal() and int(user) < _IDS_END else pwd.getpwnam(user).pw_uid
    except KeyError:
        raise BadParameter(f"there is no user {user!r}: create it, or give its number", param_hint="--node-user") from None


def runner(
    directory: Annotated[Path, Option(metavar="DIR", help="The runner's directory, which is the node's fleet.directory")],
    ports: Annotated[str, Option(metavar="FIRST-LAST", help="Ports that tasks are given")] = _DEFAULT_PORTS,
    hide: Annotated[
        list[Path] | None, Option(metavar="DIR", readable=False, help="A directory that tasks must not read; repeatable")
    ] = None,
    node_user: Annotated[
        str | None, Option(metavar="USER", help="The node's user, by name or number. Tasks then run as other users; needs root")
    ] = None,
    ids: Annotated[str, Option(metavar="FIRST-LAST", help="User and group ids for tasks, with --node-user")] = _DEFAULT_IDS,
) -> None:
    """Run the process that starts a node's tasks, until SIGTERM stops it and them.

    A node starts its runner by itself, unless fleet.runner is "external". This command is for service managers such as systemd.

    Example: loggos runner --directory /var/lib/loggos-fleet
    """
    hidden = tuple(os.path.abspath(path) for path in hide or ())
    if node_user is None and ids != _DEFAULT_IDS:
        raise BadParameter("it has no effect without --node-user: add that", param_hint="--ids")
    node_uid = None if node_user is None else _uid(node_user)
    settings = RunnerSettings(os.path.abspath(directory), hidden, _port_range(ports), node_uid=node_uid, ids=_id_range(ids))
    command = settings.command()
    raise_descriptor_limit()  # each task takes two, and a service manager grants 1,024 by default
    os.execv(command[0], command)  # every task's shim is a fork of the runner, so the runner must be small
