"""The part of a backup that runs in a node's data process: it records where the partitions end, and serves batches and blocks.

It listens on a local socket only while a backup runs. The control process connects to it for each request of the client.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

import msgspec

from loggos.backups.capture.state_machine import BACKUPS, BackupsStateMachine
from loggos.backups.messages import (
    ADMIN,
    PIECE_BYTES,
    SOCKET,
    VERSION,
    AnyDataRequest,
    FrameType,
    ReadBatches,
    ReadBlock,
)
from loggos.base.errors import NotReadyError, PeerError, StorageError
from loggos.base.ids import Index
from loggos.base.interfaces import Buffer, Environment, Log, Server
from loggos.node.config import NodeConfig
from loggos.node.log_listeners import BaseLogListener
from loggos.node.registrations.state_machine import Address
from loggos.node.wire import FrameReader, frame

if TYPE_CHECKING:
    from loggos.files.store.block_store import BlockStore
    from loggos.streams.backup import LeaderCuts, PartitionSource

logger = logging.getLogger("loggos.app.backup.source")


class BackupSource(BaseLogListener):
    """Serves the partitions and blocks of one node to backup clients.

    The Kafka broker sets `partitions` when it starts, and the file service sets `blocks`.
    """

    def __init__(self, env: Environment, config: NodeConfig, log: Log, machine: BackupsStateMachine) -> None:
        self._env = env
        self._config = config
        self._machine = machine
        self.is_running = machine.is_running
        self.partitions: PartitionSource | None = None
        self.blocks: BlockStore | None = None
        self._cuts: dict[str, LeaderCuts | None] = {}  # by running backup; None if this process did not see it begin
        self._server: Server | None = None
        self._is_opening = False
        log.subscribe(BACKUPS, self)
        self.restored()

    def addresses(self) -> tuple[Address, ...]:
        """Return a tuple with this node's admin API address, from which backups are read, or () if that API is off."""
        config = self._config
        is_usable = config.ports.console and (config.security.is_enabled or config.security.anonymous_admin)
        return (Address(ADMIN, config.address_of(config.ports.console)),) if is_usable else ()

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        """If this command has begun a backup, record where the partitions end, before any later command can change them."""
        for name in self._machine.running():
            if name not in self._cuts and self.partitions is not None:
                self._cuts[name] = self.partitions.cut()
        self.restored()

    def restored(self) -> None:
        """Forget the backups that have ended, and listen for requests for backup data only while a backup is running.

        The log calls this after it has loaded a snapshot.
        """
        self._cuts = {name: self._cuts.get(name) for name in self._machine.running()}
        if self._cuts and self._server is None and not self._is_opening:
            self._is_opening = True
            self._env.spawner.spawn(self._listen(), "serve-backup")
        elif not self._cuts and self._server is not None:
            self._server.close()
            self._server = None

    async def _listen(self) -> None:
        path = os.path.join(self._config.data, SOCKET)
        try:
            self._server = await self._env.network.listen_local(path, lambda: _Connection(self._on_request))
        except OSError as error:
            logger.warning("cannot serve a backup at %s: %s", path, error)
            return
        finally:
            self._is_opening = False
        self.restored()

    def _on_request(self, request: AnyDataRequest, transport: asyncio.Transport) -> None:
        self._env.spawner.spawn(self._respond(request, transport), "serve-backup")

    async def _respond(self, request: AnyDataRequest, transport: asyncio.Transport) -> None:
        try:
            buffers = frame(FrameType.DONE, *await self._read(request))
        except (NotReadyError, StorageError) as error:
            buffers = frame(FrameType.FAILED, str(error).encode())
        except Exception as error:  # a task that raises would stop the process, and again when the client retries
            logger.exception("backup read failed", {"backup": request.backup})
            buffers = frame(FrameType.FAILED, f"internal error ({type(error).__name__}): see its data/process.log".encode())
        if not transport.is_closing():
            transport.writelines(buffers)

    async def _read(self, request: AnyDataRequest) -> list[Buffer]:
        if request.backup not in self._cuts:
            raise NotReadyError("its data process has not learned of the backup, or the backup's lease has ended")
        if isinstance(request, ReadBlock):
            if self.blocks is None:
                raise NotReadyError("it stores no blocks")
            return [await self.blocks.read(request.block, request.offset, request.size, True)]
        if isinstance(request, ReadBatches):
            if self.partitions is None:
                raise NotReadyError("it stores no partitions")
            key = request.topic, request.number
            version, chunks = await self.partitions.read(
                key, request.start, request.end, request.offset, request.until, PIECE_BYTES
            )
            return [VERSION.pack(version), *chunks]
        cuts = self._cuts[request.backup]
        return [msgspec.msgpack.encode([] if cuts is None else await cuts.settled())]


class _Connection(asyncio.Protocol):
    """A local connection over which a node's main process asks its data process for backup data. It carries one request."""

    def __init__(self, on_request: Callable[[AnyDataRequest, asyncio.Transport], None]) -> None:
        self._on_request = on_request
        self._frames = FrameReader(self._received, FrameType)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, error: Exception | None) -> None:
        self._frames.close()

    def data_received(self, data: bytes) -> None:
        try:
            self._frames.feed(data)
        except (PeerError, msgspec.MsgspecError):
            self._transport.abort()

    def _received(self, kind: FrameType, body: bytes) -> None:
        self._on_request(msgspec.msgpack.decode(body, type=AnyDataRequest), self._transport)
