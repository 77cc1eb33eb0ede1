"""The routes that list and delete volumes. A grant on a service's name covers its volumes, also after it was removed."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from loggos.fleet.agent.calls import Routes, allows, commit, require
from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.rules.volumes import is_wanted
from loggos.fleet.runner.interface import VolumeUsage
from loggos.fleet.runner.volumes import PARTIAL
from loggos.fleet.state.commands import DeleteVolumes
from loggos.fleet.state.table_rows import Volume, VolumeState
from loggos.fleet.volumes.endpoints import VOLUME_LIST, VOLUME_REMOVE, ListVolumes, RemoveVolumes
from loggos.fleet.volumes.views import VolumeListing, VolumeView
from loggos.node.api import Call, route_table, serve
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

_USAGE: Final = "volume-usage"
_STATES: Final = {VolumeState.NEW: "creating", VolumeState.LOST: "lost", VolumeState.DELETING: "deleting"}


async def _usage_on(agent: Agent, node: int) -> dict[str, VolumeUsage] | None:
    """Return the directories that a node has, or None if it does not respond."""
    row = agent.machine.nodes.get(node)
    if row is not None and row.sees_tasks:
        with suppress(AgentUnreachableError):
            return {each.key: each for each in await agent.ask(node, _USAGE, 0, list[VolumeUsage])}
    return None


async def free_bytes_by_node(agent: Agent, workload: str) -> dict[int, int]:
    """Return the free space on the disks that have a workload's attached volumes, for the nodes that respond."""
    found = {}
    for volume in list(filter(agent.machine.holder_of, agent.machine.volumes_of(workload))):
        usage = await _usage_on(agent, volume.node) or {}
        if volume.directory in usage:
            found[volume.node] = usage[volume.directory].free_bytes
    return found


class VolumeApi:
    """Serves `volume.list` and `volume.remove`. Every deletion is written to the audit log."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self.routes: Routes = route_table(
            serve(VOLUME_LIST, self.list_volumes),
            serve(VOLUME_REMOVE, self._remove),
        )
        agent.answer(_USAGE, int, self._own_usage)

    async def list_volumes(self, call: Call, arguments: ListVolumes) -> VolumeListing:
        """Return those of the selected volumes that the caller may view."""
        machine, target = self._agent.machine, arguments.target
        is_service = "/" in target or target in machine.workloads or machine.volumes_by_workload.count(target)
        prefix = target and (f"{target.removesuffix('/')}/" if is_service else f"{target.removesuffix('.')}.")
        named = (each for each in machine.volumes if f"{each.label}/".startswith(prefix) and arguments.node in (0, each.node))
        volumes = [each for each in named if allows(call.principal, FleetRight.VIEW, each.workload)]
        volumes.sort(key=lambda each: (each.workload, each.replica, each.name, each.id))
        is_survey = not target and call.principal.is_unrestricted
        surveyed = [each.node for each in machine.nodes if is_survey and arguments.node in (0, each.node)]
        nodes = sorted({each.node for each in volumes if each.state is VolumeState.CREATED}.union(surveyed))
        usage = dict(zip(nodes, await asyncio.gather(*(_usage_on(self._agent, node) for node in nodes)), strict=True))
        known = {each.directory for each in (*volumes, *machine.volumes)}  # the rows may have changed meanwhile
        unknown = tuple((node, key) for node in surveyed for key in usage[node] or () if key.removesuffix(PARTIAL) not in known)
        return VolumeListing(tuple(self._view(each, usage.get(each.node)) for each in volumes), call.is_current, unknown)

    async def _own_usage(self, _: int) -> list[VolumeUsage]:
        return list(await self._agent.runner.volumes())

    def _view(self, volume: Volume, on_node: dict[str, VolumeUsage] | None) -> VolumeView:
        machine = self._agent.machine
        holder = machine.holder_of(volume) or next(iter(machine.guests_of(volume)), None)
        usage = (on_node or {}).get(volume.directory)
        state = "attached" if holder else "detached"
        if usage is None:
            state = "unreachable" if on_node is None else "missing"
        workload = machine.workloads.get(volume.workload)
        declared = machine.spec_of(workload).volumes if workload else ()
        return VolumeView(
            id=volume.id,
            label=volume.label,
            workload=volume.workload,
            replica=volume.replica,
            name=volume.name,
            node=volume.node,
            state="restoring" if volume.state is VolumeState.NEW and volume.source else _STATES.get(volume.state, state),
            task=holder.id if holder else 0,
            size_bytes=volume.size_mib << 20,
            used_bytes=usage.used_bytes if usage else None,
            free_bytes=usage.free_bytes if usage else None,
            is_wanted=is_wanted(machine, volume),
            is_backed_up=any(each.name == volume.name and each.is_backed_up for each in declared),
            directory=volume.directory,
            created_wall_ms=volume.created_wall_ms,
        )

    async def _remove(self, call: Call, arguments: RemoveVolumes) -> None:
        agent = self._agent
        known = list(filter(None, map(agent.machine.volumes.get, arguments.ids)))
        for volume in known:
            require(agent.access, call, FleetRight.SUBMIT, volume.workload)
        command = DeleteVolumes(tuple(each.id for each in known), arguments.starts_empty, call.principal.name)
        labels = [each.label for each in agent.machine.checked_deletion(command)]
        if labels and not arguments.is_dry_run:
            await commit(agent, command)
            agent.access.record_administration(call.principal, "volume rm", call.client, volumes=labels)
