"""Connects the file system to a node. The control process cleans up deleted trees; the data process stores blocks and serves
WebHDFS.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from loggos.app import ports
from loggos.app.services.base import DataService, DataServiceContext
from loggos.base.interfaces import Environment
from loggos.base.users import process_user
from loggos.files.commands import SweepDeleted
from loggos.files.context import BLOCKS, WEBHDFS, FilesConfig
from loggos.files.limits import HANDLES_MAX, HTTP_CONNECTIONS_MAX
from loggos.files.snapshot_trigger import SnapshotTrigger
from loggos.files.state_machine import FILES, FilesStateMachine
from loggos.node.config import Ports
from loggos.node.controller import Controller
from loggos.node.registrations.state_machine import Address
from loggos.node.replica import Replica

if TYPE_CHECKING:  # the control process does not need these modules
    from loggos.files.maintenance.reconciler import BlockReconciler
    from loggos.files.service import FileService


class FilesNodeService(DataService):
    """The file system as a data service."""

    NAME = "files"
    SECTION = FilesConfig
    MACHINE = FilesStateMachine
    CONNECTIONS_MAX = HTTP_CONNECTIONS_MAX

    def attach(self, replica: Replica) -> None:
        machine = cast(FilesStateMachine, self.machine)
        replica.subscribe(FILES, SnapshotTrigger(self.context.env.loop, machine, replica.snapshots.creator.request))
        deleted = machine.tree.deleted
        sweep = lambda changed, cluster_ms: ([SweepDeleted()] if len(deleted) else [], None)
        self._controller = Controller(self.context.env, replica, FILES, (deleted,), sweep)

    async def stop(self) -> None:
        self._controller.stop()

    @classmethod
    def local_section(cls, first_port: int) -> FilesConfig:
        """Return the section for a local cluster. The first node on the standard ports takes Hadoop's port if it is free."""
        is_first = first_port == Ports().zookeeper - ports.ZOOKEEPER and ports.is_free("127.0.0.1", FilesConfig().port)
        return FilesConfig(FilesConfig().port if is_first else first_port + ports.WEBHDFS, gone_after_s=10)

    @classmethod
    def files_max(cls, env: Environment) -> int:
        return HANDLES_MAX

    @classmethod
    def client_ports(cls, section: FilesConfig) -> dict[str, int]:
        return {WEBHDFS: section.port}

    @classmethod
    def import_modules(cls) -> None:
        import loggos.files.maintenance.reconciler
        import loggos.files.maintenance.scrubber
        import loggos.files.metrics
        import loggos.files.webhdfs.server  # noqa: F401

    @classmethod
    def create_service(cls, context: DataServiceContext) -> tuple[FileService, BlockReconciler]:
        """Create the file service and its block reconciler. Tests override this to plant bugs."""
        from loggos.files.maintenance.reconciler import BlockReconciler
        from loggos.files.service import FileService

        files = FileService(context, context.section.superuser or process_user())
        return files, BlockReconciler(files)

    @classmethod
    async def serve(cls, context: DataServiceContext) -> tuple[Address, ...]:
        from loggos.files.maintenance import compaction, scrubber, trash
        from loggos.files.metrics import METRICS, FilesMetrics
        from loggos.files.webhdfs.server import WebHdfsServer

        files, reconciler = cls.create_service(context)
        await files.block_store.open()
        listener = WebHdfsServer(files, context.connections_max)
        context.metrics.add(METRICS, lambda: FilesMetrics(files, reconciler, listener))
        host = context.config.host
        network = context.env.network
        web = await network.listen(host, context.section.port, listener.connection)
        blocks = await network.listen(host, context.section.block_port, files.peers.accept)
        maintenance = (
            reconciler.join(),
            reconciler.run(),
            scrubber.scrub(files),
            compaction.repack(files),
            trash.run_emptier(files),
        )
        for work in (*maintenance, listener.close_idle_connections()):
            context.env.spawner.spawn(work, "files")
        return context.address(WEBHDFS, web.port), context.address(BLOCKS, blocks.port)
