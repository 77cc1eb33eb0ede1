"""The files service on one node: its components, and the steps that all WebHDFS requests share."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import ClassVar

from loggos.base.errors import NotReadyError, OverloadedError
from loggos.base.timeouts import is_set_within
from loggos.files.batching import ReadBarriers
from loggos.files.blocks import extents
from loggos.files.blocks.manager import BlockStatistics
from loggos.files.blocks.table_rows import Block
from loggos.files.change_sender import NO_QUORUM, ChangeSender
from loggos.files.commands import Caller
from loggos.files.context import FilesContext, resolve_future
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import CHANGE_TIMEOUT_MS, PACKS_OPEN_MAX, PART_BYTES_MIN, PIN_S_MAX
from loggos.files.namespace import object_names
from loggos.files.namespace.inodes import File
from loggos.files.state_machine import LOCK_HOLDER, lock_lost
from loggos.files.store.block_format import IoSizes
from loggos.files.store.block_reader import BlockReader
from loggos.files.store.block_store import BlockStore
from loggos.files.store.peers import BlockPeers
from loggos.files.store.pins import BlockPins
from loggos.files.store.pipeline import PipelineFactory
from loggos.files.store.small_files import SmallFilePacker


def _no_quorum() -> FilesError:
    return FilesError(ErrorKind.RETRY, f"{NO_QUORUM}: retry, or use another node")


class FileService:
    """The file system service of one node. It holds the components that write and read blocks and send metadata changes.

    `has_joined` is set once this process has joined as a data node, so the root directory exists. `superuser` is the caller for
    internal operations. Tests replace the component classes with faulty ones, to check that the faults are detected.
    """

    SIZES: ClassVar[IoSizes] = IoSizes()
    PIN_LIMIT_S: ClassVar[int] = PIN_S_MAX
    PART_BYTES_MIN: ClassVar[int] = PART_BYTES_MIN
    EXPIRY_SCAN_S: ClassVar[int] = 3_600
    BLOCK_STORE: ClassVar[type[BlockStore]] = BlockStore
    PIPELINES: ClassVar[type[PipelineFactory]] = PipelineFactory
    READER: ClassVar[type[BlockReader]] = BlockReader

    def __init__(self, context: FilesContext, superuser: str) -> None:
        self.context = context
        self.machine = context.machine
        self.env = context.env
        self.node = context.config.id
        self.superuser = Caller(superuser, is_super=True)
        self.has_joined = asyncio.Event()
        self.redirected_s = float("-inf")  # when a WebHDFS client was last sent to the second step of an operation
        self._barriers = ReadBarriers(context.env.loop, context.log)
        self.sender = ChangeSender(context)
        self.block_store = self.BLOCK_STORE(context.env.disk)
        self.pins = BlockPins(self.machine, context.env.loop.time, self.PIN_LIMIT_S)
        self.erasing: set[int] = set()  # the blocks that an erasure waits for, which are deleted in spite of pins
        self.peers = BlockPeers(context, self.block_store, self.pins)
        self.pipelines = self.PIPELINES(context, self.sender, self.peers)
        self.reader = self.READER(context, self.sender, self.peers, self.block_store, self.SIZES)
        self.merging_appends: set[int] = set()  # the ids of the files whose appends are being merged
        self.object_leases: set[int] = set()  # the leases of the S3 uploads in progress
        self.expiry_requested = asyncio.Event()  # set when this node has stored lifecycle rules
        self.expiries = Counter[str]()  # what its scans have done, by result
        self.repacking = asyncio.Lock()  # held while files are moved out of blocks
        self.packers: dict[int, SmallFilePacker] = {}
        self.under_replicated: dict[int, int] = {}  # the block reconciler maintains these two
        self.statistics = BlockStatistics(self.node)

    def packer(self, replication: int) -> SmallFilePacker:
        """Return the writer that stores many small files of this replication factor together in shared blocks."""
        replication = min(replication, PACKS_OPEN_MAX)
        if replication not in self.packers:
            # On a small volume, packs must be small enough to be compacted within the reserve.
            sizes = self.SIZES._replace(pack=min(self.SIZES.pack, self.block_store.compaction_reserve // 2))
            self.packers[replication] = SmallFilePacker(self.context, self.sender, self.pipelines, sizes, replication)
        return self.packers[replication]

    @property
    def is_first_live_node(self) -> bool:
        """Whether this is the live data node with the lowest id, which runs the cluster-wide maintenance.

        If two nodes both assume this role for a while, they only duplicate work.
        """
        return self.node == min([store.node for store in self.machine.blocks.stores if store.is_live], default=0)

    async def wait_until_joined(self) -> None:
        """Wait until this node has joined the cluster as a data node. Raises FilesError after CHANGE_TIMEOUT_MS."""
        if not await is_set_within(self.has_joined, CHANGE_TIMEOUT_MS / 1000):
            raise _no_quorum()

    async def read_barrier(self) -> None:
        """Wait until the local state includes every change that any node has acknowledged. Raises FilesError without a quorum."""
        if not await self._barriers.next():
            raise _no_quorum()

    async def check_task(self, task: int) -> None:
        """Raise FilesError if a task of the fleet has ended, so that its writes are fenced."""
        if -task not in self.machine.bound_locks:
            await self.read_barrier()  # the task may just have been admitted
            self.machine.check_lock(-task)

    async def bind_lock(self, lock: bytes, token: int) -> None:
        """Allow writes that are conditional on the ZooKeeper lock at the path `lock` being held with this fencing token.

        Raises FilesError if the lock is not held, or if no quorum can be reached.
        """
        bound = self.machine.bound_locks.get(token)
        if bound is not None and bound.path == lock:
            return
        answer: asyncio.Future[bool | None] = self.env.loop.create_future()
        is_held = None
        with suppress(OverloadedError, NotReadyError, TimeoutError):
            self.context.locks.bind(lock, token, LOCK_HOLDER, lambda is_bound: resolve_future(answer, is_bound))
            is_held = await asyncio.wait_for(answer, CHANGE_TIMEOUT_MS / 1000)
        if not is_held:
            raise _no_quorum() if is_held is None else lock_lost(token)

    # --- reading ---------------------------------------------------------------------------------------------------------------

    def locate(self, content: bytes, pinned: Mapping[int, Block] | None = None) -> list[tuple[Block, int, int]]:
        """Return the block, start and end of each block range in `content`, a file's encoded list of ranges.

        The file must exist, or else `pinned` must have its blocks.
        """
        blocks = pinned or self.machine.blocks.all
        return [(blocks[block], offset, offset + size) for block, offset, size in extents.unpack(content)]

    def read_cached(self, file: File, start: int, end: int, pinned: Mapping[int, Block] | None = None) -> list[memoryview] | None:
        """Return a short byte range of a file without waiting if it is in this node's page cache, or else None."""
        if extents.count(file.extents) != 1 or start >= end:
            return None
        block, offset, _ = self.locate(file.extents, pinned)[0]
        return self.reader.read_cached(block, offset + start, offset + end)

    async def read(
        self, path: str, file: File, start: int, end: int, pinned: Mapping[int, Block] | None = None
    ) -> AsyncIterator[list[memoryview]]:
        """Yield a byte range of a file that was just looked up, or whose blocks are `pinned`, with the content that it had then.

        Its blocks are pinned until the iterator ends or is dropped. Raises FilesError if a block is missing, or if the file was
        replaced, truncated or deleted and its pin was overridden.
        """
        reader = object()
        while start < end:
            ranges = self.pins.reads[reader] = self.locate(extents.subrange(file.extents, start, end), pinned)
            try:
                for block, first, last in ranges:
                    async for packet in self.reader.read_range(block, first, last):
                        start += sum(map(len, packet))
                        yield packet
            except FilesError as missing:
                file = await self._reopen(path, file, block, missing)
                pinned = None
            finally:
                del self.pins.reads[reader]

    async def _reopen(self, path: str, was: File, block: Block, missing: FilesError) -> File:
        """Look up a file again after reading `block` failed with the error `missing`, in case its bytes were moved.

        Returns the file's current inode. Raises FilesError if the bytes were not moved, or if the file is not the same as `was`.
        """
        await self.read_barrier()
        now = self.machine.blocks.all.get(block.id)
        if now is not None and all(node in block.holders for node in now.holders):
            advice = "bring those nodes back; `loggos fs fsck` lists all such files"
            raise FilesError(ErrorKind.BLOCK_MISSING, f"{missing.reason} file={path}: {advice}")
        for each in object_names.possible_paths(path):
            file = self.machine.snapshots.find(self.superuser, each)
            if isinstance(file, File) and (file.id, file.truncations) == (was.id, was.truncations):
                return file
        raise FilesError(ErrorKind.RETRY, f"{path} was replaced, truncated or deleted while it was being read: open it again")
