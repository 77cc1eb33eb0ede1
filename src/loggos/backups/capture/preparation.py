"""Brings what the fleet keeps in volumes into Loggos files, just before a backup begins.

A node asks the agents in its own name, so a backup needs no right on the fleet. A step that fails becomes a warning: the backup
then has that workload's earlier data, and everything else in full.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, NamedTuple, cast

from loggos.base.errors import LoggosError
from loggos.databases.api.endpoints import DB_FLUSH
from loggos.fleet.machine.volume_copies import COPY_S, backup_settings
from loggos.fleet.managed.archive_status import FLUSH_S
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.state.commands import FLEET
from loggos.fleet.volumes.endpoints import VOLUME_COPY

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient
    from loggos.fleet.state.tables import FleetTables
    from loggos.node.config import NodeConfig
    from loggos.node.state_machine_registry import StateMachineRegistry
    from loggos.protocols.api.endpoint import Request
    from loggos.protocols.api.rights import FleetRight


class Preparation(NamedTuple):
    """A call to the fleet's API for the workload `name`. `loss` is what its failure means."""

    request: Request[FleetRight, None]
    name: str
    timeout_s: float
    loss: str


def preparations(registry: StateMachineRegistry) -> list[Preparation]:
    """Return the steps that a backup of this state needs."""
    fleet = cast("FleetTables | None", registry.machines.get(FLEET))
    specs = [fleet.spec_of(row) for row in fleet.workloads if not row.is_removed] if fleet else []
    loss = "may lack the latest commits of database"
    copied = {volume.workload for volume in fleet.volumes if backup_settings(fleet, volume)} if fleet else set()
    copies = [Preparation(VOLUME_COPY(name), name, COPY_S + 30, f"has no complete copy of {name}") for name in sorted(copied)]
    flushed = [spec.name for spec in specs if managed_of(spec).is_flushed]
    return copies + [Preparation(DB_FLUSH(name), name, FLUSH_S, f"{loss} {name}") for name in flushed]


async def prepare(config: NodeConfig, registry: StateMachineRegistry) -> dict[str, str]:
    """Carry out all steps, and return a warning for each that failed, by the name of its workload."""
    steps = preparations(registry)
    warnings = await asyncio.gather(*(asyncio.to_thread(_call, config, step) for step in steps))
    return {step.name: warning for step, warning in zip(steps, warnings, strict=True) if warning}


def node_fleet_client(config: NodeConfig) -> FleetClient:
    """Return a client of the fleet's API that acts in this node's name."""
    from loggos.client.fleet.api import FleetClient
    from loggos.security.profile import node_profile
    from loggos.security.secrets_directory import SecretsDirectory

    address = config.seen_locally(config.client_address)
    secrets = config.security.secrets
    return FleetClient(address, node_profile(SecretsDirectory(secrets), [address], ()) if secrets else None)


def _call(config: NodeConfig, step: Preparation) -> str:
    try:
        with node_fleet_client(config) as fleet:
            fleet.send(step.request, timeout_s=step.timeout_s)
    except LoggosError as error:
        return f"the backup {step.loss}: {error}"
    return ""
