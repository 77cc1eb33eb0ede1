"""Makes a user's folder the copy of a volume, from which `volume.restore` then fills it. It is uploaded as code is."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from loggos.base.errors import LoggosError
from loggos.fleet.agent.calls import Routes, require
from loggos.fleet.machine.volume_copies import copy_path, declaration_of
from loggos.fleet.managed.registry import is_database
from loggos.fleet.volumes.endpoints import VOLUME_IMPORT, ImportVolume
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.operations.code_store import CodeStore, StoredArchives, archive_path
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.deployment.artifacts.archive_rights import ArchiveRights
    from loggos.fleet.agent.agent import Agent


class VolumeImport:
    """Serves `volume.import`. The archive passes through `directory`."""

    def __init__(self, agent: Agent, store: CodeStore, rights: ArchiveRights, directory: Path) -> None:
        self._agent = agent
        self._store = store
        self._rights = rights
        self._directory = directory
        self.routes: Routes = route_table(serve(VOLUME_IMPORT, self._import))

    async def _import(self, call: Call, arguments: ImportVolume) -> None:
        machine = self._agent.machine
        volume = machine.volumes.get(arguments.id)
        if volume is None:
            raise ApiError("the volume was deleted meanwhile: see `loggos volume ls`", 404)
        require(self._agent.access, call, FleetRight.SUBMIT, volume.workload)
        declaration = declaration_of(machine, volume)
        if declaration is None or is_database(declaration[0]):
            raise ApiError(f"{volume.label} belongs to a database or a removed service: name the volume of a service", 409)
        now_ms = self._agent.env.clock.wall_ms()

        def copy(archives: StoredArchives) -> None:
            with tempfile.NamedTemporaryFile(dir=self._directory) as file:
                archives.get_file(archive_path(arguments.sha256), Path(file.name))
                archives.put_copy(copy_path(volume), Path(file.name), now_ms)

        try:
            is_allowed = await self._rights.may_run(call.principal, arguments.sha256)
            if is_allowed:
                await self._store.in_thread(copy)
        except (LoggosError, OSError) as error:
            raise ApiError(f"the folder cannot be stored in Loggos files, so nothing was restored: {error}", 502) from None
        if not is_allowed:
            raise ApiError(f"user {call.principal.name} has not uploaded this folder: run the command again", 403)
        self._agent.access.record_administration(call.principal, "volume import", call.client, volume=volume.label)
