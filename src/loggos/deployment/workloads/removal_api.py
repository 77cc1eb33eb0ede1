"""The routes that list what a removal would delete and leave, and that destroy an application."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.deployment.workloads.endpoints import APP_DESTROY, APP_INVENTORY, Destroy, Removal
from loggos.fleet.agent.calls import Routes, allows, commit, require, require_submit
from loggos.fleet.api.admission import require_bucket
from loggos.fleet.managed.names import SEED_PREFIX
from loggos.fleet.managed.postgres.names import archive_bucket
from loggos.fleet.managed.registry import is_database, managed_of
from loggos.fleet.removal.views import Inventory, Item
from loggos.fleet.specs.levels import RELEASES_LEVEL
from loggos.fleet.state.applications import prefix_of, scope_of
from loggos.fleet.state.removal_commands import DestroyApplication, hosts_of, seeded_databases
from loggos.fleet.volumes.api import ListVolumes
from loggos.node.api import Call, route_table, serve
from loggos.node.feature_levels import level_not_active_error
from loggos.protocols.api.rights import FleetRight
from loggos.security.grants import ResourceType
from loggos.security.log_topics import log_topic

if TYPE_CHECKING:
    from loggos.deployment.workloads.destruction import Destroyer
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.volumes.api import VolumeApi

_BACKUPS: Final = Item("backups", "", note="those that exist keep its data until they are deleted")
_CODE: Final = Item("uploaded code and builds", "", note="within 3 hours, the cluster deletes those that nothing else runs")


class RemovalApi:
    """Serves `app.inventory` and `app.destroy`. It lists only the names that the caller may view."""

    def __init__(self, agent: Agent, destroyer: Destroyer, volumes: VolumeApi) -> None:
        self._agent = agent
        self._destroyer = destroyer
        self._list_volumes = volumes.routes["volume.list"].handler
        self.routes: Routes = route_table(
            serve(APP_INVENTORY, self._inventory),
            serve(APP_DESTROY, self._destroy),
        )

    async def _destroy(self, call: Call, arguments: Destroy) -> None:
        agent, name = self._agent, arguments.application
        machine = agent.machine
        if agent.log.level < RELEASES_LEVEL:
            raise level_not_active_error("`loggos fleet destroy`", RELEASES_LEVEL, agent.log.level)
        if machine.is_being_destroyed(name):
            return
        require_submit(agent, call, prefix_of(name), f"destroy {name[:80]}")
        buckets = [each.name for each in (await self._destroyer.stored(name)) if each.kind == "bucket"]
        volumes = {each.workload for each in machine.volumes if scope_of(each.workload) == name}
        named = {*machine.workloads_by_scope.of(name), *machine.secrets_of(name), *seeded_databases(machine, name), *volumes}
        for each in sorted(named):  # A grant on the prefix does not override one that denies a name under it.
            require_submit(agent, call, each, f"destroy {each}")
        for path in buckets:
            require_bucket(agent.access, call, name, name, path.removeprefix("/"))
        command = DestroyApplication(name, call.principal.name)
        machine.check_destruction(command)
        if not arguments.is_dry_run:
            await commit(agent, command)
            agent.access.record_administration(call.principal, "fleet destroy", call.client, application=name, buckets=buckets)

    async def _inventory(self, call: Call, arguments: Removal) -> Inventory:
        machine, name = self._agent.machine, arguments.name
        require(self._agent.access, call, FleetRight.VIEW, name)
        if not name.endswith("."):
            return await self._of_workload(call, name)
        name = scope_of(name)
        row = machine.destructions.get(name)
        if row is not None and (machine.is_being_destroyed(name) or self._destroyer.live_nodes(row)):
            return Inventory(is_busy=True, failure=row.failure)
        removed = [*self._workloads(call, name), *self._rows(call, name), *await self._logs(name)]
        data = [*await self._volumes(call, prefix_of(name)), *await self._data(name)]
        others = [*await self._foreign_buckets(name, data), *self._neighbours(call, name), _CODE, _BACKUPS]
        goes, stays = ([*removed, *data], others) if arguments.is_destroyed else (removed, [*data, *others])
        silent = {each.node for each in machine.nodes if not each.is_live}
        down = {*(row.pending if row else ()), *(each.node for each in goes if each.node in silent)}
        return Inventory(tuple(goes), tuple(stays), down_nodes=tuple(sorted(down)))

    async def _of_workload(self, call: Call, name: str) -> Inventory:
        machine = self._agent.machine
        workload = machine.workloads.get(name)
        stays = await self._volumes(call, f"{name}/")
        if machine.secret_version(SEED_PREFIX + name):
            stays += await self._directory("archive", archive_bucket(name))
        if workload is None:
            return Inventory(stays=tuple(stays))
        spec = machine.spec_of(workload)
        stays += await self._directory("bucket", spec.bucket) if spec.bucket else []
        stays += [*(Item("secret", each.name) for each in spec.secrets), *self._users(call, {name})]
        return Inventory((replace(_workload_item(spec), note="with its revisions and history"),), tuple(stays))

    async def _directory(self, kind: str, bucket: str, note: str = "") -> list[Item]:
        size_bytes = await self._destroyer.size(bucket)
        return [] if size_bytes is None else [Item(kind, f"/{bucket}", size_bytes, note)]

    def _workloads(self, call: Call, name: str) -> list[Item]:
        machine = self._agent.machine
        visible = (each for each in machine.workloads_of(name) if allows(call.principal, FleetRight.VIEW, each.name))
        return [_workload_item(machine.spec_of(each)) for each in visible]

    def _rows(self, call: Call, name: str) -> Iterator[Item]:
        machine = self._agent.machine
        if releases := machine.releases_of(name):
            yield Item("release" + "s" * (len(releases) > 1), ", ".join(str(each.number) for each in releases))
        yield from (Item("secret", each) for each in machine.secrets_of(name) if allows(call.principal, FleetRight.VIEW, each))

    async def _logs(self, name: str) -> list[Item]:
        items = [Item("logs and caches", "")] if name in self._agent.machine.applications else []
        return items + ([Item("topic", log_topic(name))] if await self._destroyer.has_topic(name) else [])

    async def _volumes(self, call: Call, target: str) -> list[Item]:
        listing = await self._list_volumes(call, ListVolumes(target))
        notes = {"deleting": "being deleted", "unreachable": "its node does not respond", "lost": "lost"}
        return [Item("volume", each.label, each.used_bytes, notes.get(each.state, ""), each.node) for each in listing.volumes]

    async def _data(self, name: str) -> list[Item]:
        machine = self._agent.machine
        items = await self._destroyer.stored(name)
        items += [Item("passwords of", each) for each in seeded_databases(machine, name)]
        hosts = hosts_of(each.spec for each in machine.revisions if each.spec.application == name)
        return items + [Item("certificate", host) for host in await self._destroyer.certified(name, hosts)]

    async def _foreign_buckets(self, name: str, own: list[Item]) -> list[Item]:
        """Return the buckets that the application uses, and that are not its own."""
        specs = [each.spec for each in self._agent.machine.revisions if each.spec.bucket]
        items = []
        for bucket in sorted({spec.bucket for spec in specs if spec.application == name}):
            if all(each.name != f"/{bucket}" for each in own):
                is_shared = any(spec.bucket == bucket and spec.application != name for spec in specs)
                unproven = f"it may hold others' data; `loggos fs rm -r /{bucket}` deletes it"
                items += await self._directory("bucket", bucket, "another workload uses it" if is_shared else unproven)
        return items

    def _neighbours(self, call: Call, name: str) -> Iterator[Item]:
        machine = self._agent.machine
        bases = {each.name: each.environment.base if each.environment else each.name for each in machine.applications}
        for other in sorted(each for each, base in bases.items() if base == bases.get(name, name) and each != name):
            if allows(call.principal, FleetRight.VIEW, prefix_of(other)):
                yield Item("environment", other)
        yield from self._users(call, set(machine.workloads_by_scope.of(name)))
        grants = (each for each in self._agent.access.users.grants if each.resource is ResourceType.FLEET)
        if subjects := sorted({each.subject for each in grants if scope_of(each.name) == name}):
            whose = f"of {', '.join(subjects)}" if call.principal.is_unrestricted else "on it"
            yield Item("grants", whose, note="they apply to a later application of this name")

    def _users(self, call: Call, removed: set[str]) -> Iterator[Item]:
        machine = self._agent.machine
        for spec in (machine.spec_of(each) for each in machine.workloads if each.name not in removed):
            if used := sorted(removed.intersection(spec.uses)):
                user = spec.name if allows(call.principal, FleetRight.VIEW, spec.name) else "of another user"
                yield Item("workload", user, note=f"it uses {', '.join(used)}, and will lose that")


def _workload_item(spec: WorkloadSpec) -> Item:
    return Item(managed_of(spec).noun if is_database(spec) else spec.kind.name.lower(), spec.name)
