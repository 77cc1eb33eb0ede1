"""Snapshot files. A snapshot consists of checksummed frames, and appears under its final name only when complete and durable.

    frame    magic 4s, header crc u32, then what that covers: body crc u32, length u32, slot u64, offset u64, number u32, kind u8,
             3 zeros; then the body, `length` bytes
    CHUNK    the caller's bytes
    FOOTER   version u16, chunks u32, bytes of all chunks u64, crc over all body crcs u32, then the caller's meta; ends the file

1. A snapshot is written under a temporary name, synced, and renamed to `snapshots/%016x.snap` (its slot); then the directory is
   synced. Only then is it committed, and only then may older snapshots and journal segments be removed. Temporary files left by a
   crash are removed at startup.
2. A snapshot is verified completely before it is returned, and each frame again when it is read. If the newest is corrupt, the
   previous one is used and reports that. A corrupt snapshot does not count among those that are kept.
3. SNAPSHOTS_KEPT snapshots are kept. Once there are that many, the journal may be truncated up to `oldest_slot`.
4. An empty file `%016x.received` marks a snapshot that came from a peer. The journal may hold entries below its slot that were
   never chosen, so a node must not start from an older snapshot and replay them.

Integers are big-endian and checksums are CRC-32C. Chunks and metadata are opaque.
"""

from __future__ import annotations

import asyncio
import re
import struct
from collections.abc import AsyncIterator
from typing import Final, NamedTuple, Self

from crc32c import crc32c

from loggos.base.errors import ConfigError, DamageError, OutOfSpaceError
from loggos.base.ids import Slot
from loggos.base.interfaces import Buffer, Disk, File
from loggos.storage import file_io

SNAPSHOTS_KEPT: Final = 2
SNAPSHOT_FRAME_BYTES_MAX: Final = 16 << 20  # one chunk of a snapshot: checked before it is allocated
SNAPSHOT_SYNC_BYTES: Final = 8 << 20  # a snapshot is synced each time this much is written, so that the last sync is short
DIRECTORY: Final = "snapshots"
FORMAT_VERSION: Final = 1
MAGIC: Final = b"LgS\xc1"
CHUNK: Final = 1
FOOTER: Final = 2

_START: Final = struct.Struct(">4sI")
_REST: Final = struct.Struct(">IIQQIB3x")
HEADER_BYTES: Final = _START.size + _REST.size
_FOOTER_BODY: Final = struct.Struct(">HIQI")
_CRC: Final = struct.Struct(">I")
_NAME: Final = re.compile(r"[0-9a-f]{16}\.snap")
_MARK_NAME: Final = re.compile(r"[0-9a-f]{16}\.received")


class _Header(NamedTuple):
    body_crc: int
    length: int
    slot: int
    offset: int
    number: int
    kind: int


def snapshot_path(slot: int) -> str:
    """Return the path of the snapshot that holds the state as of the log position `slot`."""
    return f"{DIRECTORY}/{slot:016x}.snap"


def _mark_path(slot: int) -> str:
    return f"{DIRECTORY}/{slot:016x}.received"


class SnapshotWriter:
    """Writes one snapshot. Get it from `SnapshotStore.begin`, and finish with `commit` or `abort`. A full disk aborts it."""

    def __init__(self, store: SnapshotStore, slot: Slot, path: str, file: File) -> None:
        self.slot = slot
        self._store = store
        self._path = path
        self._file = file
        self._offset = self._unsynced = self._count = self._total_bytes = self._crc = 0
        self._is_open = True

    async def add(self, chunk: Buffer) -> None:
        """Append one chunk of encoded state to the snapshot file.

        If the disk is full, the partial snapshot is removed and OutOfSpaceError is raised.
        """
        body_crc = crc32c(chunk)
        self._crc = crc32c(_CRC.pack(body_crc), self._crc)
        await self._write(CHUNK, body_crc, chunk)
        self._count += 1
        self._total_bytes += len(chunk)

    async def commit(self, meta: bytes) -> None:
        """Finish the snapshot with the metadata `meta`, make it durable under its final name, and delete surplus old ones."""
        body = _FOOTER_BODY.pack(FORMAT_VERSION, self._count, self._total_bytes, self._crc) + meta
        await self._write(FOOTER, crc32c(body), body)
        await self._sync()
        self._is_open = False
        await self._file.close()
        await self._store.publish(self._path, self.slot)

    async def abort(self) -> None:
        """Remove the partial snapshot. Does nothing after `commit` or `abort`."""
        if self._is_open:
            self._is_open = False
            await self._file.close()
            await file_io.remove(self._store.disk, self._path)

    async def _write(self, kind: int, body_crc: int, body: Buffer) -> None:
        assert self._is_open, "the snapshot was committed or aborted"
        assert len(body) <= SNAPSHOT_FRAME_BYTES_MAX, len(body)
        rest = _REST.pack(body_crc, len(body), self.slot, self._offset, self._count, kind)
        header = _START.pack(MAGIC, crc32c(rest)) + rest
        try:
            await self._file.write(self._offset, [header, body])
            self._offset += HEADER_BYTES + len(body)
            self._unsynced += HEADER_BYTES + len(body)
            if self._unsynced >= SNAPSHOT_SYNC_BYTES:
                await self._sync()
        except OutOfSpaceError:
            await self.abort()
            raise

    async def _sync(self) -> None:
        try:
            await self._file.sync()
        except OutOfSpaceError:
            await self.abort()
            raise
        self._unsynced = 0


