"""The rules of blocks and stores.

- A node becomes a holder by having acknowledged every byte (`Commit`), or by a verified copy of a sealed block (`Copied`).
- A file uses only what is committed. A block goes when no file uses it and its writer's lease is over; nodes delete the replicas
  that the log does not name.
- A replica is given up only while enough others serve, as judged at that entry.

Must not know names.
"""

from __future__ import annotations

from msgspec.structs import replace

from loggos.base.table import Table
from loggos.files.blocks import extents, placement
from loggos.files.blocks.records import Block, Store, Stores
from loggos.files.commands import Commit, Copied, Damaged, Moment, Move, Rules, Seal, SetFull, SetMode, Trim
from loggos.files.errors import Kind, Refusal


def _without(nodes: tuple[int, ...], *gone: int) -> tuple[int, ...]:
    return tuple([node for node in nodes if node not in gone])


class Blocks:
    def __init__(self) -> None:
        self.all: Table[int, Block] = Table(Block, lambda block: block.id)
        self.stores: Stores = Table(Store, lambda store: store.node)
        self.rules: Rules = {
            Commit: self.commit, Seal: self.seal, Damaged: self.damaged, Copied: self.copied, Trim: self.trim, Move: self.move,
            SetFull: self.set_full, SetMode: self.set_mode,
        }  # fmt: skip

    # --- who keeps a block alive -----------------------------------------------------------------------------------------------

    def committed(self, content: bytes) -> int:
        """Its length. Refusal: not all of it is committed."""
        total = 0
        for number, offset, size in extents.each(content):
            if offset + size > self._block(number).length:
                raise _closed(number)
            total += size
        return total

    def use(self, content: bytes, replication: int, times: int) -> None:
        """`times`: 1 for a file that comes, -1 for one that goes. Count what comes first."""
        for number, _, size in extents.each(content):
            block = self.all[number]
            if times > 0 and len(block.uses) == 1 and block.uses[0][0] == replication:  # as for nearly every small file
                self.all.put(replace(block, uses=((replication, block.uses[0][1] + size),)))
                continue
            uses = dict(block.uses)
            left = uses.pop(replication, 0) + times * size
            assert left >= 0, block
            if left:
                uses[replication] = left
            self._keep(replace(block, uses=tuple(sorted(uses.items()))))

    def unpin(self, number: int) -> None:
        """Its writer's lease is over."""
        self._keep(replace(self.all[number], lease=0, is_sealed=True))

    def _keep(self, block: Block) -> None:
        if block.uses or block.lease:
            self.all.put(block)
        else:
            self.all.drop(block.id)

    def _block(self, number: int) -> Block:
        block = self.all.get(number)
        if block is None:
            raise _closed(number)
        return block

    # --- replicas --------------------------------------------------------------------------------------------------------------

    def commit(self, change: Commit, moment: Moment) -> int:
        block = self._block(change.block)
        if block.is_sealed or not change.holders or _without(change.holders, *block.holders):
            raise _closed(block.id)
        assert change.length >= block.length, (change, block)
        self.all.put(replace(block, length=change.length, holders=change.holders, is_sealed=change.is_last))
        return 0

    def seal(self, change: Seal, moment: Moment) -> int:
        self.all.put(replace(self._block(change.block), is_sealed=True))
        return 0

    def damaged(self, change: Damaged, moment: Moment) -> int:
        """Gives whether that is news."""
        block = self._block(change.block)
        if change.node not in block.holders:
            return 0
        holders, damaged = _without(block.holders, change.node), (*block.damaged, change.node)
        self.all.put(replace(block, holders=holders, damaged=damaged, is_sealed=True))
        return 1

    def copied(self, change: Copied, moment: Moment) -> int:
        block, node = self._block(change.block), moment.node
        self.all.put(replace(block, holders=(*_without(block.holders, node), node), damaged=_without(block.damaged, node)))
        return 0

    def trim(self, change: Trim, moment: Moment) -> int:
        block = self._block(change.block)
        if gone := placement.surplus(block, self.stores):
            holders, damaged = _without(block.holders, *gone), _without(block.damaged, *gone)
            self.all.put(replace(block, holders=holders, damaged=damaged, move=None, is_sealed=True))
        return 0

    def move(self, change: Move, moment: Moment) -> int:
        self.all.put(replace(self._block(change.block), move=(change.source, change.target)))
        return 0

    # --- stores ----------------------------------------------------------------------------------------------------------------

    def join(self, node: int, epoch: int, rack: str) -> None:
        self.stores.put(replace(self.stores.get(node) or Store(node, epoch), epoch=epoch, rack=rack, is_live=True))

    def leave(self, node: int) -> None:
        if node in self.stores:
            self.stores.put(replace(self.stores[node], is_live=False))

    def set_full(self, change: SetFull, moment: Moment) -> int:
        self.stores.put(replace(self._store(moment.node), is_full=change.is_full))
        return 0

    def set_mode(self, change: SetMode, moment: Moment) -> int:
        self.stores.put(replace(self._store(change.node), mode=change.mode))
        return 0

    def _store(self, node: int) -> Store:
        if node not in self.stores:
            raise Refusal(Kind.ARGUMENT, f"Node {node} stores no files: name one of {sorted(self.stores.keys())}")
        return self.stores[node]


def _closed(block: int) -> Refusal:
    return Refusal(Kind.RETRY, f"Block {block} was closed while it was being written, as happens when a node fails: write again")
