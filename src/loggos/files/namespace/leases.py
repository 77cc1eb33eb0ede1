"""Leases: the right of one data process to write one file, and what keeps its blocks alive before a file uses them.

A lease ends when its upload does, when its node is fenced, when its file is deleted, and when the lock that it names is lost.
Nothing of an upload is in the file before its end, so there is nothing to recover: its blocks go, and so does the empty file
that stood for it.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from loggos.base.table import Record, Table
from loggos.files.blocks.manager import BlockManager
from loggos.files.blocks.records import Block
from loggos.files.commands import AcquireLease, AllocateBlock, ChangeHandlers, ChangeOrigin, ReleaseLease
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.ids import IdAllocator
from loggos.files.namespace import paths
from loggos.files.namespace.records import File
from loggos.files.namespace.tree import InodeTree


class WriteLease(Record, frozen=True):
    """`file`, `path`: none for a lease on blocks alone. `made_file`: there was none before."""

    id: int
    node: int
    file: int = 0
    path: str = ""
    made_file: bool = False
    token: int = 0
    blocks: tuple[int, ...] = ()


class LeaseManager:
    def __init__(self, ids: IdAllocator, blocks: BlockManager, tree: InodeTree) -> None:
        self._ids, self._blocks, self._tree = ids, blocks, tree
        self.all: Table[int, WriteLease] = Table(WriteLease, lambda lease: lease.id)
        self._by_file = self.all.group(lambda lease: lease.file)
        self.handlers: ChangeHandlers = {AcquireLease: self.reserve, ReleaseLease: self.release, AllocateBlock: self.allocate}

    def lease_on(self, file: File) -> WriteLease | None:
        return next((self.all[number] for number in self._by_file.of(file.id)), None)

    def check_not_leased(self, file: File, path: str, action: str) -> None:
        if (lease := self.lease_on(file)) is not None:
            reason = f"this file lease is currently owned by an upload through node {lease.node}: wait for its end"
            raise FilesError(ErrorKind.BEING_WRITTEN, f"Failed to {action} {path} because {reason}")

    def require(self, number: int) -> WriteLease:
        if number not in self.all:
            raise FilesError(ErrorKind.RETRY, "The upload has lost its lease, and nothing of it is kept: write again")
        return self.all[number]

    def grant(self, node: int, file: int = 0, path: str = "", made_file: bool = False, token: int = 0) -> int:
        number = self._ids.next()
        self.all.put(WriteLease(number, node, file, path, made_file, token))
        return number

    def end(self, lease: WriteLease) -> None:
        for block in self.all.drop(lease.id).blocks:
            self._blocks.unpin(block)

    def abandon(self, lease: WriteLease, now_ms: int) -> None:
        self.end(lease)
        if lease.made_file:
            self._tree.put(self._tree.resolve(paths.split(lease.path)), None, now_ms)

    def abandon_all(self, which: Callable[[WriteLease], bool], now_ms: int) -> None:
        for lease in list(filter(which, self.all)):
            self.abandon(lease, now_ms)

    def path_changed(self, old: str, new: str | None) -> None:
        """A file or folder has another path, or none."""
        for lease in [lease for lease in self.all if paths.is_within(lease.path, old)]:
            if new is None:
                self.end(lease)
            else:
                self.all.put(replace(lease, path=new + lease.path[len(old) :]))

    # --- rules -----------------------------------------------------------------------------------------------------------------

    def reserve(self, change: AcquireLease, origin: ChangeOrigin) -> int:
        return self.grant(origin.node)

    def release(self, change: ReleaseLease, origin: ChangeOrigin) -> int:
        if change.lease in self.all:
            self.abandon(self.all[change.lease], origin.now_ms)
        return 0

    def allocate(self, change: AllocateBlock, origin: ChangeOrigin) -> int:
        lease = self.require(change.lease)
        block = Block(self._ids.next(), change.piece, change.replication, change.holders, lease=lease.id)
        self._blocks.all.put(block)
        self.all.put(replace(lease, blocks=(*lease.blocks, block.id)))
        return block.id