class SnapshotReader:
    """A handle for reading one snapshot file whose checksums were verified: its metadata, and its state chunk by chunk."""

    def __init__(self, disk: Disk, slot: Slot, meta: bytes, size_bytes: int, skipped: tuple[DamageError, ...]) -> None:
        self.slot = slot
        self.meta = meta
        self.size_bytes = size_bytes
        self.skipped = skipped  # the errors of newer snapshots that are corrupt
        self._disk = disk

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the chunks of encoded state in the snapshot file in order, verifying the checksum of each."""
        file = await _open_snapshot(self._disk, self.slot)
        try:
            async for header, body in _frames(file, self.slot):
                if header.kind == CHUNK:
                    yield body
        finally:
            await file.close()


async def _open_snapshot(disk: Disk, slot: Slot) -> File:
    """Open a snapshot file. Raises DamageError if it has been removed."""
    try:
        return await disk.open(snapshot_path(slot))
    except FileNotFoundError:
        raise DamageError(snapshot_path(slot), 0, "the file is missing") from None


async def _frames(file: File, slot: Slot) -> AsyncIterator[tuple[_Header, bytes]]:
    """Yield the header and body of each frame of a snapshot file, ending with the footer.

    Raises DamageError if one is corrupt.
    """
    size_bytes = await file.size()
    offset = number = total_bytes = crc = 0
    head = await file_io.read_exactly(file, 0, HEADER_BYTES)
    while True:
        header = _parse_header(head, file.path, slot, offset, number)
        start = offset + HEADER_BYTES
        offset = start + header.length
        if offset > size_bytes:
            raise DamageError(file.path, start, "the file ends inside a frame")
        ahead = HEADER_BYTES if header.kind == CHUNK else 0
        data = await file_io.read_exactly(file, start, header.length + ahead)
        body = data[: header.length]
        head = data[header.length :]
        if crc32c(body) != header.body_crc:
            raise DamageError(file.path, start, "a frame's checksum does not match")
        if header.kind == FOOTER:
            _check_footer(body, file.path, start, (number, total_bytes, crc))
            if offset != size_bytes:
                raise DamageError(file.path, offset, "bytes after the footer")
            yield header, body
            return
        yield header, body
        number = number + 1
        total_bytes = total_bytes + len(body)
        crc = crc32c(_CRC.pack(header.body_crc), crc)


def _parse_header(data: bytes, path: str, slot: Slot, offset: int, number: int) -> _Header:
    magic, header_crc = _START.unpack_from(data)
    rest = memoryview(data)[_START.size :]
    if magic != MAGIC or crc32c(rest) != header_crc:
        raise DamageError(path, offset, "no valid frame")
    header = _Header._make(_REST.unpack(rest))
    if (header.slot, header.offset, header.number) != (slot, offset, number):
        raise DamageError(path, offset, f"a frame that belongs to slot {header.slot}, byte {header.offset}")
    if header.kind not in (CHUNK, FOOTER) or header.length > SNAPSHOT_FRAME_BYTES_MAX:
        raise DamageError(path, offset, f"a frame of kind {header.kind} with {header.length} bytes")
    return header


def _check_footer(body: bytes, path: str, offset: int, expected: tuple[int, int, int]) -> None:
    """Raise DamageError unless a snapshot's footer has the `expected` count, total size and checksum of the chunks."""
    if len(body) < _FOOTER_BODY.size:
        raise DamageError(path, offset, "a footer of the wrong size")
    version, count, total_bytes, crc = _FOOTER_BODY.unpack_from(body)
    if version > FORMAT_VERSION:
        raise ConfigError(f"{path} was written in format {version}, newer than {FORMAT_VERSION}: upgrade Loggos")
    if (count, total_bytes, crc) != expected:
        raise DamageError(path, offset, "the footer does not match the chunks")


