"""The block replicas on this node's disk. Each is one file, blocks/ID, and all metadata is on the log.

Every write is durable when it returns. A copied replica is written as ID.N.part and renamed when it is complete. Writes stop
before the volume is full, because the log must keep working so that files can be deleted. Methods raise StorageError,
OutOfSpaceError or FileNotFoundError.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

from loggos.base.disk_ladder import DiskLadder
from loggos.base.errors import OutOfSpaceError, StorageError
from loggos.base.interfaces import Buffer, Disk, File
from loggos.files.limits import HANDLES_MAX

DIRECTORY: Final = "blocks"
_PART: Final = ".part"


def path_of(block: int) -> str:
    """Return the path of a block's file, relative to the data directory."""
    return f"{DIRECTORY}/{block}"


class _Handle:
    """An open block file with a reference count. The block store holds one reference while it caches the handle."""

    def __init__(self, file: File) -> None:
        self.file = file
        self.users = 1

    async def release(self) -> None:
        self.users -= 1
        if not self.users:
            await self.file.close()


class BlockStore:
    """The block replicas on this node's disk.

    `held` has the ids of all blocks that have a file, and `arrived` those added since they were last checked against the
    metadata.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.held: dict[int, None] = {}
        self.arrived: dict[int, None] = {}
        self.capacity = self.free = 0  # in bytes, excluding the reserve
        self.compaction_reserve = 0  # the part of the reserve that compaction and archived WAL may use
        self.compaction_free = 0  # bytes that these may still write
        self.is_full = False
        self._handles: dict[int, _Handle] = {}  # least recently used first
        self._changes = 0  # counts replacements and removals, to detect one during an open

    async def _make_directory(self) -> None:
        await self._disk.make_directory(DIRECTORY)
        await self._disk.sync_dir("")

    async def open(self) -> None:
        """List the existing replicas, and delete incomplete copies."""
        await self._make_directory()
        for name in await self._disk.list(DIRECTORY):
            if name.isdecimal():
                self.held[int(name)] = None
            elif name.endswith(_PART):
                await self._disk.remove(f"{DIRECTORY}/{name}")
        await self.measure_space()

    async def measure_space(self) -> None:
        """Measure the disk's capacity and free space.

        A disk that was full counts as full until it has some extra free space, which avoids flapping.
        """
        free = await self._disk.free_bytes()
        volume = await self._disk.volume_bytes()
        ladder = DiskLadder.of(volume)
        self.capacity = volume - ladder.reserve
        self.free = max(free - ladder.reserve, 0)
        self.compaction_reserve = ladder.reserve - ladder.freeing
        self.compaction_free = max(free - ladder.freeing, 0)
        self.is_full = self.free <= (ladder.margin if self.is_full else 0)

    def _reserve_space(self, size: int, uses_reserve: bool = False) -> None:
        fits = size <= self.compaction_free if uses_reserve else not self.is_full and size <= self.free
        if not fits:
            self.is_full = True
            raise OutOfSpaceError("the disk has only its reserve left: delete files, or add disks")
        self.free = max(self.free - size, 0)
        self.compaction_free -= size

    async def create(self, block: int, uses_reserve: bool = False) -> None:
        """Create an empty block file.

        An existing file is kept, because this request may arrive late, after the block was copied.
        """
        self._reserve_space(0, uses_reserve)
        if block not in self.held:
            await (await self._disk.open(path_of(block), create=True)).close()
            self.held[block] = self.arrived[block] = None
        await self._disk.sync_dir(DIRECTORY)

    async def write(
        self, block: int, offset: int, chunks: Sequence[Buffer], keep_cached: bool, uses_reserve: bool = False
    ) -> None:
        """Write the buffers `chunks` to a block's file durably.

        `keep_cached` keeps the data in the page cache. `uses_reserve` lets a write that frees space use the reserve of a full
        disk.
        """
        self._reserve_space(sum(map(len, chunks)), uses_reserve)
        handle = await self._handle(block)
        try:
            handle.file.keep_cached = keep_cached
            await self.write_durably(handle.file, offset, chunks)
        finally:
            await handle.release()

    async def write_durably(self, file: File, offset: int, chunks: Sequence[Buffer]) -> None:
        """Write to an open file and sync it."""
        await file.write_sync(offset, chunks)

    def read_cached(self, block: int, offset: int, size: int) -> Buffer | None:
        """Return a range of a block's file if the file is open and the range is in the page cache, or else None."""
        handle = self._handles.get(block)
        return None if handle is None else handle.file.read_cached(offset, size)

    async def read(self, block: int, offset: int, size: int, bypasses_cache: bool) -> Buffer:
        """Read from a block file. Missing or unreadable data gives a short result, which the reader detects as corruption."""
        try:
            handle = await self._handle(block)
        except FileNotFoundError:
            return b""
        try:
            if bypasses_cache:
                return await handle.file.read_uncached(offset, size)
            return handle.file.read_cached(offset, size) or await handle.file.read(offset, size)
        except StorageError:
            return b""
        finally:
            await handle.release()

    async def receive(self, block: int, packets: AsyncIterator[Sequence[Buffer]]) -> None:
        """Store a complete replica, atomically replacing the existing one if there is any."""
        self._changes += 1
        part = f"{path_of(block)}.{self._changes}{_PART}"
        offset = 0
        await self._make_directory()  # The directory may have been deleted from outside.
        file = await self._disk.open(part, create=True)
        file.keep_cached = False
        try:
            async for chunks in packets:
                size = sum(map(len, chunks))
                self._reserve_space(size)
                await self.write_durably(file, offset, chunks)
                offset += size
            await self._disk.rename(part, path_of(block))
            self.held[block] = self.arrived[block] = None
            await self.close_handle(block)
            await self._disk.sync_dir(DIRECTORY)
        finally:
            await file.close()
            with suppress(FileNotFoundError):
                await self._disk.remove(part)

    async def remove(self, block: int) -> None:
        """Delete a replica, if it exists."""
        with suppress(FileNotFoundError):
            await self._disk.remove(path_of(block))
        self.held.pop(block, None)
        await self.close_handle(block)

    async def close_handle(self, block: int) -> None:
        """Remove a block's file from the cache of open files, because that file was replaced or deleted on disk."""
        self._changes += 1
        if (handle := self._handles.pop(block, None)) is not None:
            await handle.release()

    async def _handle(self, block: int) -> _Handle:
        """Return the open, reference-counted file of a block, from a cache if possible. The caller must release it."""
        handle = self._handles.pop(block, None)
        if handle is None:
            changes = self._changes
            handle = _Handle(await self._disk.open(path_of(block)))
            if block in self._handles or changes != self._changes:
                return handle
        self._handles[block] = handle
        handle.users += 1
        if len(self._handles) > HANDLES_MAX:
            await self._handles.pop(next(iter(self._handles))).release()
        return handle
