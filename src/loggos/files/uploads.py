"""An upload, from its first byte to the entry that makes all of it visible.

One that is small and has come whole goes into a pack, and takes one change. Any other takes a lease first, so that a second
writer is refused; what it has written goes with that lease unless it comes to its end.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Protocol

from loggos.base.interfaces import Buffer
from loggos.files.blocks import extents
from loggos.files.commands import BeginUpload, Caller, CompleteUpload, CreateOptions, ReleaseLease, WriteFile
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import SMALL_UPLOAD_MS
from loggos.files.maintenance.compaction import merge_appends
from loggos.files.namespace import checks, paths
from loggos.files.namespace.tree import ResolvedPath
from loggos.files.service import FileService
from loggos.files.store.block_writer import BlockWriter
from loggos.files.store.small_files import ChangeFactory


class UploadSource(Protocol):
    """`announced`: its size, if that is known."""

    announced: int | None

    def has_arrived(self, size: int) -> bool:
        """Returns whether `ends_within` can answer without waiting."""
        ...

    async def ends_within(self, size: int, timeout_s: float) -> bool:
        """Has all of it come in that time, and is less than this?"""
        ...

    async def take(self, size: int) -> tuple[list[Buffer], int]:
        """So many bytes, fewer only at its end; and their count."""
        ...


class Upload:
    """Without a `creation` it appends."""

    def __init__(self, files: FileService, by: Caller, path: str, creation: CreateOptions | None) -> None:
        self._files, self._by, self._path, self._creation = files, by, path, creation
        self._contents = files.machine.contents
        self._is_current = False  # a read barrier has just been passed

    async def run(self, source: UploadSource) -> None:
        """Refusal, or what the source raises: the file is as it was."""
        small = self._files.SIZES.packet_payload
        if self._creation is not None or source.has_arrived(small):
            await self._run(source, small)
            return
        # The append has no lease while it waits for its body, so it follows renames itself. The barrier excludes earlier ones.
        await self._files.read_barrier()
        self._is_current = source.has_arrived(small)
        listeners = self._files.machine.names.rename_listeners
        listeners.append(self._follow_rename)
        try:
            await self._run(source, small)
        finally:
            listeners.remove(self._follow_rename)

    def _follow_rename(self, old: str, new: str) -> None:
        if paths.is_within(self._path, old):
            self._path = new + self._path[len(old) :]

    async def _run(self, source: UploadSource, small: int) -> None:
        files = self._files
        if await source.ends_within(small, SMALL_UPLOAD_MS / 1000):
            chunks, size = await source.take(small)
            replication = await self._check_and_get_replication(size)
            await self._pack(chunks, size, replication, lambda content: WriteFile(self._by, self._path, self._creation, content))
            return
        lease = await files.sender.prepare(BeginUpload(self._by, self._path, self._creation, source.announced or 0))
        try:
            await self._stream(source, lease)
        except FilesError as error:
            if error.kind is not ErrorKind.UNKNOWN:
                files.machine.check_lock(self._by.token)  # the cause, where it is one
                if lease in files.machine.leases.all:  # the client finds no trace once it is told
                    await files.sender.send(ReleaseLease(lease), waits_forever=False)
            raise
        finally:
            if lease in files.machine.leases.all:
                files.sender.send(ReleaseLease(lease))

    async def _check_and_get_replication(self, size: int) -> int:
        """The replication. Nothing is written for what the log would refuse; this copy alone may be too old to say so."""
        try:
            resolved = self._contents.check_upload(self._by, self._path, self._creation, size) if self._creation else None
        except FilesError:
            resolved = None
        if resolved is None:
            if not self._is_current:
                await self._files.read_barrier()
            resolved = self._contents.check_upload(self._by, self._path, self._creation, size)
        if self._creation is None:
            await merge_appends(self._files, resolved)
        return (self._creation or checks.require_file(resolved.node, self._path)).replication

    async def _pack(self, chunks: Sequence[Buffer], size: int, replication: int, make_change: ChangeFactory) -> None:
        await (
            self._files.packer(replication).store(chunks, size, make_change)
            if size
            else self._files.sender.submit(make_change(b""))
        )

    async def _stream(self, source: UploadSource, lease: int) -> None:
        def check_capacity(size: int, count: int) -> ResolvedPath:
            return self._contents.check_capacity(self._contents.lease(lease, self._path), self._creation, size, count)

        make_change = partial(CompleteUpload, self._by, self._path, lease, self._creation)
        shape = self._creation or checks.require_file(check_capacity(0, 0).node, self._path)
        writer = BlockWriter(self._files, lease, shape.replication, shape.block_size)
        chunks, size = await source.take(writer.next_write_size)
        if size < writer.next_write_size:
            await self._pack(chunks, size, shape.replication, make_change)
            return
        while size:
            check_capacity(writer.size + size, extents.count(writer.extents) + 1)
            await writer.write(chunks, size)
            chunks, size = await source.take(writer.next_write_size)
        check_capacity(writer.size, 0)
        await self._files.sender.submit(make_change(await writer.finish()))