class SnapshotStore:
    """The directory of a node's snapshot files: it writes them, finds the newest intact one, and deletes old ones.

    Create it with `await SnapshotStore.open(disk)`.
    """

    def __init__(self, disk: Disk, *, kept: int = SNAPSHOTS_KEPT) -> None:
        assert kept > 0, kept
        self.disk = disk
        self.damaged: dict[int, DamageError] = {}  # slots of snapshots that failed verification
        self._kept = kept
        self._slots: list[int] = []  # the slots of all stored snapshots, ascending
        self._verified: dict[int, tuple[bytes, int]] = {}  # slot -> metadata and size
        self._received: list[int] = []  # the slots of the snapshots that came from peers
        self._marking = asyncio.Lock()
        self._begun = 0

    @classmethod
    async def open(cls, disk: Disk, *, kept: int = SNAPSHOTS_KEPT) -> Self:
        """Open the store, and remove any temporary files that a crash left behind."""
        store = cls(disk, kept=kept)
        await file_io.make_directory(disk, DIRECTORY)
        for name in await disk.list(DIRECTORY):
            if name.endswith(".tmp"):
                await disk.remove(f"{DIRECTORY}/{name}")
            elif _NAME.fullmatch(name):
                store._slots.append(int(name[:16], 16))
            elif _MARK_NAME.fullmatch(name):
                store._received.append(int(name[:16], 16))
        store._slots.sort()
        await store._sync_directory()
        return store

    async def begin(self, slot: Slot) -> SnapshotWriter:
        """Start writing a snapshot of the state at `slot`, either taken on this node or received from a peer."""
        self._begun += 1
        path = f"{DIRECTORY}/{slot:016x}.{self._begun}.tmp"
        return SnapshotWriter(self, slot, path, await self.disk.open(path, create=True))

    async def latest(self) -> SnapshotReader | None:
        """Return the newest valid snapshot, or None if there are no snapshots. Raises DamageError if all are corrupt."""
        for slot in reversed(self._slots):
            if slot not in self._verified and slot not in self.damaged:
                try:
                    self._verified[slot] = await self._verify(Slot(slot))
                except DamageError as error:
                    self.damaged[slot] = error
            if slot in self._verified:
                meta, size_bytes = self._verified[slot]
                skipped = tuple([self.damaged[bad] for bad in sorted(self.damaged) if bad > slot])
                return SnapshotReader(self.disk, Slot(slot), meta, size_bytes, skipped)
        if self.damaged:
            raise self.damaged[max(self.damaged)]
        return None

    async def mark_received(self, slot: Slot) -> None:
        """Durably record that the snapshot at `slot` comes from a peer. Call this before committing it."""
        async with self._marking:  # a restarted transfer of the same snapshot may get here at the same time
            if slot not in self._received:
                file = await self.disk.open(_mark_path(slot), create=True)
                self._received.append(slot)
                await file.close()
                await self._sync_directory()

    async def latest_for_start(self) -> SnapshotReader | None:
        """Return the newest valid snapshot, but raise DamageError if a newer one from a peer is corrupt (point 4)."""
        reader = await self.latest()
        for slot in self._received:
            if slot in self.damaged:
                raise self.damaged[slot]
        return reader

    async def _verify(self, slot: Slot) -> tuple[bytes, int]:
        """Read a whole snapshot, and return its metadata and its size in bytes. Raises DamageError if it is corrupt."""
        file = await _open_snapshot(self.disk, slot)
        try:
            meta = b""
            async for header, body in _frames(file, slot):
                if header.kind == FOOTER:
                    meta = body[_FOOTER_BODY.size :]
            return meta, await file.size()
        finally:
            await file.close()

    def oldest_slot(self) -> Slot | None:
        """Return the log position of the oldest retained snapshot, up to which the write-ahead log may be truncated.

        Returns None while there are fewer intact snapshots than the store retains (2 by default).
        """
        kept = self._intact_slots()[-self._kept :]
        return Slot(kept[0]) if len(kept) == self._kept else None

    def _intact_slots(self) -> list[int]:
        return [slot for slot in self._slots if slot not in self.damaged]

    async def publish(self, path: str, slot: Slot) -> None:
        """Durably rename the synced temporary file `path` to the snapshot of the log position `slot`.

        Older snapshots beyond the number to retain are then deleted.
        """
        await self._rename(path, slot)
        await self._sync_directory()
        self._verified.pop(slot, None)
        self.damaged.pop(slot, None)
        if slot not in self._slots:
            self._slots.append(slot)
            self._slots.sort()
        await self._prune()

    async def _rename(self, path: str, slot: Slot) -> None:
        await self.disk.rename(path, snapshot_path(slot))

    async def _sync_directory(self) -> None:
        """Sync the snapshot directory, so that renames and removals in it survive a crash."""
        await self.disk.sync_dir(DIRECTORY)

    async def _prune(self) -> None:
        oldest = self.oldest_slot()
        for slot in [slot for slot in self._slots if oldest is not None and slot < oldest]:
            self._slots.remove(slot)
            self._verified.pop(slot, None)
            self.damaged.pop(slot, None)
            await file_io.remove(self.disk, snapshot_path(slot))
        while self._received and oldest is not None:
            slot = min(self._received)
            if slot >= oldest:
                break
            self._received.remove(slot)
            await file_io.remove(self.disk, _mark_path(slot))
        await self._sync_directory()
