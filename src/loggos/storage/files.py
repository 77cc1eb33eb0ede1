"""Small things that journal, snapshots and identity share over the Disk port: reading a whole file, zeros, atomic replacement.

Knows no format.
"""

from __future__ import annotations

import mmap
from contextlib import suppress
from typing import Final

from loggos.base.errors import DamageError, OutOfSpaceError, StorageError
from loggos.base.interfaces import Disk, File
from loggos.base.limits import JOURNAL_FILL_BYTES

_ZEROS: Final = bytes(JOURNAL_FILL_BYTES)

Contents = bytes | mmap.mmap  # of a file


def is_zero(data: Contents, start: int = 0) -> bool:
    """Are all bytes from `start` on zeros?"""
    pieces = (data[at : at + JOURNAL_FILL_BYTES] for at in range(start, len(data), JOURNAL_FILL_BYTES))
    return all(piece.count(0) == len(piece) for piece in pieces)


def end_of_data(data: Contents) -> int:
    """The offset after the last byte that is not zero."""
    for end in range(len(data), 0, -JOURNAL_FILL_BYTES):
        start = max(0, end - JOURNAL_FILL_BYTES)
        if found := len(data[start:end].rstrip(b"\0")):
            return start + found
    return 0


async def read_exactly(file: File, offset: int, size_bytes: int) -> bytes:
    """`size_bytes` from `offset`. DamageError where the disk cannot give them (a latent sector error, a file cut short)."""
    try:
        data = await file.read(offset, size_bytes)
    except StorageError as error:
        raise DamageError(file.path, offset, f"cannot be read: {error}") from error
    if len(data) != size_bytes:
        raise DamageError(file.path, offset + len(data), "the file ends here")
    return data


async def read_whole(disk: Disk, path: str) -> bytes:
    """A file's bytes. FileNotFoundError; DamageError where it cannot be read."""
    file = await disk.open(path)
    try:
        return await read_exactly(file, 0, await file.size())
    finally:
        await file.close()


async def read_sparse(disk: Disk, path: str) -> Contents:
    """The same of a large file that may be zeros for the most part: where it is, no memory is taken, and all is given back once
    nobody holds it."""
    file = await disk.open(path)
    try:
        size_bytes = await file.size()
        if size_bytes <= JOURNAL_FILL_BYTES:
            return await read_exactly(file, 0, size_bytes)
        contents = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE)
        for start in range(0, size_bytes, JOURNAL_FILL_BYTES):
            piece = await read_exactly(file, start, min(JOURNAL_FILL_BYTES, size_bytes - start))
            if not is_zero(piece):
                contents[start : start + len(piece)] = piece
        return contents
    finally:
        await file.close()


def release_pages(contents: Contents, end: int) -> None:
    """Give back the memory of what lies before `end`, which nobody reads again."""
    pages = end // mmap.PAGESIZE * mmap.PAGESIZE
    if pages and isinstance(contents, mmap.mmap):
        contents.madvise(mmap.MADV_DONTNEED, 0, pages)


async def fill_with_zeros(file: File, start: int, end: int) -> None:
    """Write zeros over [start, end), a piece at a time, without syncing."""
    for offset in range(start, end, JOURNAL_FILL_BYTES):
        size_bytes = min(JOURNAL_FILL_BYTES, end - offset)
        await file.write(offset, [memoryview(_ZEROS)[:size_bytes]])


async def make_directory(disk: Disk, directory: str) -> None:
    """A directory whose name is durable. `directory` lies in the data directory itself."""
    await disk.make_directory(directory)
    await disk.sync_dir("")


async def remove(disk: Disk, path: str) -> None:
    """A file that is not needed any more. Somebody else (a cleaner of temporary directories) may have been faster."""
    with suppress(FileNotFoundError):
        await disk.remove(path)


async def write_new(disk: Disk, path: str, data: bytes) -> None:
    """A new file with its contents synced; its name is not. On a full disk nothing is left."""
    file = await disk.open(path, create=True)
    try:
        await file.write(0, [data])
        await file.sync()
    except OutOfSpaceError:
        await disk.remove(path)
        raise
    finally:
        await file.close()
