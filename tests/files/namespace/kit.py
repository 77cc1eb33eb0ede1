"""A files state machine for namespace tests, with tiny directory leaves, one block store, and a check of its invariants."""

from collections import Counter

import msgspec

from loggos.base.events import RegistrationLive
from loggos.base.ids import Stamps
from loggos.files.blocks import extents
from loggos.files.commands import AllocateBlock, Caller, ChangeBatch, CommitBlock, CreateOptions, JoinStore
from loggos.files.ids import ROOT, UPLOADS
from loggos.files.namespace.change_feed import EntryKind, decode_file
from loggos.files.namespace.inodes import File, QuotaUsage, prefix_of, usage
from loggos.files.namespace.tree import InodeTree
from loggos.files.state_machine import REGISTRATION, FilesStateMachine

SUPER = Caller("root", is_super=True)
NEW = CreateOptions(0o644, 1, 4, overwrite=True)
STAMPS = Stamps(1, 1, FilesStateMachine.LEVEL)


class TinyTree(InodeTree):
    LEAF_ENTRIES = 4


class Joined(FilesStateMachine):
    TREE = TinyTree
    stamps = STAMPS

    def __init__(self):
        super().__init__()
        self.handle_event(1, STAMPS, RegistrationLive(1, REGISTRATION, 1, 0))
        self.do(JoinStore("", "root"))

    def do(self, change):
        """Apply a change and return its result. If it is rejected, check that it changed nothing, and return the error's kind."""
        before, receipt = [list(table) for table in self.tables[1:]], self.receipts[1]
        batch = ChangeBatch(1, receipt.epoch, receipt.done[1] + 1, (msgspec.Raw(change.encoded()),))
        assert self.apply(1, self.stamps, batch.encoded(), True).is_done
        if isinstance(result := self.receipts[1].results[0], int):
            return result
        assert [list(table) for table in self.tables[1:]] == before, change
        return result[0]

    def stored(self, lease, size):
        block = self.do(AllocateBlock(lease, 512, 1, (1,)))
        self.do(CommitBlock(block, size, (1,), True))
        return extents.pack(block, 0, size)

    def check(self):
        tree, uses = self.tree, Counter()
        referred = Counter([ROOT, *tree.deleted.keys(), *[each.key for each in self.snapshots.all]])
        referred.update({UPLOADS} & set(tree.directories.keys()))
        for folder in tree.directories:
            referred.update(folder.leaves)
            entries = [each for key in folder.leaves for each in tree.leaves[key].entries]
            assert entries == sorted(entries) and len(entries) == folder.children
            assert all(each in tree.seek(folder, prefix_of(each)).leaf.entries for each in entries)
            parts = QuotaUsage(folders=1), *[usage(tree.inode_of(each)) for each in entries]
            assert usage(folder) == QuotaUsage(*map(sum, zip(*map(msgspec.structs.astuple, parts), strict=True)))
        for file in [decode_file(entry.inode) for entry in self.feed.entries if entry.kind is EntryKind.FILE]:
            for block, _, size in extents.unpack(file.extents):
                uses[block, file.replication] += size
        removed = map(self.feed.inode_of, self.feed.removals)
        for node in [*removed, *(tree.inode_of(each) for leaf in tree.leaves for each in leaf.entries)]:
            if isinstance(node, File):
                assert node.length == extents.length(node.extents)
                for block, _, size in extents.unpack(node.extents):
                    uses[block, node.replication] += size
            else:
                referred[node.key] += 1
        assert referred == {row.key: row.shares + 1 for row in (*tree.directories, *tree.leaves)}
        assert uses == {(block.id, copies): size for block in self.blocks.all for copies, size in block.uses}
        assert all(block.uses or block.lease in self.leases.all for block in self.blocks.all)
