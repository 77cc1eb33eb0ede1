"""Buffers responses in the reverse proxy, so that a slow client does not occupy a worker of the replica (the backend server).

A *backlog* is the part of a response that the replica has sent and the client has not taken yet.

A backlog is a queue of bytes. Its older part may be in a file of its own, and its newer part is in memory. It uses the file once
it has `MEMORY_BYTES_MAX`, or all backlogs together have half of their memory. When there is space in neither, it is *full*, and
the replica is read only as fast as the client reads.

A fast client frees its replica soon anyway, and the file would triple the cost of its download. So each piece that a client takes
postpones the use of the file by the time that it would take at `FAST_BYTES_PER_S`.

The file has no name. Space that has been read is reused, so a response that exceeds the file's size limit can pass through it.
One thread does all the I/O, in order, because the kernel makes a writer wait when its cgroup's page cache is full.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import tempfile
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from time import monotonic
from typing import IO, Final

from loggos.proxy.settings import Settings

log = logging.getLogger("loggos.proxy")

PIECE_BYTES: Final = 128 << 10  # the most that a client is given at once
# The most that arrives from a replica at once. Each backlog may exceed a memory limit by this much.
READ_BYTES: Final = 256 << 10
MEMORY_BYTES_MAX: Final = 1 << 20  # the memory limit of one backlog
MEMORY_SHARE: Final = 1 / 8  # All backlogs together may use this share of the proxy's memory for clients.
FILE_SHARE: Final = 1 / 8  # One backlog may use this share of the disk space for responses.
FREE_SHARE: Final = 1 / 10  # This share of the file system stays free for other programs, besides the space for uploads.
FREE_BYTES_MAX: Final = 4 << 30  # the cap on that free space, since a tenth of a large disk is more than other programs need
FAST_BYTES_PER_S: Final = 50e6
POSTPONED_S_MAX: Final = 0.05  # A fast client may pause for this long before its backlog uses the file.
WARNING_S: Final = 60.0  # the least time between two warnings in the log


def _is_on_disk(directory: str) -> bool:
    from loggos.host.disk_probe import MEMORY_FILE_SYSTEMS, file_system  # psutil takes memory that most proxies do not need

    return file_system(Path(directory)) not in MEMORY_FILE_SYSTEMS


@dataclass(slots=True)
class Machine:
    """The clock, the file operations and two limits that backlogs use, gathered here so that tests can replace them."""

    now_s: Callable[[], float] = monotonic
    write: Callable[[int, bytearray, int], int] = os.pwrite
    read: Callable[[int, int, int], bytes] = os.pread
    is_on_disk: Callable[[str], bool] = _is_on_disk
    free_bytes_max: int = FREE_BYTES_MAX
    postponed_s_max: float = POSTPONED_S_MAX


class Backlogs:
    """The memory, the disk space and the thread that all backlogs of a proxy share.

    `upload_bytes` returns how much disk space uploads use, and `has_descriptor` whether a further file may be opened.
    """

    def __init__(self, settings: Settings, upload_bytes: Callable[[], int], has_descriptor: Callable[[], bool]) -> None:
        self.memory_bytes = 0
        self.memory_bytes_max = int(settings.memory_bytes_max * MEMORY_SHARE)
        self.disk_bytes = 0
        self.files = 0
        self.waiting: dict[Backlog, None] = {}  # the full backlogs, in the order in which they are woken
        self.machine = Machine()
        self.directory = settings.spool_directory
        self.is_on_disk: bool | None = None  # unknown until the directory is needed
        self.thread = ThreadPoolExecutor(1, "loggos responses")
        self._settings = settings
        self._upload_bytes = upload_bytes
        self._has_descriptor = has_descriptor
        self._quiet_until_s = 0.0

    def grant(self, file_bytes: int, wanted_bytes: int) -> int:
        """Return by how many of the wanted bytes a file of `file_bytes` may grow, and count those as used."""
        bytes_max = self._settings.response_disk_bytes_max
        size_bytes = min(wanted_bytes, int(bytes_max * FILE_SHARE) - file_bytes)
        if size_bytes <= 0:
            return 0
        if self.disk_bytes + size_bytes > bytes_max:
            self.warn(f"all {bytes_max >> 20} MiB for responses are in use: raise the proxy's `disk`, or --response-disk")
            return 0
        if obstacle := self._find_obstacle(size_bytes, needs_descriptor=not file_bytes):
            self.warn(obstacle)
            return 0
        self.disk_bytes += size_bytes
        return size_bytes

    def _find_obstacle(self, size_bytes: int, *, needs_descriptor: bool) -> str:
        """Return why the machine has no space for further bytes, or ""."""
        if needs_descriptor and not self._has_descriptor():
            return "the proxy has too many open files: raise its limit"
        try:
            directory = self.directory or tempfile.gettempdir()
            volume = os.statvfs(directory)
            if self.is_on_disk is None:
                self.is_on_disk = self.machine.is_on_disk(directory)
        except OSError as error:
            return f"{error}: set $TMPDIR to a directory that the proxy can write to"
        if not self.is_on_disk:  # its files would count as the proxy's memory, and could not be evicted
            return f"{directory} is in memory: set $TMPDIR to a directory on a disk"
        # The disk must keep space for other programs, and for the part of the uploads' quota that is unused at present.
        spared_bytes = min(volume.f_blocks * volume.f_frsize * FREE_SHARE, self.machine.free_bytes_max)
        spared_bytes += self._settings.spool_bytes_max - self._upload_bytes()
        if volume.f_bavail * volume.f_frsize - size_bytes < spared_bytes:
            return f"the disk of {directory} is nearly full: free some space"
        return ""

    def warn(self, reason: str) -> None:
        """Log why a response cannot be stored, unless that was done recently."""
        if monotonic() >= self._quiet_until_s:
            self._quiet_until_s = monotonic() + WARNING_S
            log.warning("slow clients occupy replicas, because their responses cannot be buffered: %s", reason)

    def wake(self, count: int) -> None:
        """Let the first `count` full backlogs try again to read from their replicas."""
        for backlog in list(islice(self.waiting, count)):
            self.waiting.pop(backlog, None)
            backlog.proceed()

    def tick(self) -> None:
        """Let the full backlogs use the space that has become free, also through other programs."""
        for backlog in list(self.waiting):
            backlog.store()
        free_bytes = max(self.memory_bytes_max - self.memory_bytes, 0)
        self.wake(free_bytes // READ_BYTES)

    def close(self) -> None:
        """End the thread, once it has closed the files."""
        self.thread.shutdown()


class _Ranges:
    """A queue of a file's ranges, each as its offset and its size."""

    def __init__(self) -> None:
        self._ranges: deque[tuple[int, int]] = deque()

    def __bool__(self) -> bool:
        return bool(self._ranges)

    def add(self, offset: int, size_bytes: int) -> None:
        if self._ranges and sum(self._ranges[-1]) == offset:  # The last range ends where this one begins, so they are joined.
            offset, earlier_bytes = self._ranges.pop()
            size_bytes += earlier_bytes
        self._ranges.append((offset, size_bytes))

    def take(self, bytes_max: int) -> tuple[int, int]:
        """Remove up to `bytes_max` from the start of the first range, and return the offset and the size of the removed part."""
        offset, size_bytes = self._ranges.popleft()
        if size_bytes > bytes_max:
            self._ranges.appendleft((offset + bytes_max, size_bytes - bytes_max))
        return offset, min(size_bytes, bytes_max)


