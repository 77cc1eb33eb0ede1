"""Packs a volume into a gzipped tar file, or unpacks one into an empty volume. The runner starts it as the volume's user.

    python -m loggos.fleet.volumes.archive pack|unpack ARCHIVE DIRECTORY [PATH ...]

The volume's task keeps running, so a copy is complete only if it has the files as they were at one moment. No file may appear,
vanish or change during the read. That moment is a scan of the sizes. Each file is read before it and after it, because times do
not show a write through mmap, or one inside a file that also grows.

A file may grow, like a log, since the copy then has its earlier state. If several grow, two equal scans must show that their
sizes belong to one moment.
"""

from __future__ import annotations

import gzip
import os
import shutil
import stat
import sys
import tarfile
import time
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path, PurePosixPath
from typing import IO, Final, NamedTuple, cast

from loggos.base.disk_ladder import DiskLadder
from loggos.protocols.api.released_errors import FILES_CHANGED

ATTEMPTS: Final = 3
PAUSE_S: Final = 0.1  # before the second attempt, and twice that before the third
CHUNK_BYTES: Final = 1 << 20
ENDING_BYTES: Final = 4_096
_VANISHED: Final = (FileNotFoundError, IsADirectoryError, NotADirectoryError)

Entries = Callable[[Path], Iterator[Path]]


class ChangedError(ValueError):
    """Files have changed in every attempt. The archive has the last one."""


class _State(NamedTuple):
    inode: int
    mode: int
    size: int
    mtime_ns: int
    ending: int = 0  # the checksum of a file's last bytes, which an append keeps and a longer rewrite does not

    def extends(self, earlier: _State) -> bool:
        """A file that was empty does not count, because that is how a rewrite in place begins."""
        is_same_file = stat.S_ISREG(self.mode) and (self.inode, self.mode) == (earlier.inode, earlier.mode)
        return is_same_file and self.size > earlier.size > 0


def _state_of(status: os.stat_result) -> _State:
    return _State(status.st_ino, status.st_mode, status.st_size, status.st_mtime_ns)


def _entries(top: Path) -> Iterator[Path]:
    """Yield `top` and everything below it, parents first."""

    def fail(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError | NotADirectoryError):
            raise error

    yield top
    for parent, directories, files in os.walk(top, onerror=fail):
        yield from (Path(parent, name) for name in sorted([*directories, *files]))


def _check_space(target: IO[bytes]) -> None:
    disk = os.fstatvfs(target.fileno())
    if disk.f_bavail * disk.f_frsize < DiskLadder.of(disk.f_blocks * disk.f_frsize).unpacking:
        raise ValueError("the node's disk is too full for the copy: free some space")


def _ending(path: Path, size: int) -> int:
    with suppress(*_VANISHED), path.open("rb", buffering=0) as file:
        return zlib.crc32(os.pread(file.fileno(), min(size, ENDING_BYTES), max(size - ENDING_BYTES, 0)))
    return -1


def _selected(top: Path, paths: Sequence[str], entries: Entries) -> Iterator[Path]:
    """Yield the named paths, with the directories above them and everything below them."""
    for name in paths or ["."]:
        path = top / name
        if not path.exists() or not path.is_relative_to(top) or path.resolve() != top.resolve() / name:
            raise ValueError(f"{name!r} of backup_paths is not a file or directory in the volume: have the command write it")
        yield from (top / parent for parent in reversed(Path(name).parents))
        yield from entries(path)


def _scan(top: Path, paths: Sequence[str], entries: Entries) -> dict[str, _State]:
    """Return the state of each file, directory and link by its name, parents first."""
    states = {}
    for path in _selected(top, paths, entries):
        with suppress(FileNotFoundError):
            status = path.lstat()
            name = str(path.relative_to(top))
            if stat.S_ISDIR(status.st_mode):  # its time also changes with files that are not copied
                states[name] = _State(status.st_ino, status.st_mode, 0, 0)
            elif stat.S_ISREG(status.st_mode):
                states[name] = _state_of(status)._replace(ending=_ending(path, status.st_size))
            elif stat.S_ISLNK(status.st_mode):
                states[name] = _state_of(status)
    return states


def _write_entry(output: IO[bytes], top: Path, name: str, state: _State, checked_bytes: int) -> int:
    """Write a file, directory or link, and return the checksum of its first bytes. Raises _VANISHED before it writes anything."""
    path = top / name
    status = path.lstat()
    if stat.S_IFMT(status.st_mode) != stat.S_IFMT(state.mode):
        raise FileNotFoundError(name)
    entry = tarfile.TarInfo(name)
    entry.mode = stat.S_IMODE(status.st_mode)
    entry.mtime = int(status.st_mtime)
    if os.geteuid() == 0:  # only a container has several users
        entry.uid = status.st_uid
        entry.gid = status.st_gid
    if not stat.S_ISREG(status.st_mode):
        entry.type = tarfile.SYMTYPE if stat.S_ISLNK(status.st_mode) else tarfile.DIRTYPE
        entry.linkname = os.readlink(path) if entry.issym() else ""
        output.write(entry.tobuf())
        return 0
    checksum = 0
    with path.open("rb") as file:
        now = _state_of(os.fstat(file.fileno()))
        entry.size = state.size if now.extends(state) else now.size  # a replaced file stays whole, in case this attempt is kept
        output.write(entry.tobuf())
        for offset in range(0, entry.size, CHUNK_BYTES):
            _check_space(output)
            size = min(CHUNK_BYTES, entry.size - offset)
            chunk = file.read(size).ljust(size, b"\0")  # the header has promised this size
            output.write(chunk)
            checksum = zlib.crc32(chunk[: max(checked_bytes - offset, 0)], checksum)
    output.write(bytes(-entry.size % tarfile.BLOCKSIZE))
    return checksum


