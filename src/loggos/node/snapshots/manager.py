"""Holds one replica's snapshot creator, sender and receiver."""

from __future__ import annotations

from loggos.base.ids import NodeId
from loggos.node.snapshots.creator import SnapshotCreator
from loggos.node.snapshots.receiver import ReceiverOwner, SnapshotReceiver
from loggos.node.snapshots.sender import SnapshotSender
from loggos.storage.journal import Journal
from loggos.storage.snapshots import SnapshotStore


class SnapshotManager:
    """The component that holds a node's snapshot creator, sender and receiver, and passes timer ticks and disconnects to them."""

    def __init__(self, replica: ReceiverOwner, journal: Journal, store: SnapshotStore, journal_bytes: int) -> None:
        self.creator = SnapshotCreator(replica, journal, store, journal_bytes)
        self.sender = SnapshotSender(replica, store, self.creator)
        self.receiver = self.make_receiver(replica, store)

    def make_receiver(self, replica: ReceiverOwner, store: SnapshotStore) -> SnapshotReceiver:
        """Create the component that receives and installs a peer's snapshot. Tests override this to substitute a faulty one."""
        return SnapshotReceiver(replica, store)

    def tick(self) -> None:
        """Run the timers of the snapshot creator, sender and receiver."""
        self.creator.tick()
        self.sender.tick()
        self.receiver.tick()

    def peer_lost(self, node: NodeId) -> None:
        """Abort any snapshot transfer to or from the peer `node`, which has disconnected."""
        self.sender.peer_lost(node)
        self.receiver.peer_lost(node)

    def stop(self) -> None:
        """Stop taking, sending and receiving snapshots. Work in progress ends at its next step."""
        self.creator.stop()
        self.sender.stop()
        self.receiver.stop()
