"""The simulated disk: `interfaces.Disk` on top of inodes.py, with latencies and faults.

- A `DiskDevice` is one host's disk, and survives restarts. A `SimDisk` is one process's access to it.
- As on a real host, journal writes (`write_sync`) run in order in one queue (a *lane*), and all other operations in a second one.
- When a process dies, its queued operations are lost. The operation in progress, at random, either completes or does not happen.
  A journal write may also happen without its sync, so that a power cut can tear it.
- After a failed write or sync, a file rejects all further writes and syncs until the process restarts.

The fault injector (nemesis.py) sets faults on `device.faults`. Each fault that fires is counted in the trace.
"""

from __future__ import annotations

import asyncio
import errno
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from loggos.base.errors import OutOfSpaceError, StorageError
from loggos.base.interfaces import Buffer, WriteCallback
from loggos.sim.environment.incarnation import ProcessIncarnation
from loggos.sim.environment.inodes import SECTOR_BYTES, DirectoryNode, FileNode, all_files, total_bytes
from loggos.sim.environment.loop import SimLoop
from loggos.sim.environment.trace import RandomStream, Trace

JOURNAL_LANE: Final = 0
OTHER_LANE: Final = 1
Names = list[str]
_RECENT_WRITES: Final = 8
_ROT_TRIES: Final = 16
SURVIVALS: Final = ("none", "all", "prefix", "each", "torn")


@dataclass
class DiskFaults:
    """The active faults of a disk. Rates are probabilities per operation. By default there are none."""

    latency_s: float = 0.0002  # the mean latency of an operation; a sync takes twice as long
    slow: float = 0.0  # the probability that an operation takes about `slow_s` longer
    slow_s: float = 0.1
    sync_s: float = 0.0  # added to every synced operation, as on an SD card or a busy HDD
    bytes_per_s: float = 1e12  # the throughput of journal writes
    write_error: float = 0.0  # EIO
    sync_error: float = 0.0  # EIO, after which unsynced pages may hold old bytes
    read_error: float = 0.0
    misdirected: float = 0.0  # a write lands elsewhere in the same file, shifted by whole sectors
    lost: float = 0.0  # a write is acknowledged but never happens
    tears: bool = False  # when a process dies, its journal write in progress is always written but not synced
    quota_bytes: int = 1 << 40
    is_hung: bool = False

    def reset(self) -> None:
        """Turn off all faults that are injected into this simulated disk. Data that they have damaged stays damaged."""
        for name, value in vars(DiskFaults()).items():
            setattr(self, name, value)


class _Operation(NamedTuple):
    incarnation: ProcessIncarnation
    kind: str
    work: Callable[[], Any]
    future: asyncio.Future[Any]
    is_sync: bool
    write_without_sync: Callable[[], Any] | None = None  # for a combined write and sync: the write alone
    size_bytes: int = 0  # the size of a journal write


