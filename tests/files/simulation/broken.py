"""Planted bugs: each is the service with one thing wrong, and the rules by which seeds must find that."""

from msgspec.structs import replace

from loggos.base.events import LockReleased
from loggos.files.blocks import extents
from loggos.files.blocks.manager import BlockManager
from loggos.files.commands import ReplicaCopied
from loggos.files.maintenance.block_replication import BlockReconciler
from loggos.files.namespace import paths
from loggos.files.namespace.file_ops import FileOps
from loggos.files.namespace.inodes import name_prefix
from loggos.files.namespace.leases import LeaseManager
from loggos.files.store.block_reader import BlockReader
from loggos.files.store.block_store import BlockStore
from loggos.files.store.pipeline import PipelineFactory, WritePipeline
from tests.files.simulation.kit import SmallFiles, SmallMachine, SmallService, SmallTree


class SerialNotRaised(SmallFiles):
    """What stands for HDFS's generation here: a batch that is sent again counts again."""

    RULES = ("content", "shared", "node-stopped")

    class MACHINE(SmallMachine):
        def is_applicable(self, batch):
            return self.receipts[batch.node].epoch == batch.epoch


class StaleReplicaCounts(SmallFiles):
    """The other thing that generations are for: a holder that missed packets stays one."""

    RULES = ("replica",)

    class SERVICE(SmallService):
        class PIPELINES(PipelineFactory):
            class PIPELINE(WritePipeline):
                def drop_holder(self, node):
                    self.is_intact = bool(self.length)


class RecoveryDeletes(SmallFiles):
    """A lease that is abandoned takes along the file that was there before."""

    RULES = ("content",)

    class MACHINE(SmallMachine):
        class LEASES(LeaseManager):
            def abandon(self, lease, now_ms):
                super().abandon(replace(lease, made_file=bool(lease.file)), now_ms)


class TruncatesUnderSnapshot(SmallFiles):
    RULES = ("snapshot",)

    class MACHINE(SmallMachine):
        class CONTENTS(FileOps):
            def truncate(self, change, origin):
                trail, file = self._resolve_writable(change.by, change.path, "TRUNCATE_FILE")
                begin = name_prefix(paths.split(change.path)[-1])
                cut = replace(file, extents=extents.subrange(file.extents, 0, change.length), length=change.length)
                self._tree.replace_entry(trail.cursor.leaf, begin, cut)
                return 1


class SnapshotSeesLaterBytes(SmallFiles):
    """Folders below the snapshot's own are changed in place."""

    RULES = ("snapshot",)

    class MACHINE(SmallMachine):
        class TREE(SmallTree):
            def put(self, resolved, node, now_ms=None):
                resolved.is_shared = False
                super().put(resolved, node, now_ms)


class ClosesWithoutFlush(SmallFiles):
    RULES = ("replica",)

    class SERVICE(SmallService):
        class PIPELINES(PipelineFactory):
            class PIPELINE(WritePipeline):
                async def flush(self, in_flight_max=0):
                    await super().flush(4 if self.length else 0)


class AcknowledgesWithoutSync(SmallFiles):
    RULES = ("replica",)

    class SERVICE(SmallService):
        class BLOCK_STORE(BlockStore):
            async def write_durably(self, file, offset, chunks):
                await file.write(offset, chunks)


class OneCopyIsEnough(SmallFiles):
    RULES = ("copies",)

    class SERVICE(SmallService):
        class PIPELINES(PipelineFactory):
            def min_replicas(self, replication):
                return 1


class StaleWriter(SmallFiles):
    RULES = ("writer",)

    class MACHINE(SmallMachine):
        def handle_event(self, index, stamps, event):
            return not isinstance(event, LockReleased) and super().handle_event(index, stamps, event)


class TwoWriters(SmallFiles):
    RULES = ("writer",)

    class MACHINE(SmallMachine):
        class LEASES(LeaseManager):
            def check_not_leased(self, file, path, action):
                pass


class CountedBeforeItsChecksum(SmallFiles):
    RULES = ("replica",)

    class KEEPER(BlockReconciler):
        async def copy(self, block):
            await self._files.sender.send(ReplicaCopied(block.id))
            await self._block_store.receive(block.id, self._files.reader.read_for_copy(block))


class ReadsUnverified(SmallFiles):
    RULES = ("content", "snapshot", "replica")

    class SERVICE(SmallService):
        class READER(BlockReader):
            def verify(self, block, first, count, stored):
                return [memoryview(stored)[at * block.piece : (at + 1) * block.piece - 4] or None for at in range(count)]


class ReadsWithoutBarrier(SmallFiles):
    RULES = ("content", "snapshot")

    class SERVICE(SmallService):
        async def read_barrier(self):
            pass


class MissingAndHealthy(SmallFiles):
    RULES = ("healthy",)

    class KEEPER(BlockReconciler):
        def report_if_missing(self, block):
            pass


class DeletesWhatItHasNotHeardOf(SmallFiles):
    RULES = ("replica",)

    class SERVICE(SmallService):
        PIN_LIMIT_S = 0  # as on a full disk; the query for pins would protect such a block too

    class KEEPER(BlockReconciler):
        def is_garbage(self, block_id):
            return block_id not in self._blocks or super().is_garbage(block_id)


class TrimsTooMany(SmallFiles):
    """It takes one more than it judged that it could."""

    RULES = ("copies",)

    class MACHINE(SmallMachine):
        class BLOCKS(BlockManager):
            def trim(self, change, origin):
                super().trim(change, origin)
                block = self.all[change.block]
                self.all.put(replace(block, holders=block.holders[1:]))
                return 0


PLANTED = [kind for kind in SmallFiles.__subclasses__() if kind.__module__ == __name__]
SEEDS = range(60)  # one of these must find each bug
# The bugs are searched in two test files, which can run in parallel.
SEEN_ON_DISKS = [kind for kind in PLANTED if set(kind.RULES) <= {"replica", "copies"}]
SEEN_BY_CLIENTS = [kind for kind in PLANTED if kind not in SEEN_ON_DISKS]
