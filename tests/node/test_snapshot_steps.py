"""The snapshot creator, sender and receiver of a simulated node, driven one frame at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from loggos.base.errors import OutOfSpaceError
from loggos.base.ids import NO_NODE, Incarnation, NodeId
from loggos.base.interfaces import Buffer
from loggos.base.limits import SNAPSHOT_CHUNKS_AHEAD, SNAPSHOT_TRANSFER_STALL_MS
from loggos.node.snapshots.creator import SnapshotCreator
from loggos.node.snapshots.receiver import SnapshotReceiver
from loggos.node.snapshots.sender import SnapshotSender
from loggos.node.wire import CHUNK, HEAD, SLOT, SNAPSHOT_REFUSED, FrameType
from loggos.storage.journal import Journal, open_journal
from loggos.storage.snapshots import DIRECTORY, SnapshotStore, snapshot_path
from tests.node.kit import ClusterNode, MemberCluster, in_simulation
from tests.storage.memory_disk import MemoryDisk, MemoryFile
from tests.waiting import until

INCARNATION = Incarnation(1)
SETTLE_S = 0.01  # simulated; the memory disk takes no time, and no timeout is this short


class RecordingOwner:
    """A replica whose snapshot frames are recorded instead of sent."""

    def __init__(self, node: ClusterNode) -> None:
        self._replica = node.replica
        self.mesh = self
        self.links = node.replica.mesh.links
        self.frames: list[tuple[int, bytes]] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._replica, name)

    def post(self, node: NodeId, buffers: list[Buffer]) -> None:
        data = b"".join(buffers)
        self.frames.append((HEAD.unpack_from(data)[-1], data[HEAD.size :]))

    def flush(self) -> None:
        pass

    def acknowledged(self) -> list[int]:
        return [CHUNK.unpack(body)[1] for kind, body in self.frames if kind == FrameType.SNAPSHOT_ACK]


class Peer:
    """Feeds a receiver the frames of a node's snapshot."""

    def __init__(self, node: ClusterNode) -> None:
        self.node = NodeId(node.number)
        self.chunks = list(node.replica.registry.snapshot())
        self.meta = node.replica.snapshots.creator.make_meta()

    def begin(self, receiver: SnapshotReceiver) -> None:
        receiver.on_begin(self.node, INCARNATION, SLOT.pack(self.meta.slot) + self.meta.encode())

    def chunk(self, receiver: SnapshotReceiver, number: int, data: bytes = b"chunk") -> None:
        receiver.on_chunk(self.node, INCARNATION, CHUNK.pack(self.meta.slot, number) + data)

    def end(self, receiver: SnapshotReceiver, count: int) -> None:
        receiver.on_end(self.node, INCARNATION, CHUNK.pack(self.meta.slot, count))

    async def finish(self, receiver: SnapshotReceiver) -> None:
        for number, data in enumerate(self.chunks):
            self.chunk(receiver, number, data)
        self.end(receiver, len(self.chunks))
        await asyncio.sleep(SETTLE_S)


class SteppingReceiver(SnapshotReceiver):
    """Awaits `between_steps` during an installation."""

    between_steps: Callable[[], Awaitable[None]] | None = None

    async def pause(self) -> None:
        await super().pause()
        if self.between_steps is not None:
            await self.between_steps()


class Bench:
    """The snapshot components, on a memory disk, of a follower that is cut off and lacks the leader's last write."""

    def __init__(self, node: ClusterNode, peer: Peer, disk: MemoryDisk, store: SnapshotStore, journal: Journal) -> None:
        self.node = node
        self.peer = peer
        self.disk = disk
        self.owner = RecordingOwner(node)
        self.creator = SnapshotCreator(self.owner, journal, store, 1 << 20)
        self.sender = SnapshotSender(self.owner, store, self.creator)
        self.receiver = SteppingReceiver(self.owner, store)

    def files(self) -> list[str]:
        return [path for path in self.disk.names if path.startswith(DIRECTORY)]

    async def install(self) -> None:
        self.peer.begin(self.receiver)
        await self.peer.finish(self.receiver)


def on_a_bench(check: Callable[[Bench], Awaitable[None]], disk_type: type[MemoryDisk] = MemoryDisk) -> None:
    async def scenario(cluster: MemberCluster) -> None:
        cluster.start()
        leader = await cluster.until_led()
        await cluster.propose(leader.number, b"early=1")
        await until(lambda: all(node.ledger.totals for node in cluster.running()))
        follower = cluster.nodes[leader.number % 3 + 1]
        cluster.site.env.network.isolate(cluster.site.hosts[follower.number].name)
        await cluster.propose(leader.number, b"late=1")
        await until(lambda: "late" in leader.ledger.totals)

        async def run() -> None:
            disk = disk_type()
            journal = (await open_journal(disk, segment_bytes=8192)).journal
            await check(Bench(follower, Peer(leader), disk, await SnapshotStore.open(disk), journal))

        await cluster.site.on(follower.number, run)
        assert not follower.fatal

    in_simulation(scenario)


# --- receiving ------------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("numbers", "count"),
    [([0, 2], 2), ([0, 0], 2), ([0], 2), (range(3 * SNAPSHOT_CHUNKS_AHEAD), 3 * SNAPSHOT_CHUNKS_AHEAD)],
    ids=["gap", "duplicate", "last chunk missing", "window exceeded"],
)
def test_a_faulty_transfer_is_rejected_and_leaves_no_file(numbers: list[int], count: int) -> None:
    async def check(bench: Bench) -> None:
        bench.peer.begin(bench.receiver)
        for number in numbers:
            bench.peer.chunk(bench.receiver, number)
        bench.peer.end(bench.receiver, count)
        await asyncio.sleep(SETTLE_S)
        assert bench.owner.acknowledged().count(SNAPSHOT_REFUSED) == 1
        assert bench.files() == [] and bench.node.ledger.totals == {"early": 1}

    on_a_bench(check)


