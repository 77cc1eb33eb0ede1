"""Totals over all blocks, updated one block at a time so that reading them costs nothing."""

from __future__ import annotations

from loggos.files.blocks.table_rows import Block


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
