"""Packs a build's result or an environment into a compressed tar archive, and unpacks it with its modes, times and links.

Such a tree may have a hundred thousand files, so each gets as few system calls as possible, and none is synced.
"""

from __future__ import annotations

import os
import stat
import sys
import tarfile
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from loggos.base.errors import InputError
from loggos.fleet.code.archive import require_free_space

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

CHUNK_BYTES: Final = 1 << 20
CHECK_BYTES: Final = 64 << 20  # are unpacked between two looks at the free space
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"


def _is_package(name: str) -> bool:
    return "/node_modules/" in f"/{name}/"


def _entries(folder: str, prefix: str = "") -> Iterator[tuple[str, os.DirEntry[str]]]:
    with os.scandir(folder) as found:
        entries = list(found)
    for entry in entries:
        yield prefix + entry.name, entry
        if entry.is_dir(follow_symlinks=False):
            yield from _entries(entry.path, f"{prefix}{entry.name}/")


def make_movable(folder: Path) -> int:
    """Make a folder equal to what unpacking it anywhere gives, and return its size.

    Its own links become relative, its folders writable and its times whole seconds. Sockets and pipes are removed.
    """
    size_bytes = 0
    for _, entry in _entries(str(folder)):
        status = entry.stat(follow_symlinks=False)
        size_bytes += status.st_size
        if stat.S_ISLNK(status.st_mode):
            if (target := Path(os.readlink(entry.path))).is_relative_to(folder):
                os.unlink(entry.path)
                os.symlink(os.path.relpath(target, os.path.dirname(entry.path)), entry.path)
        elif stat.S_ISDIR(status.st_mode):
            if ~status.st_mode & stat.S_IRWXU:
                os.chmod(entry.path, status.st_mode | stat.S_IRWXU)
        elif stat.S_ISREG(status.st_mode):  # Servers derive a file's ETag from its time.
            os.utime(entry.path, (int(status.st_mtime),) * 2)
        else:
            os.unlink(entry.path)
    return size_bytes


def pack_tree(folder: Path, file: IO[bytes], is_wanted: Callable[[str], bool] = lambda _: True) -> None:
    """Write a folder to an open file. Node's packages come last, so that a reader of the rest can stop early."""
    entries = sorted(_entries(str(folder)), key=lambda each: (_is_package(each[0]), each[0]))
    require_free_space(folder, 0)
    with (
        zstd.ZstdFile(file, "w", level=1) as stream,
        tarfile.open(fileobj=stream, mode="w:", format=tarfile.GNU_FORMAT, encoding="utf-8") as archive,
    ):
        for name, entry in entries:
            with suppress(FileNotFoundError):  # A running task was writing bytecode.
                if is_wanted(name):
                    _add(archive, name, entry)
    file.flush()


def _add(archive: tarfile.TarFile, name: str, entry: os.DirEntry[str]) -> None:
    header = tarfile.TarInfo(name)
    if entry.is_symlink():
        header.type, header.linkname = tarfile.SYMTYPE, os.readlink(entry.path)
        archive.addfile(header)
    elif entry.is_dir():
        header.type, header.mode = tarfile.DIRTYPE, entry.stat().st_mode & 0o777
        archive.addfile(header)
    elif entry.is_file():
        with open(entry.path, "rb", buffering=0) as content:
            status = os.fstat(content.fileno())
            header.size, header.mode, header.mtime = status.st_size, status.st_mode & 0o777, int(status.st_mtime)
            archive.addfile(header, content)


@contextmanager
def _opened(file: IO[bytes]) -> Iterator[tarfile.TarFile]:
    file.seek(0)
    is_compressed = file.read(len(_ZSTD_MAGIC)) == _ZSTD_MAGIC
    file.seek(0)
    try:
        with tarfile.open(fileobj=zstd.ZstdFile(file) if is_compressed else file, mode="r:", encoding="utf-8") as archive:
            yield archive
    except (tarfile.TarError, zstd.ZstdError, EOFError) as error:
        raise InputError(f"the stored files are not a valid archive ({error}): apply with --rebuild") from None


def unpack_tree(file: IO[bytes], folder: Path) -> None:
    """Unpack what `pack_tree` has written, over any files of the same names. Links come last, so none is written through."""
    links = []
    unchecked_bytes = CHECK_BYTES
    with _opened(file) as archive:
        for header in archive:
            if header.name.startswith("/") or ".." in header.name.split("/"):
                raise InputError(f"the stored files have the unsafe name {header.name!r}: apply with --rebuild")
            path = f"{folder}/{header.name}"
            if header.issym():
                links.append((header.linkname, path))
            elif header.isdir():
                with suppress(FileExistsError):
                    os.mkdir(path, header.mode | stat.S_IRWXU)
            elif header.isreg():
                if (unchecked_bytes := unchecked_bytes + header.size) >= CHECK_BYTES:
                    require_free_space(folder, header.size)
                    unchecked_bytes = 0
                _extract(archive, header, path)
    for target, path in links:
        Path(path).unlink(missing_ok=True)
        os.symlink(target, path)


def _extract(archive: tarfile.TarFile, header: tarfile.TarInfo, path: str) -> None:
    """The archive's stream is at the member's content, directly after its header was read."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, header.mode), "wb") as target:
        for offset in range(0, header.size, CHUNK_BYTES):
            target.write(archive.fileobj.read(min(CHUNK_BYTES, header.size - offset)))
    os.utime(path, (header.mtime, header.mtime))


def regular_files(file: IO[bytes]) -> Generator[tuple[tarfile.TarInfo, IO[bytes]], None, None]:
    """Yield the files of a build or of uploaded code, apart from Node's packages. Their names are not checked."""
    with _opened(file) as archive:
        for header in archive:
            if _is_package(header.name):
                if archive.fileobj is not file:
                    return
            elif header.isreg() and (content := archive.extractfile(header)):
                yield header, content
