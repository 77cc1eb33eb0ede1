"""Broken machines, liveness and servers: sessions, multi, watches. Safety rules 11 to 15 and 19."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator

from loggos.base.ids import Index, Stamps
from loggos.base.steps import Steps
from loggos.coordination import snapshot
from loggos.coordination.commands import Outcome, TreeEvent
from loggos.coordination.operations import ApplyContext
from loggos.coordination.service import CoordinationService
from loggos.coordination.session_tracker import SessionTracker
from loggos.coordination.sessions import Session
from loggos.coordination.snapshot import DigestWalk
from loggos.coordination.state_machine import CoordinationStateMachine
from loggos.coordination.write_executor import WriteExecutor
from loggos.coordination.zookeeper.codec import ConnectRequest
from loggos.coordination.zookeeper.connection import ZooKeeperConnection
from loggos.coordination.zookeeper.handshake import Handshake
from loggos.coordination.zookeeper.server import ZooKeeperServer
from tests.sim.planted.bug import DIFFERS, LOST, STALE, Bug, node

# --- sessions ----------------------------------------------------------------------------------------------------------------


class EveryNodeExpires(SessionTracker):
    def may_expire(self) -> bool:
        return True


class ExpiresByFollowers(CoordinationService):
    """Every node proposes the expiry of sessions by what it has heard itself."""

    def make_session_tracker(self) -> SessionTracker:
        return EveryNodeExpires(self.log, self.machine)


class OldLeases(SessionTracker):
    def reset_leases(self) -> None:
        return


class ExpiresAtOnce(CoordinationService):
    """A new leader goes by the leases it happened to know as a follower."""

    def make_session_tracker(self) -> SessionTracker:
        return OldLeases(self.log, self.machine)


class KeepsTouches(SessionTracker):
    def relay_heartbeats(self) -> None:
        if self.leading:
            super().relay_heartbeats()


class TouchesNotRelayed(CoordinationService):
    """A follower does not tell the leader which sessions live."""

    def make_session_tracker(self) -> SessionTracker:
        return KeepsTouches(self.log, self.machine)


class ExpiresActive(CoordinationStateMachine):
    """An expiry goes through although the session acted since."""

    def may_expire(self, session: Session, last_seen: int) -> bool:
        return True


class AnyGeneration(CoordinationStateMachine):
    """Commands of a session's former connections are taken."""

    def is_other_generation(self, session: Session, generation: int) -> bool:
        return False


class TakesGaps(CoordinationStateMachine):
    """A command is taken although one before it is missing."""

    def is_gap(self, session: Session, first_sequence: int) -> bool:
        return False


# --- apply -------------------------------------------------------------------------------------------------------------------


class ReadsItsClock(CoordinationStateMachine):
    """Apply asks this node's clock for the time of a change."""

    def apply(self, first_index: int, stamps: Stamps, command: bytes, answer: bool) -> Outcome:
        return super().apply(first_index, stamps._replace(wall_ms=int(time.time() * 1000)), command, answer)


class ScrubsWhatComesLater(CoordinationStateMachine):
    """A full digest does not keep sessions as they were at its slot: it is of what the walk happens to find."""

    def make_digest_walk(self) -> DigestWalk:
        walk = super().make_digest_walk()
        self.sessions.copy_on_write = None
        return walk


class StoresForItsClients(CoordinationStateMachine):
    """What is stored depends on whether this node owes the client an answer; no entry nor result shows it."""

    class Executor(WriteExecutor):
        def _set_data(self, context: ApplyContext, opcode: int, xid: int, command: bytes, at: int, end: int) -> int:
            code = super()._set_data(context, opcode, xid, command, at, end)
            if context.answer and code == 0 and context.events:
                znode = self.tree.nodes[context.events[-1].path]
                znode.data = (znode.data or b"") + b"!"
            return code

    executor_type = Executor


class KeepsFailedMultis(CoordinationStateMachine):
    """What a multi did before one of its parts failed stays."""

    class Executor(WriteExecutor):
        def roll_back_multi(self, context: ApplyContext, events_before: int) -> None:
            self.tree.undo = None
            del context.events[events_before:]

    executor_type = Executor


class TellsFailedMultis(CoordinationStateMachine):
    """Watchers are notified of what a failed multi took back."""

    class Executor(WriteExecutor):
        def roll_back_multi(self, context: ApplyContext, events_before: int) -> None:
            self.tree.roll_back()

    executor_type = Executor


class RestoreMerges(CoordinationStateMachine):
    """A snapshot that is installed brings what it holds, and takes nothing away."""

    def discard_steps(self) -> Iterator[None]:
        return iter(())

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        replace = yield from super().restore_steps(chunks)

        def merge() -> None:
            old = self.tree
            replace()
            for path, znode in old.nodes.items():
                if path not in self.tree.nodes and not znode.owner and not znode.children:
                    parent = self.tree.nodes.get(path.rpartition(b"/")[0] or b"/")
                    if parent is not None:
                        self.tree.nodes[path] = znode
                        self.tree.link(path, parent)

        return merge


class ForgetsSequences(CoordinationStateMachine):
    """A snapshot does not bring back up to where a session's commands were applied."""

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        replace = yield from super().restore_steps(chunks)

        def forget() -> None:
            replace()
            for session in self.sessions.values():
                session.sequence = 0

        return forget