class DiskDevice:
    """One host's disk: its contents, its faults and its queues of operations."""

    def __init__(self, host: str, loop: SimLoop, trace: Trace, rng: RandomStream, context: Context) -> None:
        self.host = host
        self.loop = loop
        self.trace = trace
        self.rng = rng
        self.context = context
        self.faults = DiskFaults()
        self.is_copy_on_write = False  # overwrites need free space too, and may partly fail (btrfs, ZFS)
        self.volume_bytes = 1 << 40  # the reported capacity; free space is limited by `faults.quota_bytes`
        self.root = DirectoryNode()
        self.writes_since_tampering = 0  # journal writes since the last lost or misdirected write
        self._recent: deque[tuple[FileNode, int, int]] = deque(maxlen=_RECENT_WRITES)
        self._lanes: tuple[deque[_Operation], deque[_Operation]] = (deque(), deque())
        self._timers: list[asyncio.TimerHandle | None] = [None, None]
        self._due = [False, False]  # by lane: whether its first operation would have finished if the disk were not hung

    # --- operations ---

    def submit(self, lane: int, operation: _Operation) -> None:
        """Queue a disk operation.

        `lane` selects one of two FIFO queues: that for write-ahead log writes, or that for the rest.
        """
        self._lanes[lane].append(operation)
        if len(self._lanes[lane]) == 1:
            self._start(lane)

    def _start(self, lane: int) -> None:
        faults = self.faults
        operation = self._lanes[lane][0]
        delay = self.rng.expovariate(1 / faults.latency_s)
        if operation.is_sync:
            delay = delay * 2 + faults.sync_s
        delay += operation.size_bytes / faults.bytes_per_s
        if self.rng.chance(faults.slow):
            delay += self.rng.expovariate(1 / faults.slow_s)
            self.fault("slow disk", f"{delay:.3f} s")
        self._timers[lane] = self.loop.call_later(delay, self._finish, lane, context=self.context)

    def _finish(self, lane: int) -> None:
        self._timers[lane] = None
        if self.faults.is_hung:
            self._due[lane] = True
            return
        operation = self._lanes[lane].popleft()
        if self._lanes[lane]:
            self._start(lane)
        if self.trace.recording:
            self.trace.line(self.loop.time(), self.host, "disk", operation.kind)
        try:
            result = operation.work()
        except (OSError, StorageError, OutOfSpaceError) as error:
            if not operation.future.done():
                operation.future.set_exception(error)
        else:
            if not operation.future.done():
                operation.future.set_result(result)

    def hang(self) -> None:
        """Stop completing operations until `unhang` is called."""
        self.faults.is_hung = True
        self.fault("hung disk")

    def unhang(self) -> None:
        """Let a hung disk continue, and complete the operations that should have finished meanwhile."""
        self.faults.is_hung = False
        for lane in (JOURNAL_LANE, OTHER_LANE):
            if self._due[lane]:
                self._due[lane] = False
                self._finish(lane)

    @property
    def journal_sectors(self) -> int:
        """The size in sectors of the write to the journal (the write-ahead log) that is in progress, or 0 if there is none."""
        lane = self._lanes[JOURNAL_LANE]
        return -(-lane[0].size_bytes // SECTOR_BYTES) if lane else 0

    # --- crashes and damage -----------------------------------------------------------------------------------------------------

    def incarnation_ended(self, incarnation: ProcessIncarnation) -> None:
        """Drop the queued operations of a dead process. Its operation in progress may still take effect."""
        for lane in (JOURNAL_LANE, OTHER_LANE):
            queue = self._lanes[lane]
            head = queue[0] if queue and queue[0].incarnation is incarnation else None
            if head is not None:
                timer = self._timers[lane]
                if timer is not None:
                    timer.cancel()
                self._timers[lane] = None
                self._due[lane] = False
            left = [operation for operation in queue if operation.incarnation is not incarnation]
            queue.clear()
            queue.extend(left)
            if head is not None:
                is_torn = self.faults.tears and head.write_without_sync is not None
                unreported = head.write_without_sync if is_torn else self.rng.choice([None, head.write_without_sync, head.work])
                if unreported is not None:
                    self._run_unreported(unreported)
                if queue:
                    self._start(lane)

    def _run_unreported(self, work: Callable[[], Any]) -> None:
        try:
            work()
        except (OSError, StorageError, OutOfSpaceError):
            return

    def lose_power(self, survival: str | None = None) -> None:
        """Simulate a power cut, which keeps, drops or tears each unsynced write.

        `survival` selects how: "all", "none", "prefix", "each" or "torn" (see `FileNode.lose_power`). By default it is chosen at
        random.
        """
        survival = survival or self.rng.choice(SURVIVALS)
        self.root.lose_power(self.rng, survival)
        self.trace.event(self.loop.time(), self.host, "unsynced writes", survival)

    def wipe(self) -> None:
        """Erase the disk."""
        self.root = DirectoryNode()

    def rot(self, prefix: str = "", sectors: int = 1) -> str:
        """Simulate bit rot: corrupt `sectors` sectors of a random file whose path starts with `prefix`.

        Return the location as "path:offset", or "" if nothing was corrupted. The latest writes to the write-ahead log are spared,
        because a node cannot tell damage there from a write that a crash tore.
        """
        files = [(path, node) for path, node in all_files(self.root) if path.startswith(prefix) and node.data]
        for _ in range(_ROT_TRIES if files else 0):
            path, node = self.rng.choice(files)
            offset = self.rng.randrange(len(node.data))
            if not self._is_recent(node, offset - SECTOR_BYTES, offset + (sectors + 1) * SECTOR_BYTES):
                return self.rot_at(path, offset, sectors)
        return ""

    def _is_recent(self, node: FileNode, start: int, end: int) -> bool:
        return any(node is written and start < until and end > since for written, since, until in self._recent)

    def journal_written(self, node: FileNode, offset: int, size: int) -> None:
        """Record a write to the write-ahead log file `node`, so that simulated bit rot avoids the most recently written bytes."""
        self.writes_since_tampering += 1
        self._recent.append((node, offset, offset + size))

    def rot_at(self, path: str, offset: int, sectors: int = 1) -> str:
        """Corrupt `sectors` sectors of a file by flipping bits or zeroing them, starting with the one that holds `offset`.

        Return the location as "path:offset".
        """
        node = dict(all_files(self.root))[path]
        start = offset - offset % SECTOR_BYTES
        end = min(len(node.data), start + sectors * SECTOR_BYTES)
        if self.rng.chance(0.3):
            node.data[start:end] = bytes(end - start)
        else:
            for _ in range(self.rng.randint(1, 8)):
                node.data[self.rng.randrange(start, end)] ^= 1 << self.rng.randrange(8)
        self.fault("bit rot", f"{path} at {start}")
        return f"{path}:{start}"

    def fault(self, kind: str, detail: str = "") -> None:
        """Record in the simulation's trace that a disk fault of this `kind` occurred."""
        self.trace.fault(self.loop.time(), self.host, kind, detail)

    # --- directories ------------------------------------------------------------------------------------------------------------

    def make_durable_directory(self, path: str) -> None:
        """Create a directory and its parents so that they survive any power cut."""
        node = self.root
        for part in path.split("/"):
            if part not in node.entries:
                node.change("", part, DirectoryNode())
                node.sync()
            inner = node.entries[part]
            assert isinstance(inner, DirectoryNode), path
            node = inner

    def directory(self, path: str) -> DirectoryNode | None:
        """Return the directory at `path`, or None."""
        node: FileNode | DirectoryNode | None = self.root
        for part in [part for part in path.split("/") if part]:
            node = node.entries.get(part) if isinstance(node, DirectoryNode) else None
        return node if isinstance(node, DirectoryNode) else None

    def parent(self, path: str) -> tuple[DirectoryNode, str]:
        """Return a path's parent directory and its last component. Raises FileNotFoundError if the directory is missing."""
        if any(part in ("", ".", "..") for part in path.split("/")):
            raise StorageError(f"{path!r} is not a path inside the data directory")
        parent_path, _, name = path.rpartition("/")
        directory = self.directory(parent_path)
        if directory is None:
            raise FileNotFoundError(errno.ENOENT, "no such directory", parent_path)
        return directory, name

    def free_bytes(self) -> int:
        """Return the free space of the simulated disk: `faults.quota_bytes` minus the size of all files."""
        return max(0, self.faults.quota_bytes - total_bytes(self.root))


class SimFile:
    """An open file on a simulated disk. It implements `interfaces.File`, with the disk's latencies and faults."""

    def __init__(self, disk: SimDisk, path: str, node: FileNode) -> None:
        self.path = path
        self.keep_cached = True
        self._disk = disk
        self._node = node
        self._device = disk.device

    async def size(self) -> int:
        return int(await self._disk.run("size", lambda: len(self._node.data)))

    async def read(self, offset: int, size_bytes: int) -> bytes:
        kind = f"read {size_bytes} bytes at {offset} of {self.path}"
        return bytes(await self._disk.run(kind, lambda: self._read(offset, size_bytes)))

    read_uncached = read

    def read_cached(self, offset: int, size_bytes: int) -> Buffer | None:
        is_cached = offset + size_bytes <= len(self._node.data) and self._device.rng.chance(0.5)
        return bytes(self._node.data[offset : offset + size_bytes]) if is_cached else None

    def write_sync(self, offset: int, chunks: Sequence[Buffer]) -> asyncio.Future[None]:
        data = b"".join(chunks)
        kind = f"write_sync {len(data)} bytes at {offset} of {self.path}"
        return self._disk.submit(
            JOURNAL_LANE,
            kind,
            lambda: self._write_and_sync(offset, data),
            is_sync=True,
            write_without_sync=lambda: self._write_journal(offset, data),
            size_bytes=len(data),
        )

    def start_write_sync(self, offset: int, chunks: Sequence[Buffer], done: WriteCallback) -> None:
        self.write_sync(offset, chunks).add_done_callback(lambda write: done(write.exception()))

    async def write(self, offset: int, chunks: Sequence[Buffer]) -> None:
        data = b"".join(chunks)
        await self._disk.run(f"write {len(data)} bytes at {offset} of {self.path}", lambda: self._write(offset, data))

    async def sync(self) -> None:
        await self._disk.submit(OTHER_LANE, f"sync {self.path}", self._sync, is_sync=True)

    async def close(self) -> None:
        await self._disk.run("close", lambda: None)

    # --- the operations as the device executes them -----------------------------------------------------------------------------

    def _read(self, offset: int, size_bytes: int) -> bytes:
        if self._device.rng.chance(self._device.faults.read_error):
            self._device.fault("EIO on read", self.path)
            raise StorageError(f"cannot read {self.path} at byte {offset}: input/output error; replace the disk")
        return bytes(self._node.data[offset : offset + size_bytes])

    def _write_and_sync(self, offset: int, data: bytes) -> None:
        self._write_journal(offset, data)
        self._sync()

    def _write_journal(self, offset: int, data: bytes) -> None:
        self._device.journal_written(self._node, offset, len(data))
        self._write(offset, data)

    def _write(self, offset: int, data: bytes) -> None:
        self._refuse_if_failed()
        device, faults = self._device, self._device.faults
        growth = offset + len(data) - len(self._node.data)
        needed = len(data) if device.is_copy_on_write else growth
        if needed > 0 and needed > device.free_bytes():
            device.fault("ENOSPC", self.path)
            if device.is_copy_on_write and growth <= 0:
                self._node.write(offset, data[: device.rng.randrange(len(data))])
            raise OutOfSpaceError(f"no space left for {self.path}: free space on its disk, then try again")
        if device.rng.chance(faults.write_error):
            device.fault("EIO on write", self.path)
            self._fail()
        if device.rng.chance(faults.lost):
            device.writes_since_tampering = 0
            device.fault("lost write", f"{self.path} at {offset}")
            return
        if device.rng.chance(faults.misdirected) and len(self._node.data) > SECTOR_BYTES:
            wrong = device.rng.randrange(len(self._node.data) // SECTOR_BYTES) * SECTOR_BYTES + offset % SECTOR_BYTES
            data = data[: max(0, len(self._node.data) - wrong)]
            device.writes_since_tampering = 0
            device.fault("misdirected write", f"{self.path} at {wrong} for {offset}")
            offset = wrong
        self._node.write(offset, data)
        device.trace.delivery(0, data)

    def _sync(self) -> None:
        self._refuse_if_failed()
        device = self._device
        if device.rng.chance(device.faults.sync_error):
            device.fault("EIO on sync", self.path)
            if device.rng.chance(0.5):
                self._node.revert()
            self._fail()
        self._node.sync()

    def _fail(self) -> None:
        self._disk.failed[self._node] = None
        raise StorageError(f"cannot write {self.path}: input/output error; the node stops; replace the disk")

    def _refuse_if_failed(self) -> None:
        if self._node in self._disk.failed:
            raise StorageError(f"{self.path}: an earlier write or sync failed, so the file cannot be trusted; restart the node")


class SimDisk:
    """One simulated process's access to its host's disk, or to the directory `root` on it. It implements `interfaces.Disk`."""

    def __init__(self, device: DiskDevice, incarnation: ProcessIncarnation, root: str = "") -> None:
        self.device = device
        self._root = root
        if root:
            device.make_durable_directory(root)
        self.failed: dict[FileNode, None] = {}
        self._incarnation = incarnation

    def submit(
        self,
        lane: int,
        kind: str,
        work: Callable[[], Any],
        is_sync: bool = False,
        write_without_sync: Callable[[], Any] | None = None,
        size_bytes: int = 0,
    ) -> asyncio.Future[Any]:
        """Queue the function `work` as a disk operation, and return a future for its result.

        `lane` selects the queue for write-ahead log writes or that for the rest, and `kind` describes the operation in the trace.
        `write_without_sync` does the write without its sync, for a crash between the two. The future never completes if the
        process is dead.
        """
        future = self.device.loop.create_future()
        if not self._incarnation.dead:
            self.device.submit(lane, _Operation(self._incarnation, kind, work, future, is_sync, write_without_sync, size_bytes))
        return future

    async def run(self, kind: str, work: Callable[[], Any]) -> Any:
        """Run `work` as a disk operation with simulated latency, and return its result. `kind` describes it in the trace."""
        return await self.submit(OTHER_LANE, kind, work)

    def _at(self, path: str) -> str:
        return f"{self._root}/{path}" if self._root else path

    async def open(self, path: str, *, create: bool = False) -> SimFile:
        node = await self.run(f"open {path}", lambda: self._open(self._at(path), create))
        return SimFile(self, path, node)

    def _open(self, path: str, create: bool) -> FileNode:
        directory, name = self.device.parent(path)
        node = directory.entries.get(name)
        if create:
            if node is not None:
                raise StorageError(f"cannot create {path}: it already exists")
            node = FileNode()
            directory.change("", name, node)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        if not isinstance(node, FileNode):
            raise StorageError(f"cannot open {path}: it is a directory")
        return node

    async def list(self, directory: str) -> Names:
        def names() -> Names:
            node = self.device.directory(self._at(directory))
            return sorted(node.entries) if node is not None else []

        found: Names = await self.run("list", names)
        return found

    async def make_directory(self, path: str) -> None:
        await self.run("make_directory", lambda: self._make_directory(self._at(path)))

    def _make_directory(self, path: str) -> None:
        node = self.device.root
        for part in [part for part in path.split("/") if part]:
            child = node.entries.get(part)
            if child is None:
                child = DirectoryNode()
                node.change("", part, child)
            if not isinstance(child, DirectoryNode):
                raise StorageError(f"cannot make directory {path}: {part} is a file")
            node = child

    async def rename(self, old: str, new: str) -> None:
        await self.run(f"rename {old} to {new}", lambda: self._rename(self._at(old), self._at(new)))

    def _rename(self, old: str, new: str) -> None:
        source, old_name = self.device.parent(old)
        target, new_name = self.device.parent(new)
        node = source.entries.get(old_name)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", old)
        if source is target:
            source.change(old_name, new_name, node)
        else:
            target.change("", new_name, node)
            source.change(old_name, "", None)

    async def remove(self, path: str) -> None:
        await self.run(f"remove {path}", lambda: self._remove(self._at(path)))

    def _remove(self, path: str) -> None:
        directory, name = self.device.parent(path)
        node = directory.entries.get(name)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        if isinstance(node, DirectoryNode) and node.entries:
            raise StorageError(f"cannot remove {path}: the directory is not empty")
        directory.change(name, "", None)

    async def sync_dir(self, directory: str) -> None:
        await self.submit(OTHER_LANE, f"sync_dir {directory}", lambda: self._sync_dir(self._at(directory)), is_sync=True)

    def _sync_dir(self, directory: str) -> None:
        node = self.device.directory(directory)
        if node is None:
            raise FileNotFoundError(errno.ENOENT, "no such directory", directory)
        node.sync()

    def allocate_buffer(self, size_bytes: int) -> memoryview:
        return memoryview(bytearray(b"?") * size_bytes)

    async def volume_bytes(self) -> int:
        return self.device.volume_bytes

    async def free_bytes(self) -> int:
        return int(await self.run("free_bytes", self.device.free_bytes))
