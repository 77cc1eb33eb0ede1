"""A child process's copies (*mirrors*) of state machines, which are all at the same log index, and their listeners.

A listener is notified of a command once its mirror has applied it, and of an event once all mirrors have reached that index.
client.py handles the transport.
"""

from __future__ import annotations

import mmap
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from loggos.base.errors import PeerError
from loggos.base.events import Event
from loggos.base.ids import Index, Stamps
from loggos.base.limits import SNAPSHOT_SLICE_BYTES
from loggos.base.state_machine import EXPIRED, Outcome
from loggos.node.feature_levels import NO_LEVEL
from loggos.node.log_listeners import Listeners
from loggos.node.remote.codec import BatchItem, ItemKind
from loggos.node.remote.mirror import FollowedMachine, StateMachineMirror


class ChunkBuffer:
    """The snapshot chunks of one state machine, until they are restored.

    Large chunks are held in separate memory maps, which are returned to the system one by one. On the heap they would permanently
    add half the size of the state.
    """

    def __init__(self) -> None:
        self._waiting: deque[bytes | mmap.mmap] = deque()

    def append(self, chunk: bytes) -> None:
        """Buffer the next chunk of a snapshot that this child process is receiving from the node's main process."""
        if len(chunk) < SNAPSHOT_SLICE_BYTES // 2:
            self._waiting.append(chunk)
            return
        pages = mmap.mmap(-1, len(chunk), mmap.MAP_PRIVATE)
        pages.write(chunk)
        self._waiting.append(pages)

    def drain(self) -> Iterator[bytes]:
        """Yield the buffered chunks of a state machine's snapshot in order, freeing the memory of each."""
        while self._waiting:
            yield self._waiting.popleft()[:]


class MirrorSet:
    """A container for a child process's own copies of replicated state machines, and the listeners to notify of their changes.

    `machines` maps the id of each state machine to how the process subscribes to it.
    """

    def __init__(self, machines: Mapping[int, FollowedMachine]) -> None:
        self.machines = dict(machines)
        self.index = Index(0)
        self.stamps = Stamps(0, 0, NO_LEVEL)
        self.listeners = Listeners(machines)
        self._pending_events: list[tuple[int, Index, Event]] = []  # (machine, index, event), consumed but not yet reported

    def restore_steps(self, position: tuple[Index, Stamps], chunks: Mapping[int, ChunkBuffer]) -> Iterator[None]:
        """Load a snapshot's `chunks` into fresh copies of this child process's state machines, yielding between short steps.

        Then swap them in and notify the log's subscribers. `position` holds the snapshot's zxid and timestamps.
        """
        replacements = []
        for machine, followed in self.machines.items():
            if followed.mirror is not None:
                replacements.append((yield from followed.mirror.restore_steps(chunks[machine].drain())))
        for replace in replacements:
            replace()
        self.index, self.stamps = position
        for listener in self.listeners.all:
            listener.restored()

    def drop_pending_events(self) -> None:
        """Discard the events between state machines that this child process has not yet passed on to its log subscribers.

        A snapshot is about to replace the state to which they refer.
        """
        self._pending_events = []

    # --- the log -------------------------------------------------------------------------------------------------------------

    def apply_item(self, item: BatchItem, is_own: bool) -> Any:
        """Apply the next command or event from the node's main process, and return the command's outcome, or None for an event.

        `is_own` is True if this process proposed the command.
        """
        followed = self.machines.get(item.machine)
        if followed is None:
            raise PeerError(f"received an item of state machine {item.machine}, which this process does not subscribe to")
        if self._pending_events and self._pending_events[0][1] != item.last:
            self._notify_events()
        if item.kind == ItemKind.COMMAND:
            return self._apply(followed, item)
        if item.kind == ItemKind.EVENT:
            self._apply_event(followed.mirror, item)
        elif is_own:
            return self._notify_expired(item)
        return None

    def done(self, index: Index) -> None:
        """Notify this child process's log subscribers that a log entry, whose last operation has the zxid `index`, is applied."""
        if self._pending_events:
            self._notify_events()
        self.index = index
        self.listeners.batch_done(index)

    def _apply(self, followed: FollowedMachine, item: BatchItem) -> Any:
        outcome = followed.codec.decode(item.outcome)
        if followed.mirror is not None:
            followed.mirror.apply(Index(item.last - item.operations + 1), self.stamps, item.command, outcome)
        self.index = item.last
        if self._pending_events:
            self._notify_events()
        for applied in self.listeners.of[item.machine].applied:
            applied(item.last, item.command, outcome)
        return outcome

    def _apply_event(self, mirror: StateMachineMirror | None, item: BatchItem) -> None:
        if mirror is not None:
            self._pending_events.append((item.machine, item.last, mirror.handle_event(item.last, self.stamps, item.outcome)))

    def _notify_expired(self, item: BatchItem) -> Outcome:
        for on_expired in self.listeners.of[item.machine].on_expired:
            on_expired(item.command)
        return Outcome([EXPIRED], [EXPIRED], "the command's deadline had passed")

    def _notify_events(self) -> None:
        events = self._pending_events
        self._pending_events = []
        for machine, index, event in events:
            for on_event in self.listeners.of[machine].on_event:
                on_event(index, event)
