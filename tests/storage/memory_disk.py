"""An in-memory `Disk` for storage tests, which can simulate power cuts, I/O errors and a full disk.

A change is visible at once, but is durable only after a sync. `power_cut` keeps, drops or tears each unsynced 512-byte sector at
random. With `fail_at = n`, n more writes or syncs succeed and the next one fails. With `cut_at = n`, n more operations succeed
and the next one raises `PowerCut`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from random import Random

from loggos.base.errors import OutOfSpaceError, StorageError
from loggos.base.interfaces import Buffer, WriteCallback

SECTOR_BYTES = 512


class PowerCut(BaseException):
    """The simulated host has lost power. The code under test must not catch this exception."""


@dataclass
class Inode:
    live: bytearray = field(default_factory=bytearray)
    durable: bytes = b""
    is_bad: bool = False  # reads fail


class MemoryFile:
    def __init__(self, disk: MemoryDisk, path: str, inode: Inode) -> None:
        self.disk, self.path, self.inode = disk, path, inode

    async def size(self) -> int:
        return len(self.inode.live)

    async def read(self, offset: int, size_bytes: int) -> bytes:
        if self.inode.is_bad:
            raise StorageError(f"{self.path}: input/output error")
        return bytes(self.inode.live[offset : offset + size_bytes])

    def _put(self, offset: int, chunks: Sequence[Buffer]) -> None:
        data = b"".join([bytes(chunk) for chunk in chunks])
        self.disk.step("write", self.path)
        if self.disk.copies and len(data) > self.disk.free:
            fitting = data[: len(data) // 2]
            self.inode.live[offset : offset + len(fitting)] = fitting
            raise OutOfSpaceError("no space left on device")
        self.disk.take_space(max(0, offset + len(data) - len(self.inode.live)))
        if offset > len(self.inode.live):
            self.inode.live.extend(bytes(offset - len(self.inode.live)))
        self.inode.live[offset : offset + len(data)] = data

    def _harden(self) -> None:
        self.disk.step("sync", self.path)
        self.inode.durable = bytes(self.inode.live)

    def start_write_sync(self, offset: int, chunks: Sequence[Buffer], done: WriteCallback) -> None:
        def report(syncing: asyncio.Future[None]) -> None:
            if not syncing.cancelled():
                done(syncing.exception())

        try:
            self._put(offset, chunks)
        except (PowerCut, StorageError, OutOfSpaceError) as error:
            asyncio.get_running_loop().call_soon(done, error)
        else:
            asyncio.ensure_future(self._sync_batch()).add_done_callback(report)

    async def write_sync(self, offset: int, chunks: Sequence[Buffer]) -> None:
        self._put(offset, chunks)
        await self._sync_batch()

    async def _sync_batch(self) -> None:
        await self.disk.pause()
        if self.disk.cut_in_batch is not None:
            if self.disk.cut_in_batch == 0:
                raise PowerCut(f"inside a write to {self.path}")
            self.disk.cut_in_batch -= 1
        self._harden()

    async def write(self, offset: int, chunks: Sequence[Buffer]) -> None:
        await self.disk.pause()
        self._put(offset, chunks)

    async def sync(self) -> None:
        await self.disk.pause()
        self._harden()

    async def close(self) -> None:
        pass


class MemoryDisk:
    def __init__(self) -> None:
        self.names: dict[str, Inode] = {}  # the visible files by path, whether or not they are durable
        self.directories: list[str] = [""]
        self.durable_names: dict[str, Inode] = {}
        self.durable_directories: list[str] = [""]
        self.renames: list[tuple[str, str]] = []  # atomic, also from one directory to another
        self.operations: list[tuple[str, str]] = []
        self.fail_at: int | None = None  # operations until a write or sync fails
        self.cut_at: int | None = None  # operations until the power cut
        self.cut_in_batch: int | None = None  # `write_sync` calls until a power cut between a write and its sync
        self.free: int = 1 << 40
        # If set, the disk is copy-on-write like btrfs or ZFS: an overwrite needs free space too, and can fail halfway.
        self.copies = False
        self.gate: Callable[[], Awaitable[None]] | None = None  # awaited within every operation

    async def pause(self) -> None:
        """Await `gate` if the test has set one, so that other tasks can run during a disk operation."""
        if self.gate is not None:
            await self.gate()

    def step(self, what: str, path: str) -> None:
        """Record one operation, and raise the injected fault if `cut_at` or `fail_at` has counted down to zero."""
        if self.cut_at is not None:
            if self.cut_at == 0:
                raise PowerCut(f"before {what} {path}")
            self.cut_at -= 1
        self.operations.append((what, path))
        if self.fail_at is not None and what in ("write", "sync"):
            if self.fail_at == 0:
                self.fail_at = None
                raise StorageError(f"{what} {path}: input/output error")
            self.fail_at -= 1

    def take_space(self, size_bytes: int) -> None:
        if size_bytes > self.free:
            raise OutOfSpaceError("no space left on device")
        self.free -= size_bytes

    async def open(self, path: str, *, create: bool = False) -> MemoryFile:
        await self.pause()
        if create:
            self.step("create", path)
            if path in self.names:
                raise StorageError(f"{path} exists")
            assert path.rpartition("/")[0] in self.directories, path
            self.names[path] = Inode()
        if path not in self.names:
            raise FileNotFoundError(path)
        return MemoryFile(self, path, self.names[path])

    async def list(self, directory: str) -> list[str]:
        prefix = directory + "/" if directory else ""
        paths = [*self.names, *self.directories[1:]]
        return sorted([path[len(prefix) :] for path in paths if path.startswith(prefix) and "/" not in path[len(prefix) :]])

    async def make_directory(self, path: str) -> None:
        self.step("mkdir", path)
        parts = path.split("/")
        for end in range(1, len(parts) + 1):
            name = "/".join(parts[:end])
            if name not in self.directories:
                self.directories.append(name)

    async def rename(self, old: str, new: str) -> None:
        await self.pause()
        self.step("rename", new)
        assert new.rpartition("/")[0] in self.directories, new
        self.names[new] = self.names.pop(old)
        self.renames.append((old, new))

    async def remove(self, path: str) -> None:
        await self.pause()
        if path not in self.names:
            raise FileNotFoundError(path)
        self.step("remove", path)
        self.free += len(self.names[path].live)
        del self.names[path]

    async def sync_dir(self, directory: str) -> None:
        await self.pause()
        self.step("sync_dir", directory)
        self._settle_names(directory, lambda _: True)

    async def volume_bytes(self) -> int:
        return 1 << 40

    async def free_bytes(self) -> int:
        return self.free

    def _settle_names(self, directory: str, is_kept: Callable[[str], bool]) -> None:
        """Make the changed entries of one directory durable, but only the paths for which `is_kept` returns true."""
        for path in sorted({*self.names, *self.durable_names}):
            is_changed = self.names.get(path) is not self.durable_names.get(path)
            if path.rpartition("/")[0] == directory and is_changed and is_kept(path):
                self._settle(path)
                for pair in [pair for pair in self.renames if path in pair]:
                    self.renames.remove(pair)
                    self._settle(pair[0] if path == pair[1] else pair[1])
        for path in self.directories:
            if path and path.rpartition("/")[0] == directory and path not in self.durable_directories and is_kept(path):
                self.durable_directories.append(path)

    def _settle(self, path: str) -> None:
        if path in self.names:
            self.durable_names[path] = self.names[path]
        else:
            self.durable_names.pop(path, None)

    def power_cut(self, random: Random | None) -> None:
        """Lose a random part of the unsynced sectors and directory entries, or all of them if `random` is None."""
        if random is not None:
            for directory in list(self.directories):
                self._settle_names(directory, lambda _: random.random() < 0.5)
        self.directories = list(self.durable_directories)
        reachable = [path for path in self.durable_names if path.rpartition("/")[0] in self.directories]
        self.durable_names = {path: self.durable_names[path] for path in reachable}
        self.names = dict(self.durable_names)
        for path in sorted(self.names):
            inode = self.names[path]
            inode.durable = self._torn(inode, random) if random is not None else inode.durable
            inode.live = bytearray(inode.durable)
        self.fail_at = self.cut_at = self.cut_in_batch = self.gate = None

    def _torn(self, inode: Inode, random: Random) -> bytes:
        """Return a file's contents after a power cut. Each unsynced sector has its old bytes, its new bytes, or part of each."""
        old, new = inode.durable, bytes(inode.live)
        size_bytes = random.choice((len(old), len(new))) if len(old) != len(new) else len(new)
        old, new = old.ljust(size_bytes, b"\0")[:size_bytes], new.ljust(size_bytes, b"\0")[:size_bytes]
        pieces = []
        mode = random.choice(("old", "new", "mixed", "mixed"))
        for start in range(0, size_bytes, SECTOR_BYTES):
            before, after = old[start : start + SECTOR_BYTES], new[start : start + SECTOR_BYTES]
            draw = mode if mode != "mixed" or before == after else random.choice(("old", "new", "torn"))
            split = random.randrange(len(after) + 1) if draw == "torn" else len(after) * (draw == "new")
            pieces.append(after[:split] + before[split:])
        return b"".join(pieces)

    def copy(self) -> MemoryDisk:
        """Return another disk that has this disk's current files, all of them durable."""
        twin = MemoryDisk()
        twin.directories = list(self.directories)
        twin.durable_directories = list(self.directories)
        twin.names = {path: Inode(bytearray(inode.live), bytes(inode.live)) for path, inode in self.names.items()}
        twin.durable_names = dict(twin.names)
        return twin
