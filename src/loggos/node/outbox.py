"""What this node has handed to the log and waits for: admission, epochs, and the fate of each run (rule 12).

A run is *queued* (not yet with a leader) or *sent* (with the leader, or in a slot). When another node leads or the way to the
leader breaks, the fate of what was sent is unknown: the epoch moves on, everything is dropped, what was queued meanwhile too,
and services are told. While nobody leads, what was sent may yet be applied, and is waited for. Nothing is ever sent twice.
Beside each own run it keeps who proposed it, for several may propose for one machine. What is urgent goes first, and is still
taken when less urgent commands are refused. Pure bookkeeping: it sends nothing itself.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from loggos.base.errors import OverloadedError
from loggos.base.ids import NodeId
from loggos.base.interfaces import Priority
from loggos.base.limits import PROPOSALS_BYTES_MAX
from loggos.node.batch import EPOCHS, EXPIRING, RUN_HEADER, encode_expiring, encode_run

OwnRun = tuple[int, object]  # size, proposer
_MEMBERS, _OFFSETS = Priority.MEMBERS, Priority.OFFSETS  # compared for every write, and an enum's members are slow to look up


class Outbox:
    """`first_epoch` must differ between lives of a node, so that a late run of an old life is not taken for a new one."""

    def __init__(self, node: NodeId, first_epoch: int, bytes_max: int = PROPOSALS_BYTES_MAX) -> None:
        self._node = node
        self.epoch = first_epoch % EPOCHS
        self.queue: list[bytes] = []  # encoded runs, the most urgent first; on a leader, forwarded blobs of runs too
        self.queue_bytes = 0
        self.queue_runs = 0
        self._owners: list[OwnRun | None] = []  # of what is in the queue; None: others' runs
        self._high_priority = self._low_priority = (
            0  # so many at the front and at the end of the queue are of MEMBERS and OFFSETS
        )
        self._sent_own: deque[OwnRun] = deque()  # own runs that are out
        self._own_bytes = 0
        self._writable_waiters: list[tuple[int, Callable[[], None]]] = []  # below how many own bytes, and whom to tell
        self.proposer: object = None  # of the run that `is_mine` last found; None: who proposed it did not say
        self.limit(bytes_max)

    def limit(self, bytes_max: int) -> None:
        """From now on take no more than this of its own; of what is urgent a quarter more, of what is patient half."""
        self._bytes_max = bytes_max
        self._bounds = (bytes_max + bytes_max // 4, bytes_max, bytes_max // 2)

    def put(
        self,
        machine: int,
        command: bytes,
        proposer: object = None,
        priority: Priority = Priority.METADATA,
        until_ms: int = 0,
    ) -> None:
        """Queue an own command. OverloadedError: nothing was taken."""
        if until_ms:
            machine, command = EXPIRING, encode_expiring(machine, until_ms, command)
        size = len(command) + RUN_HEADER.size
        if self._own_bytes + size > self._bounds[priority] and self._own_bytes:
            raise OverloadedError(f"{self._own_bytes} bytes of node {self._node} wait for the log: wait for outcomes first")
        self._insert(encode_run(machine, self._node, self.epoch, command), (size, proposer), priority)
        self.queue_runs += 1
        self._own_bytes += size

    def put_forwarded(self, runs: bytes, count: int) -> bool:
        """Queue `count` runs of another node (leader only). False: the queue is full, nothing was taken."""
        if self.queue_bytes + len(runs) > 4 * self._bytes_max:
            return False
        self._insert(runs, None, Priority.METADATA)
        self.queue_runs += count
        return True

    def _insert(self, runs: bytes, owner: OwnRun | None, priority: Priority) -> None:
        at = len(self.queue)
        if priority is _MEMBERS:
            at = self._high_priority
            self._high_priority += 1
        elif priority is _OFFSETS:
            self._low_priority += 1
        else:
            at -= self._low_priority
        self.queue.insert(at, runs)
        self._owners.insert(at, owner)
        self.queue_bytes += len(runs)

    def when_writable(self, callback: Callable[[], None], priority: Priority = Priority.METADATA) -> None:
        """Half of what it takes must be free again: who waits shall not be refused after the first command."""
        self._writable_waiters.append((self._bounds[priority] // 2, callback))

    @property
    def has_waiters(self) -> bool:
        """Whether any caller of `when_writable` is still waiting."""
        return bool(self._writable_waiters)

    def notify_writable(self) -> None:
        """Call those that waited and may go on. To be called now and then, outside of `apply`."""
        if self._writable_waiters:
            waiting, self._writable_waiters = self._writable_waiters, []
            for bound, callback in waiting:
                if self._own_bytes <= bound:
                    callback()
                else:
                    self._writable_waiters.append((bound, callback))

    def take(self, bytes_max: int) -> list[bytes]:
        """Runs from the front of the queue, at least one, up to `bytes_max` bytes; what is taken counts as sent."""
        if self.queue_bytes <= bytes_max:
            taken, owners = self.queue, self._owners
            self.queue, self._owners, self.queue_bytes, self.queue_runs = [], [], 0, 0
            self._high_priority = self._low_priority = 0
        else:
            size, count = len(self.queue[0]), 1
            while count < len(self.queue) and size + len(self.queue[count]) <= bytes_max:
                size += len(self.queue[count])
                count += 1
            taken, self.queue = self.queue[:count], self.queue[count:]
            owners, self._owners = self._owners[:count], self._owners[count:]
            self.queue_bytes -= size
            self.queue_runs = len(self.queue)  # at the least
            self._high_priority, self._low_priority = (
                max(0, self._high_priority - count),
                min(self._low_priority, len(self.queue)),
            )
        self._sent_own.extend([owner for owner in owners if owner is not None])
        return taken

    def is_mine(self, origin: NodeId, epoch: int) -> bool:
        """Is an applied run one that this node waits for? Then `proposer` says whose. Called once for each, in log order."""
        if origin != self._node or epoch != self.epoch or not self._sent_own:
            return False
        size, self.proposer = self._sent_own.popleft()
        self._own_bytes -= size
        return True

    def proposers(self) -> list[object]:
        """Of all own runs that are out or wait, in order."""
        return [owner[1] for owner in (*self._sent_own, *self._owners) if owner is not None]

    @property
    def has_sent(self) -> bool:
        return bool(self._sent_own)

    def interrupt(self, queued_too: bool = False) -> bool:
        """Leadership changed. If anything was out: give up everything under a new epoch, and say True. `queued_too`: what was
        queued as this node's own leader is no other's to take (an expiry that its own clock has judged, rule 13)."""
        if not self._sent_own and not (queued_too and any(self._owners)):
            self._keep_only_own()
            return False
        self.epoch = (self.epoch + 1) % EPOCHS
        self.queue, self._owners, self.queue_bytes, self.queue_runs = [], [], 0, 0
        self._high_priority = self._low_priority = self._own_bytes = 0
        self._sent_own.clear()
        return True

    def _keep_only_own(self) -> None:
        """Nothing of ours was out: ours may wait for the next leader; others' runs are theirs to give up."""
        own = [(runs, owner) for runs, owner in zip(self.queue, self._owners, strict=True) if owner is not None]
        self.queue, self._owners = [runs for runs, _ in own], [owner for _, owner in own]
        self.queue_bytes, self.queue_runs = sum([len(runs) for runs in self.queue]), len(self.queue)
