"""The block manager: the part of the state machine that tracks blocks, replicas and data nodes, apart from the namespace.

Invariants:

- A node becomes a holder of a block (it has a replica) by acknowledging every byte (`CommitBlock`), or by making a verified copy
  of a sealed (finalized) block (`ReplicaCopied`).
- A file refers only to committed bytes. A block is removed when no file uses it and its writer's lease has ended. Nodes delete
  the replicas that the log does not list.
- A replica is dropped only if enough others are in service when that log entry is applied.
"""

from __future__ import annotations

from msgspec.structs import replace

from loggos.base.table import Table
from loggos.files.blocks import extents, placement
from loggos.files.blocks.table_rows import AdminState, Block, DataNode, DataNodes
from loggos.files.commands import (
    ChangeHandlers,
    ChangeOrigin,
    CommitBlock,
    MoveReplica,
    ReplicaCopied,
    ReportCorrupt,
    SealBlock,
    SetFilling,
    SetFull,
    SetMode,
    SetStoreZone,
    TrimReplicas,
)
from loggos.files.errors import ErrorKind, FilesError


def _without(nodes: tuple[int, ...], *gone: int) -> tuple[int, ...]:
    return tuple([node for node in nodes if node not in gone])


class BlockManager:
    """Holds the replicated tables of blocks and data nodes, and applies the log's changes to them.

    The methods that apply a change raise FilesError to reject it.
    """

    def __init__(self) -> None:
        self.all: Table[int, Block] = Table(Block, lambda block: block.id)
        self.stores: DataNodes = Table(DataNode, lambda store: store.node)
        self.handlers: ChangeHandlers = {
            CommitBlock: self.commit,
            SealBlock: self.seal,
            ReportCorrupt: self.mark_corrupt,
            ReplicaCopied: self.add_replica,
            TrimReplicas: self.trim,
            MoveReplica: self.move,
            SetFilling: self.set_filling,
            SetMode: self.set_mode,
            SetStoreZone: self.set_zone,
        }

    # --- reference counting -----------------------------------------------------------------------------------------------------

    def committed_length(self, content: bytes) -> int:
        """Return the total bytes of the encoded block ranges in `content`.

        Raises FilesError if a range extends beyond the length that the log records as durable for its block.
        """
        total = 0
        for block_id, offset, size in extents.unpack(content):
            if offset + size > self._block(block_id).length:
                raise _block_closed(block_id)
            total += size
        return total

    def update_references(self, content: bytes, replication: int, sign: int) -> None:
        """Record that a file with this replication factor starts (`sign` 1) or stops (-1) using the block ranges in `content`.

        A block that no file uses and no writer holds is dropped. So when one file replaces another, add before removing, or a
        block that both use would be dropped in between.
        """
        for block_id, _, size in extents.unpack(content):
            block = self.all[block_id]
            # the fast path for nearly every small file
            if sign > 0 and len(block.uses) == 1 and block.uses[0][0] == replication:
                self.all.put(replace(block, uses=((replication, block.uses[0][1] + size),)))
                continue
            uses = dict(block.uses)
            left = uses.pop(replication, 0) + sign * size
            assert left >= 0, block
            if left:
                uses[replication] = left
            self._put_or_drop(replace(block, uses=tuple(sorted(uses.items()))))

    def lease_ended(self, block_id: int) -> None:
        """Close a block to further writes because its writer's lease has ended, and drop the block if no file uses it."""
        self._put_or_drop(replace(self.all[block_id], lease=0, is_sealed=True))

    def _put_or_drop(self, block: Block) -> None:
        # An upload's blocks belong to no file until it completes, so until then only the lease keeps them.
        if block.uses or block.lease:
            self.all.put(block)
        else:
            self.all.drop(block.id)

    def _block(self, block_id: int) -> Block:
        block = self.all.get(block_id)
        if block is None:
            raise _block_closed(block_id)
        return block

    # --- replicas --------------------------------------------------------------------------------------------------------------

    def commit(self, change: CommitBlock, origin: ChangeOrigin) -> int:
        """Record how many bytes of a block are durable, and on which nodes.

        Raises FilesError if the block is closed to writes, or if one of the nodes has been removed from its replicas.
        """
        block = self._block(change.block)
        # A sealed block may have been copied at its present length, and that copy would count for bytes that it lacks. Holders
        # can only drop out, because a node that was dropped has missed writes, or may have deleted its replica.
        if block.is_sealed or not change.holders or _without(change.holders, *block.holders):
            raise _block_closed(block.id)
        assert change.length >= block.length, (change, block)
        self.all.put(replace(block, length=change.length, holders=change.holders, is_sealed=change.is_last))
        return 0

    def seal(self, change: SealBlock, origin: ChangeOrigin) -> int:
        """Prevent further writes to a block."""
        self.all.put(replace(self._block(change.block), is_sealed=True))
        return 0

    def mark_corrupt(self, change: ReportCorrupt, origin: ChangeOrigin) -> int:
        """Mark a replica as corrupt, and close its block to further writes.

        Returns 1 if the replica counted as intact until then, and 0 otherwise.
        """
        block = self._block(change.block)
        if change.node not in block.holders:
            return 0
        holders = _without(block.holders, change.node)
        # The replica stays listed, so that its node keeps it: its other pieces may be the only intact ones.
        damaged = (*block.damaged, change.node)
        self.all.put(replace(block, holders=holders, damaged=damaged, is_sealed=True))
        return 1

    def add_replica(self, change: ReplicaCopied, origin: ChangeOrigin) -> int:
        """Record that the node that sent this change has an intact replica of the block."""
        block = self._block(change.block)
        node = origin.node
        self.all.put(replace(block, holders=(*_without(block.holders, node), node), damaged=_without(block.damaged, node)))
        return 0

    def trim(self, change: TrimReplicas, origin: ChangeOrigin) -> int:
        """Remove a block's excess replicas from the block metadata, if it still has any. Their nodes then delete them."""
        block = self._block(change.block)
        # The command names no replicas, because one that its sender counted on may have failed since.
        if excess := placement.excess_replicas(block, self.stores):
            holders = _without(block.holders, *excess)
            damaged = _without(block.damaged, *excess)
            self.all.put(replace(block, holders=holders, damaged=damaged, move=None, is_sealed=True))
        return 0

    def move(self, change: MoveReplica, origin: ChangeOrigin) -> int:
        """Record the balancer's request to move a replica."""
        self.all.put(replace(self._block(change.block), move=(change.source, change.target)))
        return 0

    # --- data nodes -------------------------------------------------------------------------------------------------------------

    def join(self, node: int, epoch: int, rack: str) -> None:
        """Mark a data node as live, and register it if it is unknown."""
        self.stores.put(replace(self.member(node) or DataNode(node, epoch), epoch=epoch, rack=rack, is_live=True))

    def member(self, node: int) -> DataNode | None:
        """Return the data node with this id, or None if it has never joined or has been removed."""
        store = self.stores.get(node)
        return None if store is None or store.is_removed else store

    def set_draining(self, node: int, *, is_draining: bool) -> None:
        """Start decommissioning a data node or, if `is_draining` is false, return it to service and have replicas moved back."""
        if (store := self.member(node)) is not None:
            mode = AdminState.DECOMMISSION if is_draining else AdminState.SERVICE
            self.stores.put(replace(store, mode=mode, is_filling=not is_draining))

    def drop_node(self, node: int) -> None:
        """Mark a data node that has left the cluster as removed, and delete its replicas from the block metadata.

        A block's last replica stays recorded, and fsck reports the files that need it.
        """
        if node not in self.stores:
            return
        # The row stays, because last copies still name this node, and placement.py looks up every holder.
        self.stores.put(DataNode(node, self.stores[node].epoch, mode=AdminState.DECOMMISSION, is_removed=True))
        self.drop_replicas(node)

    def drop_replicas(self, node: int) -> None:
        """Delete from the block metadata the replicas that a removed or replaced node had, except for last copies."""
        for block in [each for each in self.all if node in each.holders or node in each.damaged]:
            if not placement.is_last_copy(block, node):
                self._drop_replica(block, node)

    def abandon_last_copies(self, node: int) -> None:
        """Delete from the block metadata the last replicas that a removed or replaced node had. fsck still reports the files."""
        for block in [each for each in self.all if placement.is_last_copy(each, node)]:
            self._drop_replica(block, node)

    def _drop_replica(self, block: Block, node: int) -> None:
        holders = _without(block.holders, node)
        self.all.put(replace(block, holders=holders, damaged=_without(block.damaged, node), move=None, is_sealed=True))

    def leave(self, node: int) -> None:
        """Mark a data node as not live."""
        if node in self.stores:
            self.stores.put(replace(self.stores[node], is_live=False))

    def set_filling(self, change: SetFilling, origin: ChangeOrigin) -> int:
        """Record whether the data node that sent the command is still copying its fair share of block replicas from the others.
        """
        self.stores.put(replace(self._store(origin.node), is_filling=change.is_filling))
        return 0

    def set_zone(self, change: SetStoreZone, origin: ChangeOrigin) -> int:
        """Record the zone of the node that sent this change."""
        if (store := self.member(origin.node)) is not None:
            self.stores.put(replace(store, zone=change.zone))
        return 0

    def set_full(self, change: SetFull, origin: ChangeOrigin) -> int:
        """Record whether the disk of the data node that sent `change` is full, in which case it gets no further replicas."""
        self.stores.put(replace(self._store(origin.node), is_full=change.is_full))
        return 0

    def set_mode(self, change: SetMode, origin: ChangeOrigin) -> int:
        """Set a data node's administrative state."""
        self.stores.put(replace(self._store(change.node), mode=change.mode))
        return 0

    def _store(self, node: int) -> DataNode:
        if (store := self.member(node)) is None:
            nodes = sorted([each.node for each in self.stores if not each.is_removed])
            raise FilesError(ErrorKind.ARGUMENT, f"Node {node} stores no files: name one of {nodes}")
        return store


def _block_closed(block: int) -> FilesError:
    return FilesError(
        ErrorKind.RETRY, f"Block {block} was closed while it was being written, as happens when a node fails: write again"
    )


class BlockStatistics:
    """Two running totals for metrics: the cluster's blocks that have a corrupt replica, and the bytes of this node's replicas."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._lengths: dict[int, int] = {}  # of this node's replicas, by block id
        self.corrupt: dict[int, None] = {}
        self.used_bytes = 0

    def counted(self) -> list[int]:
        """Return the ids of the blocks that contribute to these metrics: those with a replica here, or a corrupt one anywhere."""
        return [*self._lengths, *self.corrupt]

    def update(self, block_id: int, block: Block | None) -> None:
        """Update two metrics after a block has changed: the blocks with a corrupt replica, and the bytes of this node's replicas.

        `block` is None if it has been deleted.
        """
        self.used_bytes -= self._lengths.pop(block_id, 0)
        self.corrupt.pop(block_id, None)
        if block is None:
            return
        if block.damaged:
            self.corrupt[block_id] = None
        if self._node in block.holders or self._node in block.damaged:
            self._lengths[block_id] = block.length
            self.used_bytes += block.length
