"""Packs a volume into a gzipped tar file, or unpacks one into an empty volume. The runner starts it as the volume's user.

    python -m loggos.fleet.volumes.archive pack|unpack ARCHIVE DIRECTORY [PATH ...]

packer.py describes how a copy of one moment is made while the volume's task keeps running.
"""

from __future__ import annotations

import gzip
import os
import resource
import sys
import tarfile
import zlib
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import IO

from loggos.base.disk_ladder import DiskLadder
from loggos.fleet.runner.pausing import Pauser
from loggos.fleet.volumes.file_states import Scanner
from loggos.fleet.volumes.packer import pack
from loggos.fleet.volumes.spool import CHUNK_BYTES


def _check_space(target: IO[bytes]) -> None:
    disk = os.fstatvfs(target.fileno())
    if disk.f_bavail * disk.f_frsize < DiskLadder.of(disk.f_blocks * disk.f_frsize).unpacking:
        raise ValueError("the node's disk is too full for the copy: free some space")


def _copy_with_holes(source: IO[bytes], target: IO[bytes]) -> None:
    """Skip the chunks of zeros, because a sparse file can be larger than the disk."""
    while chunk := source.read(CHUNK_BYTES):
        if chunk == bytes(len(chunk)):
            target.seek(len(chunk), os.SEEK_CUR)
        else:
            target.write(chunk)
    target.truncate()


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
                (top / name).mkdir(exist_ok=is_top or name in directories)
                directories[name] = entry
            elif entry.issym():
                (top / name).symlink_to(entry.linkname)
            elif source := members.extractfile(entry):
                with (top / name).open("xb") as file:
                    _check_space(file)
                    _copy_with_holes(source, file)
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
            with suppress(ValueError):  # The snapshot of each SQLite database holds three descriptors.
                resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
            pack(Path(sys.argv[2]), Scanner(Path(sys.argv[3]), sys.argv[4:]), Pauser.inherited(os.environ))
        else:
            unpack(Path(sys.argv[2]), Path(sys.argv[3]))
    except (OSError, ValueError, EOFError, tarfile.TarError, zlib.error) as failure:
        sys.exit(str(failure))
