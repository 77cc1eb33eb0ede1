"""The rules of blocks and stores.

- A node becomes a holder by having acknowledged every byte (`Commit`), or by a verified copy of a sealed block (`ReplicaCopied`).
- A file uses only what is committed. A block goes when no file uses it and its writer's lease is over; nodes delete the replicas
  that the log does not name.
- A replica is given up only while enough others serve, as judged at that entry.

Must not know names.
"""

from __future__ import annotations

from msgspec.structs import replace

from loggos.base.table import Table
from loggos.files.blocks import extents, placement
from loggos.files.blocks.records import Block, DataNode, DataNodes
from loggos.files.commands import (
    ChangeHandlers,
    ChangeOrigin,
    CommitBlock,
    MoveReplica,
    ReplicaCopied,
    ReportCorrupt,
    SealBlock,
    SetFull,
    SetMode,
    TrimReplicas,
)
from loggos.files.errors import ErrorKind, FilesError


def _without(nodes: tuple[int, ...], *gone: int) -> tuple[int, ...]:
    return tuple([node for node in nodes if node not in gone])


class BlockManager:
    def __init__(self) -> None:
        self.all: Table[int, Block] = Table(Block, lambda block: block.id)
        self.stores: DataNodes = Table(DataNode, lambda store: store.node)
        self.handlers: ChangeHandlers = {
            CommitBlock: self.commit, SealBlock: self.seal, ReportCorrupt: self.damaged, ReplicaCopied: self.add_replica, TrimReplicas: self.trim, MoveReplica: self.move,
            SetFull: self.set_full, SetMode: self.set_mode,
        }  # fmt: skip

    # --- who keeps a block alive -----------------------------------------------------------------------------------------------

    def committed_length(self, content: bytes) -> int:
        """Its length. Refusal: not all of it is committed."""
        total = 0
        for number, offset, size in extents.unpack(content):
            if offset + size > self._block(number).length:
                raise _block_closed(number)
            total += size
        return total

    def count_use(self, content: bytes, replication: int, times: int) -> None:
        """`times`: 1 for a file that comes, -1 for one that goes. Count what comes first."""
        for number, _, size in extents.unpack(content):
            block = self.all[number]
            if times > 0 and len(block.uses) == 1 and block.uses[0][0] == replication:  # as for nearly every small file
                self.all.put(replace(block, uses=((replication, block.uses[0][1] + size),)))
                continue
            uses = dict(block.uses)
            left = uses.pop(replication, 0) + times * size
            assert left >= 0, block
            if left:
                uses[replication] = left
            self._put_or_drop(replace(block, uses=tuple(sorted(uses.items()))))

    def unpin(self, number: int) -> None:
        """Its writer's lease is over."""
        self._put_or_drop(replace(self.all[number], lease=0, is_sealed=True))

    def _put_or_drop(self, block: Block) -> None:
        if block.uses or block.lease:
            self.all.put(block)
        else:
            self.all.drop(block.id)

    def _block(self, number: int) -> Block:
        block = self.all.get(number)
        if block is None:
            raise _block_closed(number)
        return block

    # --- replicas --------------------------------------------------------------------------------------------------------------

    def commit(self, change: CommitBlock, origin: ChangeOrigin) -> int:
        block = self._block(change.block)
        if block.is_sealed or not change.holders or _without(change.holders, *block.holders):
            raise _block_closed(block.id)
        assert change.length >= block.length, (change, block)
        self.all.put(replace(block, length=change.length, holders=change.holders, is_sealed=change.is_last))
        return 0

    def seal(self, change: SealBlock, origin: ChangeOrigin) -> int:
        self.all.put(replace(self._block(change.block), is_sealed=True))
        return 0

    def damaged(self, change: ReportCorrupt, origin: ChangeOrigin) -> int:
        """Gives whether that is news."""
        block = self._block(change.block)
        if change.node not in block.holders:
            return 0
        holders, damaged = _without(block.holders, change.node), (*block.damaged, change.node)
        self.all.put(replace(block, holders=holders, damaged=damaged, is_sealed=True))
        return 1

    def add_replica(self, change: ReplicaCopied, origin: ChangeOrigin) -> int:
        block, node = self._block(change.block), origin.node
        self.all.put(replace(block, holders=(*_without(block.holders, node), node), damaged=_without(block.damaged, node)))
        return 0

    def trim(self, change: TrimReplicas, origin: ChangeOrigin) -> int:
        block = self._block(change.block)
        if gone := placement.excess_replicas(block, self.stores):
            holders, damaged = _without(block.holders, *gone), _without(block.damaged, *gone)
            self.all.put(replace(block, holders=holders, damaged=damaged, move=None, is_sealed=True))
        return 0

    def move(self, change: MoveReplica, origin: ChangeOrigin) -> int:
        self.all.put(replace(self._block(change.block), move=(change.source, change.target)))
        return 0

    # --- stores ----------------------------------------------------------------------------------------------------------------

    def join(self, node: int, epoch: int, rack: str) -> None:
        self.stores.put(replace(self.stores.get(node) or DataNode(node, epoch), epoch=epoch, rack=rack, is_live=True))

    def leave(self, node: int) -> None:
        if node in self.stores:
            self.stores.put(replace(self.stores[node], is_live=False))

    def set_full(self, change: SetFull, origin: ChangeOrigin) -> int:
        self.stores.put(replace(self._store(origin.node), is_full=change.is_full))
        return 0

    def set_mode(self, change: SetMode, origin: ChangeOrigin) -> int:
        self.stores.put(replace(self._store(change.node), mode=change.mode))
        return 0

    def _store(self, node: int) -> DataNode:
        if node not in self.stores:
            raise FilesError(ErrorKind.ARGUMENT, f"Node {node} stores no files: name one of {sorted(self.stores.keys())}")
        return self.stores[node]


def _block_closed(block: int) -> FilesError:
    return FilesError(
        ErrorKind.RETRY, f"Block {block} was closed while it was being written, as happens when a node fails: write again"
    )
