"""Checks the simulated disks against the block metadata, and injects damage into replicas.

Every replica that the metadata lists must be intact and durable, unless it was damaged on purpose. Random damage affects only
blocks whose replicas are all intact.
"""

from loggos.files.store import block_format
from loggos.node.registrations.data_directory import DATA_PROCESS
from tests.files.simulation.kit import block_directory


class Disks:
    def __init__(self, run):
        self._run, self._cluster = run, run.cluster
        self._harmed = {}  # the deliberately damaged files, by (node, block id)
        self._wiped = {}  # by node: the log index at its last wipe, and the blocks in use at that time

    def file(self, node, block):
        return block_directory(self._cluster.hosts[node - 1]).entries.get(str(block.id))

    def is_good(self, node, block):
        file, count = self.file(node, block), block_format.count(block.length, block.piece)
        if file is None or block_directory(self._cluster.hosts[node - 1]).durable.get(str(block.id)) is None:
            return False
        is_synced = all(write.offset >= count * block.piece or write.old == write.new for write in file.unsynced)
        return is_synced and all(block_format.verify(block.id, block.piece, 0, count, bytes(file.data)))

    def in_use(self):
        machine = self._cluster.machine()
        return [block for block in machine.blocks.all if block.uses] if machine else []

    def is_sound(self, block):
        return len(block.holders) >= min(block.target_replication, 2) and all(self.is_good(node, block) for node in block.holders)

    def look(self):
        for block in self.in_use():
            if len(block.holders) + len(block.damaged) < 2:
                self._run.violate("copies", f"{block} is in a file")
            for node in [node for node in block.holders if not self.is_good(node, block)]:
                store, (index, wiped) = self._cluster.machine().blocks.stores[node], self._wiped.get(node, (0, ()))
                if (node, block.id) not in self._harmed or self.file(node, block) not in (None, self._harmed[node, block.id]):
                    self._run.violate("replica", f"node {node} has no good one of {block}")
                elif store.is_live and store.epoch > index and block.id in wiped and self.file(node, block) is None:
                    self._run.violate("healthy", f"node {node} came back without {block}, and counts")

    def rot(self, node, block, offset):
        self._harmed[node, block.id] = file = self.file(node, block)
        file.data[offset] ^= 0x10

    def rot_some(self, node):
        draws = self._run.draws
        for block in self.in_use():
            if node in block.holders and draws.chance(0.3) and self.is_sound(block):
                self.rot(node, block, draws.randrange(block.length))

    def wipe(self, node):
        """Kill a node's data process and delete its block files, but only if every block in use is intact."""
        host, blocks = self._cluster.hosts[node - 1], self.in_use()
        if blocks and DATA_PROCESS in host.children and all(map(self.is_sound, blocks)):
            host.children[DATA_PROCESS].kill()
            blocks_dir = block_directory(host)
            self._harmed |= {(node, int(name)): file for name, file in blocks_dir.entries.items() if name.isdecimal()}
            self._wiped[node] = self._cluster.recorder.last, [block.id for block in blocks]
            blocks_dir.entries.clear()
            blocks_dir.sync()

    def are_in_order(self):
        """Return whether every block in use has its target number of intact replicas, and no disk has an orphaned file."""
        machine, hosts = self._cluster.machine(), self._cluster.hosts
        if machine is None:
            return False
        named = {(node, str(block.id)) for block in machine.blocks.all for node in block.holders}
        there = {(node, name) for node, host in enumerate(hosts, 1) for name in block_directory(host).entries}
        return there <= named and all(
            len(block.holders) == block.target_replication and self.is_sound(block) for block in self.in_use()
        )