def _checksum(path: Path, size: int) -> int:
    """Return the checksum of a file's first `size` bytes, or -1 if it lacks those."""
    checksum = 0
    with suppress(*_VANISHED), path.open("rb") as file:
        while size:
            chunk = file.read(min(CHUNK_BYTES, size))
            if not chunk:
                break
            checksum = zlib.crc32(chunk, checksum)
            size -= len(chunk)
    return -1 if size else checksum


def _changes(top: Path, earlier: dict[str, _State], later: dict[str, _State]) -> dict[str, bool]:
    """Return the names that differ between two scans, each with whether it has only grown at its end."""

    def has_grown(name: str) -> bool:
        is_longer = name in earlier and name in later and later[name].extends(earlier[name])
        return is_longer and _ending(top / name, earlier[name].size) == earlier[name].ending

    return {name: has_grown(name) for name in earlier.keys() | later.keys() if earlier.get(name) != later.get(name)}


def _try_packing(archive: Path, top: Path, scan: Callable[[], dict[str, _State]]) -> list[str]:
    """Write the archive, and return the names whose changes have spoilt it. It can be unpacked in any case."""
    first = scan()
    expected = {name: _checksum(top / name, state.size) for name, state in first.items() if stat.S_ISREG(state.mode)}
    moment = scan()
    was_still = scan() == moment
    checksums: dict[str, int] = {}
    with gzip.open(archive, "wb", compresslevel=1) as output:
        for name, state in moment.items():
            parent = os.path.dirname(name) or "."
            if name == "." or (parent in checksums and stat.S_ISDIR(moment[parent].mode)):
                with suppress(*_VANISHED):
                    checksums[name] = _write_entry(cast(IO[bytes], output), top, name, state, first.get(name, state).size)
        output.write(bytes(2 * tarfile.BLOCKSIZE))
    spoilt = [name for name in moment if checksums.get(name) != expected.get(name, 0)]
    changes = [*_changes(top, first, moment).items(), *_changes(top, moment, scan()).items()]
    spoilt += sorted(name for name, has_grown in changes if not has_grown)
    changed = sorted({name for name, _ in changes})
    return spoilt or ([] if was_still or len(changed) <= 1 else changed)


def pack(archive: Path, top: Path, entries: Entries = _entries, paths: Sequence[str] = ()) -> None:
    """Write a directory, or some `paths` in it, into an archive. Raises ChangedError if they keep changing.

    Sockets, pipes and devices are left out.
    """
    for attempt in range(ATTEMPTS):
        time.sleep(PAUSE_S * attempt)
        if not (changed := _try_packing(archive, top, partial(_scan, top, paths, entries))):
            return
    raise ChangedError(
        f"{FILES_CHANGED}, such as {changed[0]!r}, so the copy may be inconsistent: "
        "have the `backup` command write a file that nothing else changes, and name it in `backup_paths`"
    )


def _set_attributes(descriptor: int, entry: tarfile.TarInfo) -> None:
    if os.geteuid() == 0:
        os.chown(descriptor, entry.uid, entry.gid)
    os.chmod(descriptor, entry.mode & (0o3777 if entry.isdir() else 0o777))
    os.utime(descriptor, (entry.mtime, entry.mtime))
    os.fsync(descriptor)


def unpack(archive: Path, top: Path) -> None:
    """Fill an empty directory durably. An entry is created only in a directory of the archive, so none can lead out of it."""
    directories: dict[PurePosixPath, tarfile.TarInfo] = {}
    with gzip.open(archive) as stream, tarfile.open(fileobj=stream, mode="r|") as members:
        for entry in members:
            name = PurePosixPath(entry.name)
            is_top = not name.parts and entry.isdir()
            if not is_top and (name.parent not in directories or name.name == ".."):
                raise ValueError(f"the copy has a file outside its directories: {entry.name!r}")
            if entry.isdir():
                (top / name).mkdir(exist_ok=is_top)
                directories[name] = entry
            elif entry.issym():
                (top / name).symlink_to(entry.linkname)
            elif source := members.extractfile(entry):
                with (top / name).open("xb") as file:
                    _check_space(file)
                    shutil.copyfileobj(source, file, CHUNK_BYTES)
                    file.flush()
                    _set_attributes(file.fileno(), entry)
        while stream.read(CHUNK_BYTES):  # the checksum comes last
            pass
    for name, entry in reversed(directories.items()):
        descriptor = os.open(top / name, os.O_RDONLY)
        _set_attributes(descriptor, entry)
        os.close(descriptor)


if __name__ == "__main__":
    try:
        if sys.argv[1] == "pack":
            pack(Path(sys.argv[2]), Path(sys.argv[3]), paths=sys.argv[4:])
        else:
            unpack(Path(sys.argv[2]), Path(sys.argv[3]))
    except (OSError, ValueError, EOFError, tarfile.TarError, zlib.error) as failure:
        if sys.argv[1] == "pack" and not isinstance(failure, ChangedError):
            os.truncate(sys.argv[2], 0)  # so that no file's name in the message can make the agent keep it
        sys.exit(str(failure))
