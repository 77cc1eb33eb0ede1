"""Write leases. A lease gives one node the exclusive right to write a file, and keeps blocks that no file uses yet.

A lease ends when its upload ends, its node is fenced, its file is deleted, or the lock that it depends on is lost. An upload adds
nothing to the file before it completes, so there is no lease recovery: the upload's blocks are dropped, and so is its empty
placeholder file.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from loggos.base.table import Record, Table
from loggos.files.blocks.manager import BlockManager
from loggos.files.blocks.table_rows import Block
from loggos.files.commands import AcquireLease, AllocateBlock, ChangeHandlers, ChangeOrigin, ReleaseLease
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.ids import IdAllocator
from loggos.files.namespace import paths
from loggos.files.namespace.inodes import File
from loggos.files.namespace.tree import InodeTree


class WriteLease(Record, frozen=True):
    """A node's exclusive right to write a file, which also keeps the blocks being written from being deleted.

    `file` and `path` are empty if the lease only keeps blocks. `made_file` is true if the upload created the file.
    """

    id: int
    node: int
    file: int = 0
    path: str = ""
    made_file: bool = False
    token: int = 0
    blocks: tuple[int, ...] = ()


class LeaseManager:
    """Holds the replicated table of write leases, and grants and ends them as the log's commands say.

    A lease gives one node the exclusive right to write a file, and keeps the blocks being written from being deleted.
    """

    def __init__(self, ids: IdAllocator, blocks: BlockManager, tree: InodeTree) -> None:
        self._ids = ids
        self._blocks = blocks
        self._tree = tree
        self.all: Table[int, WriteLease] = Table(WriteLease, lambda lease: lease.id)
        self._by_file = self.all.group(lambda lease: lease.file)
        self.handlers: ChangeHandlers = {AcquireLease: self.acquire, ReleaseLease: self.release, AllocateBlock: self.allocate}

    def lease_on(self, file: File) -> WriteLease | None:
        """Return the lease on the file, or None."""
        return self.all[self._by_file.of(file.id)[0]] if self._by_file.count(file.id) else None

    def check_not_leased(self, file: File, path: str, action: str) -> None:
        """Raise FilesError if an upload holds the write lease on `file`. `action` and `path` are for the error message."""
        if (lease := self.lease_on(file)) is not None:
            reason = f"this file lease is currently owned by an upload through node {lease.node}: wait for its end"
            raise FilesError(ErrorKind.BEING_WRITTEN, f"Failed to {action} {path} because {reason}")

    def require(self, lease_id: int) -> WriteLease:
        """Return the lease with this id. Raises FilesError if it has ended."""
        if lease_id not in self.all:
            raise FilesError(ErrorKind.RETRY, "The upload has lost its lease, and nothing of it is kept: write again")
        return self.all[lease_id]

    def grant(self, node: int, file: int = 0, path: str = "", made_file: bool = False, token: int = 0) -> int:
        """Create a write lease for the cluster node `node` on the inode id `file` at `path`, and return the lease's id.

        Without a file, the lease only keeps newly written blocks from being deleted. `made_file` means that the upload created
        the file. `token` is the fencing token of a lock that the lease depends on, or 0.
        """
        number = self._ids.next()
        self.all.put(WriteLease(number, node, file, path, made_file, token))
        return number

    def end(self, lease: WriteLease) -> None:
        """Remove a lease, close the blocks written under it to further writes, and drop those that no file uses."""
        for block in self.all.drop(lease.id).blocks:
            self._blocks.lease_ended(block)

    def abandon(self, lease: WriteLease, now_ms: int) -> None:
        """End the lease of a failed upload. If the upload had created its file, delete that file, which is still empty."""
        self.end(lease)
        if lease.made_file:
            with self._tree.unrecorded():  # like its creation
                self._tree.put(self._tree.resolve(paths.split(lease.path)), None, now_ms)

    def abandon_all(self, predicate: Callable[[WriteLease], bool], now_ms: int) -> None:
        """End every lease for which `predicate` returns true, and discard the unfinished uploads that held them."""
        for lease in list(filter(predicate, self.all)):
            self.abandon(lease, now_ms)

    def path_changed(self, old: str, new: str | None) -> None:
        """Update the paths in the write leases on files at or below `old`, after it was renamed to `new`.

        If `new` is None, `old` was deleted, and those leases end.
        """
        for lease in [lease for lease in self.all if paths.is_within(lease.path, old)]:
            if new is None:
                self.end(lease)
            else:
                self.all.put(replace(lease, path=new + lease.path[len(old) :]))

    # --- change handlers --------------------------------------------------------------------------------------------------------

    def acquire(self, change: AcquireLease, origin: ChangeOrigin) -> int:
        """Grant a lease that belongs to no file, and return its id.

        It keeps newly written blocks from being deleted until files refer to them.
        """
        return self.grant(origin.node)

    def release(self, change: ReleaseLease, origin: ChangeOrigin) -> int:
        """End a lease, unless it has already ended, and discard what was written under it that no file uses."""
        if change.lease in self.all:
            self.abandon(self.all[change.lease], origin.now_ms)
        return 0

    def allocate(self, change: AllocateBlock, origin: ChangeOrigin) -> int:
        """Create an empty block under a lease, and return its id."""
        lease = self.require(change.lease)
        block = Block(self._ids.next(), change.piece, change.replication, change.holders, lease=lease.id)
        self._blocks.all.put(block)
        self.all.put(replace(lease, blocks=(*lease.blocks, block.id)))
        return block.id
