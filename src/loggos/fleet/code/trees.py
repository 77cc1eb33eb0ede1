"""Packs a build's result or an environment into a compressed tar archive, and unpacks it with its modes, times and links.

A tree is packed on one node, and unpacked for each replica on any node. "Node's packages" are those of Node.js, in node_modules.

Such a tree may have a hundred thousand files, so each gets as few system calls as possible, and none is synced.
"""

from __future__ import annotations

import io
import os
import re
import stat
import struct
import tarfile
from collections.abc import Callable, Generator, Iterator
from compression import zstd
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from loggos.base.errors import InputError
from loggos.fleet.code.archive import require_free_space

CHUNK_BYTES: Final = 1 << 20
CHECK_BYTES: Final = 64 << 20  # This much is unpacked between two checks of the free space.
_HEADER: Final = struct.Struct("100s8s16x12s12s8xc100s255x")  # of a tar member: name, mode, size, time, type and link
_END: Final = bytes(tarfile.BLOCKSIZE)  # A block of zeros ends a tar archive.
_OCTAL_MAX: Final = 8**11 - 1  # the largest size or time that fits a header
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_WORKERS: Final = zstd.CompressionParameter.nb_workers  # One compresses while Python reads, if the library has threads.
_COMPRESSION: Final[dict[int, int]] = {zstd.CompressionParameter.compression_level: 1, _WORKERS: min(1, _WORKERS.bounds()[1])}
_NODE_PATH: Final = re.compile(rb'(?m)^ *export NODE_PATH=".*')


def _is_package(name: str) -> bool:
    return "/node_modules/" in f"/{name}/"


def _entries(folder: str, prefix: str = "") -> Iterator[tuple[str, os.DirEntry[str]]]:
    """Yield everything below a folder, each with its relative path. Links are not followed."""
    with os.scandir(folder) as found:
        entries = list(found)
    for entry in entries:
        yield prefix + entry.name, entry
        if entry.is_dir(follow_symlinks=False):
            yield from _entries(entry.path, f"{prefix}{entry.name}/")


def make_movable(folder: Path) -> int:
    """Make a folder equal to what unpacking it anywhere gives, and return its size.

    Links into the folder and pnpm's commands become relative, folders writable, and times whole seconds. Sockets and pipes are
    removed.
    """
    size_bytes = 0
    for _, entry in _entries(str(folder)):
        status = entry.stat(follow_symlinks=False)
        size_bytes += status.st_size
        if stat.S_ISLNK(status.st_mode):
            target = Path(os.readlink(entry.path))
            if target.is_relative_to(folder):
                os.unlink(entry.path)
                os.symlink(os.path.relpath(target, os.path.dirname(entry.path)), entry.path)
        elif stat.S_ISDIR(status.st_mode):
            if ~status.st_mode & stat.S_IRWXU:
                os.chmod(entry.path, status.st_mode | stat.S_IRWXU)
        elif stat.S_ISREG(status.st_mode):
            if entry.path.endswith(f"/node_modules/.bin/{entry.name}") and status.st_size < CHUNK_BYTES:
                _make_command_movable(Path(entry.path), folder)
            mtime_s = int(status.st_mtime)
            os.utime(entry.path, (mtime_s, mtime_s))  # Servers derive a file's ETag from its time.
        else:
            os.unlink(entry.path)
    return size_bytes


def _make_command_movable(command: Path, folder: Path) -> None:
    """Replace the absolute path of `folder` in one of pnpm's launch scripts by a path relative to the script.

    The scripts put the folder of the build into NODE_PATH, so a replica in any other folder would not find those packages.
    """
    script = command.read_bytes()
    relative = os.fsencode(f"$basedir/{os.path.relpath(folder, command.parent)}/")
    movable = _NODE_PATH.sub(lambda line: line[0].replace(bytes(folder) + b"/", relative), script)
    if movable != script and b"\nbasedir=" in script:
        command.write_bytes(movable)


def pack_tree(folder: Path, file: IO[bytes], is_wanted: Callable[[str], bool] = lambda _: True) -> None:
    """Write a folder to an open file. Node's packages come last, so that a reader of the rest can stop early."""
    entries = dict(_entries(str(folder)))
    names = sorted(entries, key=lambda name: (_is_package(name), name))
    require_free_space(folder, 0)
    with (
        io.BufferedWriter(zstd.ZstdFile(file, "w", options=_COMPRESSION), CHUNK_BYTES) as stream,
        tarfile.open(fileobj=stream, mode="w:", format=tarfile.GNU_FORMAT, encoding="utf-8") as archive,
    ):
        for name in names:
            with suppress(FileNotFoundError):  # A running task was writing bytecode.
                if is_wanted(name):
                    _add(archive, name, entries[name])
    file.flush()


