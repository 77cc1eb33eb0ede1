"""Gives machines the further Debian packages of `loggos setup --package`, which the cluster *remembers* on its log.

- A package is remembered only once every named machine has it. So a name that apt rejects never hinders a later join.
- A fresh machine gets the remembered packages before its node starts, since the node can be given a replica at once.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from loggos.base.system_packages import is_package_name
from loggos.machines.remote.machine import RemoteError, RemoteMachine, on_all


def remembered(member: RemoteMachine) -> frozenset[str]:
    """Return the packages that the cluster of a machine's running node remembers. Raises RemoteError."""
    return _ask(member, "read the cluster's packages")


def remember(member: RemoteMachine, added: Collection[str], forgotten: Collection[str]) -> frozenset[str]:
    """Make the cluster of a machine's running node remember and forget packages, and return its list. Raises RemoteError."""
    flags = [*(f"--add={name}" for name in sorted(added)), *(f"--forget={name}" for name in sorted(forgotten))]
    return _ask(member, "record the cluster's packages", *flags)


def in_backup(machine: RemoteMachine, url: str, secrets: Mapping[str, str]) -> frozenset[str]:
    """Return the packages that the newest backup at `url` remembers. Raises RemoteError."""
    return _ask(machine, "read the backup", f"--backup={url}", secrets=secrets)


def _ask(machine: RemoteMachine, what: str, *flags: str, secrets: Mapping[str, str] | None = None) -> frozenset[str]:
    names = machine.result(what, "cluster_packages", *flags, secrets=secrets)["packages"]
    return frozenset(filter(is_package_name, names))  # They become arguments of apt, which runs as root.


def give(machines: Sequence[RemoteMachine], packages: frozenset[str], requested: frozenset[str] = frozenset()) -> None:
    """Install the packages that each machine lacks. Raises RemoteError.

    `requested` are those that the user has just named. The others are remembered ones.
    """
    earlier = sorted(packages - requested)
    try:
        _install(machines, earlier)
    except RemoteError as error:
        advice = "To do without one of them, add --forget-package NAME"
        raise RemoteError(f"{error}. The cluster remembers {', '.join(earlier)}. {advice}") from None
    _install(machines, sorted(requested))


def _install(machines: Sequence[RemoteMachine], names: Sequence[str]) -> None:
    """Install packages once apt has accepted them on all machines."""
    if names:
        on_all(machines, lambda machine: machine.run("find the packages", "check_further_packages", *names))
        on_all(machines, lambda machine: machine.run("install the packages", "install_further_packages", *names))