def test_a_restarted_transfer_removes_the_partial_file_of_the_first_attempt() -> None:
    async def check(bench: Bench) -> None:
        bench.peer.begin(bench.receiver)
        bench.peer.chunk(bench.receiver, 0)
        await asyncio.sleep(SETTLE_S)
        (partial,) = bench.files()
        await bench.install()
        assert bench.node.ledger.totals == {"early": 1, "late": 1}
        assert partial not in bench.files() and snapshot_path(bench.peer.meta.slot) in bench.files()

    on_a_bench(check)


class FullAtTheMark(MemoryDisk):
    """Has space for a snapshot, but not for the file that marks it as received."""

    async def open(self, path: str, *, create: bool = False) -> MemoryFile:
        if path.endswith(".received"):
            raise OutOfSpaceError("no space left on device")
        return await super().open(path, create=create)


def test_a_snapshot_that_cannot_be_marked_as_received_is_rejected_and_removed() -> None:
    async def check(bench: Bench) -> None:
        await bench.install()
        assert bench.owner.acknowledged()[-1] == SNAPSHOT_REFUSED and bench.node.logged("snapshot not stored")
        assert bench.files() == [] and bench.node.ledger.totals == {"early": 1}

    on_a_bench(check, FullAtTheMark)


def test_a_node_that_caught_up_during_the_transfer_keeps_its_state() -> None:
    async def check(bench: Bench) -> None:
        cluster = bench.node.cluster
        bench.peer.begin(bench.receiver)
        cluster.site.env.network.heal()
        await until(lambda: "late" in bench.node.ledger.totals)
        await bench.peer.finish(bench.receiver)
        assert bench.owner.acknowledged()[-1] == len(bench.peer.chunks) + 1, "the sender sees a complete transfer"
        assert not bench.node.logged("snapshot installed") and bench.node.ledger.applied == [b"early=1", b"late=1"]

    on_a_bench(check)


def test_a_node_reports_no_leader_while_it_installs_a_snapshot() -> None:
    async def check(bench: Bench) -> None:
        leaders = []

        async def record_leader() -> None:
            leaders.append(bench.node.replica.leader)

        assert bench.node.replica.leader == bench.peer.node
        bench.receiver.between_steps = record_leader
        await bench.install()
        assert set(leaders) == {NO_NODE}
        assert bench.node.replica.leader == bench.peer.node

    on_a_bench(check)


def test_a_receiver_that_is_stopped_during_an_installation_does_not_complete_it() -> None:
    async def check(bench: Bench) -> None:
        async def stop() -> None:
            bench.receiver.stop()

        bench.receiver.between_steps = stop
        await bench.install()
        assert "late" not in bench.node.ledger.totals and not bench.node.logged("snapshot installed")
        assert snapshot_path(bench.peer.meta.slot) in bench.files(), "the next start uses it"

    on_a_bench(check)


# --- taking ---------------------------------------------------------------------------------------------------------------------


def test_no_snapshot_is_taken_of_a_discarded_state() -> None:
    async def check(bench: Bench) -> None:
        attempts = []

        async def take_snapshot() -> None:
            if not bench.node.replica.registry.has_state:
                attempts.append(bench.creator.begin())
                await bench.creator.wait_until_idle()

        bench.receiver.between_steps = take_snapshot
        await bench.install()
        assert attempts and not bench.node.logged("snapshot")
        assert bench.node.ledger.totals == {"early": 1, "late": 1}

    on_a_bench(check)


def test_one_request_causes_one_snapshot() -> None:
    async def check(bench: Bench) -> None:
        bench.creator.request()
        bench.creator.tick()
        assert not bench.creator.is_idle
        await bench.creator.wait_until_idle()
        bench.creator.tick()
        assert bench.creator.is_idle and len(bench.node.logged("snapshot")) == 1

    on_a_bench(check)


# --- sending --------------------------------------------------------------------------------------------------------------------


def test_a_transfer_ends_as_soon_as_its_receiver_disconnects() -> None:
    async def check(bench: Bench) -> None:
        bench.sender.send(bench.peer.node)
        await asyncio.sleep(SETTLE_S)
        assert bench.owner.frames[-1][0] == FrameType.SNAPSHOT_END and not bench.node.logged("snapshot not sent")
        bench.sender.peer_lost(bench.peer.node)
        await asyncio.sleep(SETTLE_S)
        assert len(bench.node.logged("snapshot not sent")) == 1

    on_a_bench(check)


def test_a_transfer_without_acknowledgements_fails_after_the_stall_timeout() -> None:
    async def check(bench: Bench) -> None:
        bench.sender.send(bench.peer.node)
        await asyncio.sleep(SNAPSHOT_TRANSFER_STALL_MS / 1000 - SETTLE_S)
        assert not bench.node.logged("snapshot not sent")
        await asyncio.sleep(2 * SETTLE_S)
        assert len(bench.node.logged("snapshot not sent")) == 1

    on_a_bench(check)


def test_a_sender_with_a_full_disk_gives_up_and_can_send_later() -> None:
    async def check(bench: Bench) -> None:
        bench.disk.free = 0
        bench.sender.send(bench.peer.node)
        await asyncio.sleep(SETTLE_S)
        assert bench.node.logged("no snapshot") and bench.node.logged("snapshot not sent") and not bench.owner.frames
        bench.disk.free = 1 << 20
        bench.sender.send(bench.peer.node)
        await asyncio.sleep(SETTLE_S)
        assert bench.owner.frames[-1][0] == FrameType.SNAPSHOT_END

    on_a_bench(check)
