"""The volumes of one runner: directories that outlive tasks, each named by its key (docs/decisions/fleet.md).

Only `create` makes a volume, and only `delete` removes one, so a task never starts on an empty directory by accident.

The supervisor gives a volume to one task until that has ended (F7). That is enough while the shim or the runner lives, since both
are subreapers. If both are killed on a host without cgroups, a daemon survives that may have closed every descriptor and
overwritten its variables, as PostgreSQL does. So the processes of a task with volumes carry a mark, and a runner starts only once
no process has its mark. The mark is the value of RLIMIT_LOCKS, which is inherited, is shown in /proc, and limits nothing.

Volumes are kept private by mounts and not by file owners, so a removed application's user ids can be reused while its volumes
remain.
"""

from __future__ import annotations

import os
import resource
import signal
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from loggos.fleet.runner.interface import VolumeUsage
from loggos.fleet.runner.kernel import IS_LINUX
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.processes import read_proc, read_process, send_signal
from loggos.fleet.runner.settings import BLOCK_IDS
from loggos.fleet.runner.trees import STEP_FILES, removal_steps, sync_directory, walk

PARTIAL: Final = ".partial"  # follows the key of a volume that is being filled
REST_MS: Final = 500  # from one measurement of a volume to the next, for each STEP_FILES files, which take a few ms
_RLIMIT_LOCKS: Final = 10
_DELETED: Final = ".deleted-"  # begins the name of a volume whose files are being removed


class Volumes:
    """Creates, measures and deletes volumes. Long work is done in steps, by `advance`. Methods raise OSError or ValueError."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._used_bytes: dict[str, int] = {}
        self._due_ms: dict[str, int] = {}
        self._work = {path.name: removal_steps(path) for path in layout.volumes.glob(f"{_DELETED}*")}

    @property
    def is_busy(self) -> bool:
        """Whether `advance` has work left."""
        return bool(self._work)

    def create(self, key: str) -> None:
        """Create a volume durably, unless it exists."""
        self._layout.volumes.mkdir(mode=0o700, exist_ok=True)
        self._layout.volume(key).mkdir(mode=0o755, exist_ok=True)  # a container may have several users
        for directory in (self._layout.volume(key), self._layout.volumes, self._layout.root):
            sync_directory(directory)

    def complete(self, key: str) -> None:
        """Give a volume that was filled its key."""
        self._layout.volume(key + PARTIAL).rename(self._layout.volume(key))
        sync_directory(self._layout.volumes)

    def delete(self, key: str) -> None:
        """Delete a volume durably, if it exists. The rename comes first, so that a crash leaves all of it or nothing."""
        path = self._layout.volume(key)
        if os.path.lexists(path):
            name = _DELETED + os.urandom(8).hex()
            self._work[name] = removal_steps(path.rename(path.with_name(name)))
            self._work.pop(key, None)
            self._used_bytes.pop(key, None)
            self._due_ms.pop(key, None)
            sync_directory(path.parent)

    def usage(self, now_ms: int) -> list[VolumeUsage]:
        """Return all volumes, and measure those that are due. One with many files has the size of its last measurement."""
        found = []
        for key in self._layout.volume_keys():
            if now_ms >= self._due_ms.get(key, 0):
                self._work.setdefault(key, self._measuring_steps(self._layout.volumes / key, now_ms))
                self._step(key)
            disk = os.statvfs(self._layout.volumes / key)
            found.append(VolumeUsage(key, self._used_bytes.get(key), disk.f_bavail * disk.f_frsize))
        return found

    def advance(self) -> None:
        """Do one bounded step of the oldest work."""
        if self._work:
            self._step(next(iter(self._work)))

    def _step(self, name: str) -> None:
        try:
            next(self._work[name])
        except StopIteration:
            del self._work[name]

    def _measuring_steps(self, path: Path, began_ms: int) -> Iterator[None]:
        total = count = 0
        for count, (_, _, status) in enumerate(walk(path), 1):
            total += status.st_blocks * 512
            if count % STEP_FILES == 0:
                yield
        self._used_bytes[path.name] = total
        self._due_ms[path.name] = began_ms + count // STEP_FILES * REST_MS


def give_to_block(top: Path, first: int) -> None:
    """Move a volume's files into the block of ids that begins at `first`. An application that returns may have another block."""
    owner = top.lstat().st_uid
    former = owner - owner % BLOCK_IDS
    if former == first:
        return
    for directory, name, status in walk(top):  # `top` comes last, so an interrupted change is repeated
        if status.st_uid == owner or (former and status.st_uid in range(former, former + BLOCK_IDS)):
            uid, gid = (first + number % BLOCK_IDS for number in (status.st_uid, status.st_gid))
            os.chown(name, uid, gid, dir_fd=directory, follow_symlinks=False)


def give_to_user(top: Path, uid: int, gid: int) -> None:
    """Give a user those files of a tree that belong to the owner of its top."""
    owner = top.lstat().st_uid
    if owner == uid:
        return
    for directory, name, status in walk(top):
        if status.st_uid == owner:
            os.chown(name, uid, gid, dir_fd=directory, follow_symlinks=False)


def _mark_of(layout: Layout) -> int:
    identity = layout.volumes.stat()
    return 1 << 62 | (zlib.crc32(b"%d" % identity.st_dev) << 30 ^ identity.st_ino) % (1 << 62)


def mark_process(layout: Layout) -> None:
    """Mark the caller and all its later descendants as users of this runner's volumes."""
    if IS_LINUX:
        resource.setrlimit(_RLIMIT_LOCKS, (_mark_of(layout), resource.getrlimit(_RLIMIT_LOCKS)[1]))


def kill_marked(layout: Layout) -> bool:
    """Kill the processes that an earlier runner has marked, and return whether there was any."""
    if not IS_LINUX or not layout.volumes.exists():
        return False
    mark = b" %d " % _mark_of(layout)
    pids = [int(name) for name in os.listdir("/proc") if name.isdigit()]
    living = [process for process in map(read_process, pids) if process]
    marked = [process for process in living if not process.has_exited and mark in read_proc(f"/proc/{process.pid}/limits")]
    for process in marked:
        send_signal(process, signal.SIGKILL)
    return bool(marked)
