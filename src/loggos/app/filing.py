"""Files as a data service: the cell's process sweeps up deleted trees; the data process stores blocks and speaks WebHDFS."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from loggos.app import ports
from loggos.app.services import DataService, DataSite
from loggos.base.ports import World
from loggos.base.users import own_user
from loggos.files.commands import Sweep
from loggos.files.limits import HANDLES_MAX, HTTP_CONNECTIONS_MAX
from loggos.files.machine import FILES, FilesMachine
from loggos.files.replay import ReplayBound
from loggos.files.site import BLOCKS, WEBHDFS, Section
from loggos.node.config import Ports
from loggos.node.controller import Controller
from loggos.node.members.machine import Address
from loggos.node.metrics import Figures
from loggos.node.replica import Replica

if TYPE_CHECKING:  # the cell's process does without them
    from loggos.files.service import FileService
    from loggos.files.upkeep.keeper import Keeper
    from loggos.files.webhdfs.door import Door


class Files(DataService):
    NAME = "files"
    SECTION = Section
    MACHINE = FilesMachine
    CONNECTIONS_MAX = HTTP_CONNECTIONS_MAX

    def attach(self, replica: Replica) -> None:
        machine = cast(FilesMachine, self.machine)
        replica.follow(FILES, ReplayBound(self.site.world.loop, machine, replica.keeper.maker.make))
        unreferred = machine.tree.unreferred
        sweep = lambda changed, cell_ms: ([Sweep()] if len(unreferred) else [], None)
        self._controller = Controller(self.site.world, replica, FILES, (unreferred,), sweep)

    async def stop(self) -> None:
        self._controller.stop()

    @classmethod
    def local(cls, first_port: int) -> Section:
        """The first node on standard ports takes Hadoop's own, if that is free."""
        is_first = first_port == Ports().zookeeper - ports.ZOOKEEPER and ports.is_free("127.0.0.1", Section().port)
        return Section(Section().port if is_first else first_port + ports.WEBHDFS, gone_after_s=10)

    @classmethod
    def files_max(cls, world: World) -> int:
        return HANDLES_MAX

    @classmethod
    def doors(cls, section: Section) -> dict[str, int]:
        return {WEBHDFS: section.port}

    @classmethod
    def load(cls) -> None:
        import loggos.files.upkeep.keeper
        import loggos.files.upkeep.scrubber
        import loggos.files.webhdfs.door  # noqa: F401

    @classmethod
    def parts(cls, site: DataSite) -> tuple[FileService, Keeper]:
        from loggos.files.service import FileService
        from loggos.files.upkeep.keeper import Keeper

        files = FileService(site, site.section.superuser or own_user())
        return files, Keeper(files)

    @classmethod
    async def serve(cls, site: DataSite) -> tuple[Address, ...]:
        from loggos.files.upkeep import repacking, scrubber, trash
        from loggos.files.webhdfs.door import Door

        files, keeper = cls.parts(site)
        await files.shelf.open()
        door = Door(files, site.room)
        _measure(site.figures, files, keeper, door)
        host, network = site.config.host, site.world.network
        web = await network.listen(host, site.section.port, door.connection)
        blocks = await network.listen(host, site.section.block_port, files.nodes.connection)
        upkeep = keeper.join(), keeper.run(), scrubber.scrub(files), repacking.repack(files), trash.empty(files)
        for work in (*upkeep, door.close_silent()):
            site.world.spawner.spawn(work, "files")
        return site.address(WEBHDFS, web.port), site.address(BLOCKS, blocks.port)


def _measure(figures: Figures, files: FileService, keeper: Keeper, door: Door) -> None:
    status = files.nodes.status
    figures.gauge("connections", "WebHDFS clients' connections to this node", lambda: len(door.connections))
    figures.counters_by("op", "calls", "Requests by operation", lambda: door.calls)
    figures.counters_by("exception", "refusals", "Requests that were refused", lambda: door.refusals)
    figures.gauge("replicas", "Replicas on this node's disk", lambda: len(files.shelf.held))
    figures.gauge("free_bytes", "Room for further replicas on this node", lambda: files.shelf.free)
    figures.gauge("blocks_lacking", "The cluster's blocks with fewer live replicas than asked for", lambda: len(keeper.lacking))
    figures.gauge("blocks_missing", "The cluster's blocks without a live replica", lambda: [*keeper.lacking.values()].count(0))
    figures.counter("scrubbed_bytes", "Read and verified by the scrubber", lambda: status.scrubbed_bytes)
    figures.counter("scrub_passes", "Passes over all replicas of this node", lambda: status.scrub_passes)
    figures.counter("damage_found", "Damaged or lost replicas that this node reported", lambda: status.damage_found)
    figures.counter("repaired", "Replicas that this node fetched for blocks that lacked one", lambda: status.repaired)