def _add(archive: tarfile.TarFile, name: str, entry: os.DirEntry[str]) -> None:
    """Add a link, a folder or a regular file to the archive, without its owner. Anything else is skipped."""
    header = tarfile.TarInfo(name)
    if entry.is_symlink():
        header.type = tarfile.SYMTYPE
        header.linkname = os.readlink(entry.path)
        archive.addfile(header)
    elif entry.is_dir():
        header.type = tarfile.DIRTYPE
        header.mode = entry.stat().st_mode & 0o777
        archive.addfile(header)
    elif entry.is_file():
        with open(entry.path, "rb", buffering=0) as content:
            status = os.fstat(content.fileno())
            if status.st_size > _OCTAL_MAX:
                raise InputError(f"{name} has 8 GiB or more, which is too large to be stored")
            header.size = status.st_size
            header.mode = status.st_mode & 0o777
            header.mtime = min(max(int(status.st_mtime), 0), _OCTAL_MAX)
            archive.addfile(header, content)


@contextmanager
def _naming_damage() -> Iterator[None]:
    """Turn the errors of reading a damaged archive into an InputError that says what to do."""
    try:
        yield
    except (tarfile.TarError, zstd.ZstdError, EOFError, ValueError, struct.error) as error:
        raise InputError(f"the stored files are not a valid archive ({error}): apply with --rebuild") from None


def _headers(stream: IO[bytes]) -> Iterator[tuple[bytes, bytes, int, int, int, bytes]]:
    """Yield each member's type, name, mode, size, time and link. The caller reads its content.

    The headers are parsed here because `tarfile` would double a replica's start time. Only what `pack_tree` writes is supported.
    """
    long: dict[bytes, bytes] = {}  # GNU tar writes a long name or link as a member of its own, before the one that it belongs to
    while (block := stream.read(tarfile.BLOCKSIZE)) != _END:
        name, mode, size, mtime, kind, link = (field.partition(b"\0")[0] for field in _HEADER.unpack(block))
        size_bytes = int(size, 8)
        if kind in (tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK):
            long[kind] = stream.read(size_bytes).rstrip(b"\0")
        else:
            name = long.pop(tarfile.GNUTYPE_LONGNAME, name)
            link = long.pop(tarfile.GNUTYPE_LONGLINK, link)
            yield kind, name, int(mode, 8), size_bytes, int(mtime, 8), link
        stream.read(-size_bytes % tarfile.BLOCKSIZE)  # the padding


def unpack_tree(file: IO[bytes], folder: Path) -> None:
    """Unpack what `pack_tree` has written, over any files of the same names. Links come last, so none is written through."""
    links = []
    unchecked_bytes = CHECK_BYTES
    file.seek(0)
    with _naming_damage(), io.BufferedReader(zstd.ZstdFile(file), CHUNK_BYTES) as stream:
        for kind, name, mode, size_bytes, mtime_s, link in _headers(stream):
            if b".." in name.split(b"/"):
                raise ValueError(f"it has the name {name!r}")
            path = b"%b/%b" % (bytes(folder), name)
            if kind == tarfile.SYMTYPE:
                links.append((link, path))
            elif kind == tarfile.DIRTYPE:
                with suppress(FileExistsError):
                    os.mkdir(path, mode | stat.S_IRWXU)
            else:
                unchecked_bytes += size_bytes
                if unchecked_bytes >= CHECK_BYTES:
                    require_free_space(folder, size_bytes)
                    unchecked_bytes = 0
                _extract(stream, path, mode, size_bytes, mtime_s)
    for link, path in links:
        with suppress(FileNotFoundError):
            os.unlink(path)
        os.symlink(link, path)


def _extract(stream: IO[bytes], path: bytes, mode: int, size_bytes: int, mtime_s: int) -> None:
    target = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, mode)
    try:
        for offset in range(0, size_bytes, CHUNK_BYTES):
            chunk = stream.read(min(CHUNK_BYTES, size_bytes - offset))
            while chunk:
                chunk = chunk[os.write(target, chunk) :]
        os.utime(target, (mtime_s, mtime_s))
    finally:
        os.close(target)


def regular_files(file: IO[bytes]) -> Generator[tuple[tarfile.TarInfo, IO[bytes]]]:
    """Yield the files of a build or of uploaded code, apart from Node's packages. Their names are not checked."""
    file.seek(0)
    # A build is compressed with zstd, while uploaded code is a plain tar archive.
    is_build = file.read(len(_ZSTD_MAGIC)) == _ZSTD_MAGIC
    file.seek(0)
    stream = zstd.ZstdFile(file) if is_build else file
    with _naming_damage(), tarfile.open(fileobj=stream, mode="r:", encoding="utf-8") as archive:
        for header in archive:
            if _is_package(header.name):
                if is_build:  # `pack_tree` writes the packages last
                    return
            elif header.isreg():
                content = archive.extractfile(header)
                if content:
                    yield header, content
