"""The steps that `loggos setup` and `loggos upgrade` share."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Sequence

from loggos.local.remote.facts import Facts, check_one_cluster, parse_facts
from loggos.local.remote.machine import RemoteMachine
from loggos.local.remote.wheel import Wheel
from loggos.local.versions import VERSIONS


def inspect(machines: Sequence[RemoteMachine]) -> list[Facts]:
    """Return the facts of the machines. They are asked in turn, because `ssh` may prompt the user. Changes nothing."""
    facts = [parse_facts(each.destination, each.run("read the installation", "inspect")) for each in machines]
    check_one_cluster(facts)
    return facts


def with_extras(requirement: str, extras: Collection[str]) -> str:
    """Return a requirement for pip that includes these extras."""
    return f"{requirement}[{','.join(sorted(extras))}]" if extras else requirement


def install_version(machine: RemoteMachine, wheel: Wheel, extras: Collection[str], additions: Collection[str]) -> None:
    """Install a wheel beside the machine's current version, with its dependencies from the machine's package index."""
    machine.note(f"installing Loggos {wheel.version}")
    path = VERSIONS / f"upload-{secrets.token_hex(4)}" / wheel.file_name
    machine.upload(path, wheel.content)
    requirements = [with_extras(str(path), extras), *sorted(additions)]
    machine.run("install Loggos", "install_version", wheel.build, str(path), wheel.sha256, *requirements)