class ChangesUnderSnapshot(CoordinationStateMachine):
    """A snapshot in the making does not keep what changes before the walk comes by."""

    def snapshot(self) -> Iterable[bytes]:  # type: ignore[override]
        walk = snapshot.SnapshotWalk(self.tree, self.sessions, self.slice_items)
        self.tree.copy_on_write = self.sessions.copy_on_write = None
        return walk.slices()


# --- watches and replies -------------------------------------------------------------------------------------------------------


class EventsFirst(ZooKeeperConnection):
    def queue_event(self, frame: bytes) -> None:
        self.output.frames.insert(0, frame)
        self.service.unflushed[self] = None


class EventBeforeRegistration(ZooKeeperServer):
    """An event overtakes the replies that are queued, the one that registered its watch among them."""

    def factory(self) -> ZooKeeperConnection:
        return EventsFirst(self)


class LateEvents(ZooKeeperConnection):
    def queue_event(self, frame: bytes) -> None:
        self.server.loop_soon(lambda: self.queue(frame))


class EventAfterReplies(ZooKeeperServer):
    """An event leaves a loop turn later, behind replies that show its change."""

    def factory(self) -> ZooKeeperConnection:
        return LateEvents(self)


class TakesLagForHistory(Handshake):
    def caught_up(self, request: ConnectRequest, is_current: bool) -> None:
        super().caught_up(request, True)


class EndsWhoIsAhead(ZooKeeperServer):
    """A node that lags takes a client that has seen more for one of another history, and ends its session."""

    def factory(self) -> ZooKeeperConnection:
        connection = ZooKeeperConnection(self)
        connection.handshake = TakesLagForHistory(connection)
        return connection


class OwnEventLate(CoordinationService):
    """A client hears of its own change only after the reply to it."""

    def replies_before(self, event: TreeEvent) -> int:
        return event.position + 1


class SnapshotSkipsEvents(CoordinationService):
    """Clients stay connected while a snapshot replaces the state under their watches."""

    def on_discarded(self) -> None:
        return

    def restored(self) -> None:
        self.index = self.log.index


class SyncIsLocal(CoordinationService):
    """A sync is answered from what this node has applied."""

    def sync(self, done: Callable[[Index | None], None]) -> None:
        done(self.index)


WATCHES = ("watch-unasked", "watch-wrong", "watch-late", "watch-missed")

BUGS = (
    Bug(
        "follower-expires",
        "a follower lets sessions expire by its own clock and view",
        13,
        node(service=ExpiresByFollowers),
        ("expiry",),
    ),
    Bug("no-fresh-lease", "a new leader lets sessions expire at once", 13, node(service=ExpiresAtOnce), ("expiry",)),
    Bug(
        "touches-not-relayed",
        "a follower keeps its sessions' touches to itself",
        13,
        node(service=TouchesNotRelayed),
        ("expiry",),
    ),
    Bug(
        "expire-ignores-touch",
        "an expiry goes through although the session acted since",
        13,
        node(machine=ExpiresActive),
        ("expiry",),
    ),
    Bug("old-generation-accepted", "a session's former connection can still write", 11, node(machine=AnyGeneration), LOST),
    Bug("sequence-gap-accepted", "a command is taken although one before it is missing", 11, node(machine=TakesGaps), LOST),
    Bug("clock-read-at-apply", "apply reads the node's clock", 14, node(machine=ReadsItsClock), DIFFERS),
    Bug(
        "scrub-races-log",
        "what changes under a scrub is not digested as it was",
        18,
        node(machine=ScrubsWhatComesLater),
        ("digest", "node-stopped"),
    ),
    Bug(
        "stores-for-its-clients",
        "what a write stores depends on whose client it is",
        18,
        node(machine=StoresForItsClients),
        ("digest", "node-stopped"),
    ),
    Bug(
        "multi-keeps-effects",
        "what a multi did before it failed stays",
        15,
        node(machine=KeepsFailedMultis),
        ("log-result", *LOST),
    ),
    Bug("multi-fires", "watchers are notified of what a failed multi took back", 15, node(machine=TellsFailedMultis), WATCHES),
    Bug(
        "restore-merges",
        "a snapshot that is installed takes nothing away",
        19,
        node(machine=RestoreMerges),
        ("log-result", *LOST),
    ),
    Bug("snapshot-forgets-sequences", "a restored session has applied nothing yet", 11, node(machine=ForgetsSequences), LOST),
    Bug(
        "snapshot-races-log",
        "what changes under a snapshot in the making is not kept as it was",
        19,
        node(machine=ChangesUnderSnapshot),
        LOST,
    ),
    Bug(
        "event-before-registration",
        "an event overtakes the reply that registered its watch",
        17,
        node(listener=EventBeforeRegistration),
        WATCHES,
    ),
    Bug("event-after-reply", "an event comes after a reply that shows its change", 17, node(listener=EventAfterReplies), WATCHES),
    Bug(
        "lag-taken-for-history",
        "a node that lags ends the sessions of clients that have seen more",
        8,
        node(listener=EndsWhoIsAhead),
        ("log-order",),
    ),
    Bug("own-event-late", "a client hears of its own change after the reply to it", 17, node(service=OwnEventLate), WATCHES),
    Bug(
        "snapshot-skips-events",
        "clients stay while a snapshot replaces the state under their watches",
        17,
        node(service=SnapshotSkipsEvents),
        (*WATCHES, *STALE),
    ),
    Bug("sync-is-local", "a sync is answered from what this node has applied", 8, node(service=SyncIsLocal), STALE),
)
