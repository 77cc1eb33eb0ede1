"""Planted bugs: each is the service with one thing wrong, and the rules by which seeds must find that."""

from msgspec.structs import replace

from loggos.base.events import LockGone
from loggos.files.blocks import extents
from loggos.files.blocks.rules import Blocks
from loggos.files.commands import Copied
from loggos.files.namespace import paths
from loggos.files.namespace.contents import Contents
from loggos.files.namespace.leases import Leases
from loggos.files.namespace.records import prefix
from loggos.files.store.pipeline import Pipeline, Pipelines
from loggos.files.store.reader import Reader
from loggos.files.store.shelf import Shelf
from loggos.files.upkeep.keeper import Keeper
from tests.files.simulation.kit import SmallFiles, SmallMachine, SmallService, SmallTree


class SerialNotRaised(SmallFiles):
    """What stands for HDFS's generation here: a batch that is sent again counts again."""

    RULES = ("content", "shared", "node-stopped")

    class MACHINE(SmallMachine):
        def is_due(self, batch):
            return self.receipts[batch.node].epoch == batch.epoch


class StaleReplicaCounts(SmallFiles):
    """The other thing that generations are for: a holder that missed packets stays one."""

    RULES = ("replica",)

    class SERVICE(SmallService):
        class PIPELINES(Pipelines):
            class PIPELINE(Pipeline):
                def lose(self, node):
                    self.is_whole = bool(self.length)


class RecoveryDeletes(SmallFiles):
    """A lease that is abandoned takes along the file that was there before."""

    RULES = ("content",)

    class MACHINE(SmallMachine):
        class LEASES(Leases):
            def abandon(self, lease, now_ms):
                super().abandon(replace(lease, made_file=bool(lease.file)), now_ms)


class TruncatesUnderSnapshot(SmallFiles):
    RULES = ("snapshot",)

    class MACHINE(SmallMachine):
        class CONTENTS(Contents):
            def truncate(self, change, moment):
                trail, file = self._writable(change.by, change.path, "TRUNCATE_FILE")
                begin = prefix(paths.split(change.path)[-1])
                cut = replace(file, extents=extents.between(file.extents, 0, change.length), length=change.length)
                self._tree.exchange(self._tree.leaf_of(trail.folders[-1], begin), begin, cut)
                return 1


class SnapshotSeesLaterBytes(SmallFiles):
    """Folders below the snapshot's own are changed in place."""

    RULES = ("snapshot",)

    class MACHINE(SmallMachine):
        class TREE(SmallTree):
            def put(self, trail, node, now_ms=None):
                trail.is_shared = False
                super().put(trail, node, now_ms)


class ClosesWithoutFlush(SmallFiles):
    RULES = ("replica",)

    class SERVICE(SmallService):
        class PIPELINES(Pipelines):
            class PIPELINE(Pipeline):
                async def flush(self, but=0):
                    await super().flush(4 if self.length else 0)


class AcknowledgesWithoutSync(SmallFiles):
    RULES = ("replica",)

    class SERVICE(SmallService):
        class SHELF(Shelf):
            async def durably(self, file, offset, chunks):
                await file.write(offset, chunks)


class OneCopyIsEnough(SmallFiles):
    RULES = ("copies",)

    class SERVICE(SmallService):
        class PIPELINES(Pipelines):
            def needed(self, replication):
                return 1


class StaleWriter(SmallFiles):
    RULES = ("writer",)

    class MACHINE(SmallMachine):
        def hear(self, index, stamps, event):
            return not isinstance(event, LockGone) and super().hear(index, stamps, event)


class TwoWriters(SmallFiles):
    RULES = ("writer",)

    class MACHINE(SmallMachine):
        class LEASES(Leases):
            def refuse_held(self, file, path, action):
                pass


class CountedBeforeItsChecksum(SmallFiles):
    RULES = ("replica",)

    class KEEPER(Keeper):
        async def copy(self, block):
            await self._files.sender.send(Copied(block.id))
            await self._shelf.receive(block.id, self._files.reader.copy(block))


class ReadsUnverified(SmallFiles):
    RULES = ("content", "snapshot", "replica")

    class SERVICE(SmallService):
        class READER(Reader):
            def verified(self, block, first, count, stored):
                return [memoryview(stored)[at * block.piece : (at + 1) * block.piece - 4] or None for at in range(count)]


class ReadsWithoutBarrier(SmallFiles):
    RULES = ("content", "snapshot")

    class SERVICE(SmallService):
        async def current(self):
            pass


class MissingAndHealthy(SmallFiles):
    RULES = ("healthy",)

    class KEEPER(Keeper):
        def audit(self, block):
            pass


class DeletesWhatItHasNotHeardOf(SmallFiles):
    RULES = ("replica",)

    class KEEPER(Keeper):
        def is_garbage(self, number):
            return number not in self._blocks or super().is_garbage(number)


class TrimsTooMany(SmallFiles):
    """It takes one more than it judged that it could."""

    RULES = ("copies",)

    class MACHINE(SmallMachine):
        class BLOCKS(Blocks):
            def trim(self, change, moment):
                super().trim(change, moment)
                block = self.all[change.block]
                self.all.put(replace(block, holders=block.holders[1:]))
                return 0


PLANTED = [kind for kind in SmallFiles.__subclasses__() if kind.__module__ == __name__]