class _File:
    """A backlog's file. Only the thread calls its methods, which raise OSError, and only the event loop uses its attributes.

    Each response has its own file, because a shared one would keep its largest size on a busy site.
    """

    def __init__(self, directory: str | None, machine: Machine) -> None:
        self._machine = machine
        self.size_bytes = 0
        self.unread = _Ranges()  # the ranges that the client has yet to get, the oldest first
        self.free = _Ranges()  # the ranges that have been read, and can be overwritten
        self._directory = directory
        self._file: IO[bytes] | None = None

    def write(self, offset: int, data: bytearray) -> None:
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, prefix="loggos-response-", dir=self._directory)  # noqa: SIM115
        if self._machine.write(self._file.fileno(), data, offset) < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def read(self, offset: int, size_bytes: int) -> bytes:
        assert self._file is not None
        data = self._machine.read(self._file.fileno(), size_bytes, offset)
        if len(data) < size_bytes:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return data

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


class Backlog:
    """The waiting bytes of one response. It calls `proceed` when it may have a piece or space that it did not have before."""

    def __init__(self, shared: Backlogs, proceed: Callable[[], None]) -> None:
        self.size_bytes = 0
        self.memory_bytes = 0
        self._shared = shared
        self._proceed: Callable[[], None] | None = proceed  # None once it is closed
        self._file: _File | None = None
        self._newest = bytearray()  # the bytes in memory, which follow all bytes that are in the file or being written to it
        self._is_writing = False
        self._has_write_failed = False
        self._reading: asyncio.Future[bytes] | None = None  # the pending read of the oldest bytes from the file
        self._postponed_until_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def proceed(self) -> None:
        """Let the owner take pieces and add further ones."""
        if self._proceed is not None:
            self._proceed()

    def _count_memory(self, change_bytes: int) -> None:
        self.memory_bytes += change_bytes
        self._shared.memory_bytes += change_bytes

    # --- from the replica -------------------------------------------------------------------------------------------------------

    def add(self, data: bytes) -> None:
        """Append bytes, even if the backlog is full."""
        self._newest += data
        self.size_bytes += len(data)
        self._count_memory(len(data))
        self.store()

    def ask_for_space(self) -> bool:
        """Return whether there is memory for further bytes. If not, the backlog joins those that wait to be woken."""
        shared = self._shared
        if self.memory_bytes < MEMORY_BYTES_MAX and shared.memory_bytes < shared.memory_bytes_max:
            shared.waiting.pop(self, None)
            return True
        shared.waiting[self] = None
        return False

    def store(self) -> None:
        """Begin to move bytes from memory to the file, if that is due and there is space."""
        shared = self._shared
        is_memory_scarce = self.memory_bytes >= MEMORY_BYTES_MAX or 2 * shared.memory_bytes >= shared.memory_bytes_max
        is_due = self._file is not None or is_memory_scarce
        if not (is_due and self._newest) or self._is_writing or self._has_write_failed:
            return
        postponed_s = self._postponed_until_s - self._shared.machine.now_s()
        if postponed_s > 0:
            self._timer = self._timer or asyncio.get_running_loop().call_later(postponed_s, self._store_late)
            return
        file = self._file or _File(shared.directory, shared.machine)
        if file.free:
            offset, size_bytes = file.free.take(len(self._newest))
        else:
            offset = file.size_bytes
            size_bytes = shared.grant(file.size_bytes, len(self._newest))
            file.size_bytes += size_bytes
        if not size_bytes:
            return
        if self._file is None:
            self._file = file
            shared.files += 1
        data = self._newest[:size_bytes]
        del self._newest[:size_bytes]
        self._is_writing = True
        writing = asyncio.get_running_loop().run_in_executor(shared.thread, file.write, offset, data)
        writing.add_done_callback(partial(self._written, offset, data))

    def _store_late(self) -> None:
        self._timer = None
        self.store()

    def _written(self, offset: int, data: bytearray, writing: asyncio.Future[None]) -> None:
        """Finish a write to the file. After a failure, the bytes return to memory, and the file is not written to again."""
        error = writing.exception()
        if self._file is None:  # The backlog was closed during the write.
            return
        self._is_writing = False
        if error is None:
            self._file.unread.add(offset, len(data))
            self._count_memory(-len(data))
        else:
            self._shared.warn(f"{error}: check the disk of $TMPDIR")
            self._has_write_failed = True
            self._newest[:0] = data
        self.store()
        self._shared.wake(1)
        self.proceed()

    # --- to the client ----------------------------------------------------------------------------------------------------------

    def take(self) -> bytes:
        """Remove and return the oldest bytes. Raises OSError.

        Return b"" if there are none, or if the I/O thread is still reading or writing them. `proceed` is called when it has
        finished.
        """
        if self._reading is not None:
            if not self._reading.done():
                return b""
            piece = self._reading.result()
            self._reading = None
        elif self._file is not None and self._file.unread:
            self._begin_reading(self._file)
            return b""
        elif self._is_writing:
            return b""
        else:
            self._close_file()
            piece = bytes(memoryview(self._newest)[:PIECE_BYTES])
            del self._newest[:PIECE_BYTES]
        self.size_bytes -= len(piece)
        self._count_memory(-len(piece))
        self._postpone_file(len(piece))
        return piece

    def _postpone_file(self, taken_bytes: int) -> None:
        """Postpone the use of the file by the time that a fast client needs for the bytes that this one has taken."""
        machine = self._shared.machine
        now_s = machine.now_s()
        until_s = max(self._postponed_until_s, now_s) + taken_bytes / FAST_BYTES_PER_S
        self._postponed_until_s = min(until_s, now_s + machine.postponed_s_max)

    def _begin_reading(self, file: _File) -> None:
        offset, size_bytes = file.unread.take(PIECE_BYTES)
        self._count_memory(size_bytes)
        self._reading = asyncio.get_running_loop().run_in_executor(self._shared.thread, file.read, offset, size_bytes)
        self._reading.add_done_callback(lambda _: self.proceed())
        file.free.add(offset, size_bytes)  # This is safe, because the thread does this read before any later write.
        self.store()

    def _close_file(self) -> None:
        file = self._file
        self._file = None
        if file is not None:
            self._shared.disk_bytes -= file.size_bytes
            self._shared.files -= 1
            self._shared.thread.submit(file.close)

    def close(self) -> None:
        """Drop the bytes that are left."""
        self._proceed = None
        self._shared.waiting.pop(self, None)
        self._count_memory(-self.memory_bytes)
        self._newest.clear()
        if self._timer is not None:
            self._timer.cancel()
        if self._reading is not None:
            self._reading.cancel()
        self._close_file()
