"""Applies the log to a node's state machines: each command goes to its state machine, and each outcome to that one's listeners.

The registry assigns indices (safety rule 9), tracks the applied stamps and feature level (safety rule 15), delivers events
between state machines at the same index (safety rule 17), and keeps the rolling digest over entries and results (safety rule 18).
It knows neither how entries are chosen nor what commands mean.

A state machine may require a feature level (`LEVEL`). Until that level is active it gets no commands and no events, so it stays
empty. An empty state machine is in no digest and no snapshot, so nodes agree whether or not their release has it.
"""

from __future__ import annotations

import hashlib
import struct
from array import array
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from itertools import chain, groupby
from typing import Any, Final, Protocol, cast, runtime_checkable

from crc32c import crc32c

from loggos.base.errors import DamageError, InternalError
from loggos.base.events import Event, EventType
from loggos.base.ids import Index, NodeId, Slot, Stamps
from loggos.base.interfaces import EventListener, ExpiryListener, LogListener
from loggos.base.steps import DigestSteps, Steps, run_steps
from loggos.node.batch import EXPIRING, EXPIRING_LEVEL, HEADER, decode_expiring, decode_stamps, parse_runs
from loggos.node.feature_levels import KNOWN_LEVELS, NO_LEVEL, OLDEST_LEVEL, check_level_known, level_not_active_error
from loggos.node.log_listeners import combine_listeners, flatten_listeners

SNAPSHOT_HEAD: Final = struct.Struct(">BqqqqI")  # level, slot, index, wall_ms, cluster_ms, digest
CHUNK_HEAD: Final = struct.Struct(">B")  # state machine id
POSITION: Final = struct.Struct(">qqqqB")  # slot, index, wall_ms, cluster_ms, level
MACHINE_DIGEST: Final = struct.Struct(">BQ")  # state machine id, digest
NO_MACHINE: Final = -1


class AnyOutcome(Protocol):
    """What the registry needs from a command's outcome."""

    codes: list[int]  # one per operation; 0 means success
    marks: list[int]  # one per operation, derived from its effect; nodes compare these


class StateMachine(Protocol):
    """A deterministic state machine: no clock, no randomness, no I/O, and bounded work per command.

    An optional `LEVEL` attribute gives the feature level that it requires.
    """

    @property
    def ID(self) -> int:
        """The state machine's permanent id on the log."""

    def apply(self, first_index: Index, stamps: Any, command: bytes, answer: bool) -> Any:
        """Apply a command whose operations take the indices from `first_index` on, and return an `AnyOutcome`.

        With `answer`, the outcome also holds the replies for the client.
        """

    def snapshot(self) -> Iterator[bytes]:
        """Yield the state, as of the first chunk, in chunks of bounded size."""

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        """Build the state from a snapshot's chunks, in steps, and return a function that makes it the current state.

        Chunks arrive as they are read, so consume at most one per step. No chunks at all mean an empty state.
        """
        ...

    def digest(self) -> int:
        """Return a 64-bit digest of the whole state."""
        ...

    def digest_steps(self) -> DigestSteps:
        """Compute `digest` in bounded steps, between which batches may be applied. The first step only fixes the state.

        Return None if a snapshot is in progress or starts meanwhile; the snapshot is not disturbed.
        """
        ...

    def item_count(self) -> int:
        """Return the number of items that `digest_steps` visits. It is 0 exactly when the state is as it was at creation."""
        ...


@runtime_checkable
class Discardable(Protocol):
    """A state machine whose state is too large to be in memory twice during a restore."""

    def discard_steps(self) -> Iterator[None]:
        """Discard the state and free its memory, in bounded steps. Afterwards the state is as it was at creation."""
        ...


@runtime_checkable
class DiscardListener(Protocol):
    """A listener that can do without its state machine's state for a while."""

    def on_discarded(self) -> None:
        """Called before the state is discarded. Nothing is applied until `restored` is called."""
        ...


@runtime_checkable
class HasFastPath(Protocol):
    """A state machine with a fast path for its most common command."""

    def apply_fast(self, batch: bytes, at: int, end: int, index: Index, stamps: Any) -> tuple[Any, ...] | None:
        """Apply batch[at:end] on the fast path, if it is a single operation of the supported kind and succeeds.

        It takes `index`, has code 0 as it would in `apply`, and emits no events. Return a tuple of its mark and the values for
        `LogListener.applied_fast`. For any other command, change nothing and return None.
        """
        ...


FastPath = Callable[[bytes, int, int, Index, Stamps], tuple[Any, ...] | None]


class EventSource(Protocol):
    """A state machine that emits events."""

    @property
    def EMITS(self) -> Collection[EventType]:
        """The event types that it emits."""

    def events(self, outcome: Any, kinds: Collection[EventType]) -> Iterable[Event]:
        """Return, in order, the events of these types that a command with this outcome emits.

        This is called only if another state machine consumes one of the types.
        """
        ...


class EventConsumer(Protocol):
    """A state machine that consumes the events of others, at the index of the command that emitted them."""

    @property
    def CONSUMES(self) -> Collection[EventType]:
        """The event types that it consumes."""

    def handle_event(self, index: Index, stamps: Any, event: Event) -> bool:
        """Apply an event, and return whether it changed the state. An event cannot be rejected."""
        ...


class StateMachineRegistry:
    """The state machines of one node. `mine(origin, epoch)` returns whether this node is waiting for a run's outcome.

    `levels` are the feature levels that it supports.
    """

    levels = KNOWN_LEVELS

    def __init__(self, machines: Iterable[StateMachine], mine: Callable[[NodeId, int], bool]) -> None:
        self.machines: dict[int, StateMachine] = {
            machine.ID: machine for machine in sorted(machines, key=lambda machine: machine.ID)
        }
        self.listeners: dict[int, LogListener] = {}
        self._event_listeners: dict[int, list[EventListener]] = {}  # the listeners of each state machine that want its events
        self._fast_paths = {m.ID: m.apply_fast for m in self.machines.values() if isinstance(m, HasFastPath)}
        self.is_mine = mine
        self.slot = Slot(0)
        self.index = Index(0)
        self.stamps = Stamps(0, 0, NO_LEVEL)
        self.level_has_risen = False  # whether the level has risen since the start or the last restore
        self.rolling_digest = 0
        self.has_state = True  # False between discarding a state and restoring the next
        self.restores = 0
        self.walks = dict.fromkeys(self.machines, 0)  # snapshots started per state machine; starting one ends the previous
        self.active: frozenset[int] = frozenset()  # the state machines that accept proposals
        self.inactive: dict[int, int] = {}  # the others, each with the feature level that it needs
        self._consumers: dict[EventType, list[EventConsumer]] = {}  # in the order of their ids, which is the same on every node
        self._consumed_types: dict[int, list[EventType]] = {}  # for each emitting state machine, the types that others consume
        self._activate_machines(NO_LEVEL)

    def subscribe(self, machine: int, listener: LogListener) -> None:
        """Add a listener for a state machine. It is called after the existing ones."""
        assert machine in self.machines, machine
        if isinstance(listener, EventListener):
            self._event_listeners.setdefault(machine, []).append(listener)
        self.listeners[machine] = combine_listeners(self.listeners.get(machine), listener)

    def check_active(self, machine: int, until_ms: int = 0) -> None:
        """Raise NotReadyError if the state machine, or a command with a deadline, needs a feature level that is not active."""
        if machine in self.inactive:
            raise level_not_active_error(f"state machine {machine}", self.inactive[machine], self.stamps.level)
        if until_ms and self.stamps.level < EXPIRING_LEVEL:
            raise level_not_active_error("a command with a deadline", EXPIRING_LEVEL, self.stamps.level)

    def _activate_machines(self, level: int) -> None:
        """Work out which state machines are active at this level, and which events they consume."""
        levels = {machine_id: getattr(machine, "LEVEL", OLDEST_LEVEL) for machine_id, machine in self.machines.items()}
        self.inactive = {machine_id: needed for machine_id, needed in levels.items() if needed > max(level, OLDEST_LEVEL)}
        self.active = frozenset(levels.keys() - self.inactive.keys())
        self._consumers = {}
        self._consumed_types = {}
        for machine_id, machine in self.machines.items():
            for kind in getattr(machine, "CONSUMES", ()) if machine_id in self.active else ():
                self._consumers.setdefault(kind, []).append(cast(EventConsumer, machine))
        for machine_id, machine in self.machines.items():
            kinds = [kind for kind in getattr(machine, "EMITS", ()) if self._consumers.get(kind, [machine]) != [machine]]
            if kinds:
                self._consumed_types[machine_id] = kinds

    def apply(self, slot: Slot, payload: bytes) -> None:
        """Apply the batch that was chosen in `slot`. An empty payload is a no-op. Slots must come in order, each once.

        Raises ConfigError if this release does not support the batch's feature level.
        """
        assert slot == self.slot + 1, (slot, self.slot)
        if payload:
            self.stamps = self._stamps_of(slot, payload)
        self.slot = slot
        digest = crc32c(payload, self.rolling_digest)
        if payload:
            marks = self._apply_commands(payload)
            marks.append(self.index)
            digest = crc32c(array("q", marks).tobytes(), digest)
            for listener in self.listeners.values():
                listener.batch_done(self.index)
        self.rolling_digest = digest

    def _stamps_of(self, slot: Slot, payload: bytes) -> Stamps:
        """Return the clocks and the feature level that apply from this batch on. Cluster time and level never decrease."""
        before = self.stamps
        wall_ms, cluster_ms, level = decode_stamps(payload)
        if level > before.level or before.level == NO_LEVEL:
            check_level_known(level, self.levels, f"the entry in slot {slot}")
            self.level_has_risen = self.level_has_risen or before.level != NO_LEVEL
            self._activate_machines(level)
        return Stamps(wall_ms, max(cluster_ms, before.cluster_ms), max(level, before.level))

    def _apply_commands(self, payload: bytes) -> list[int]:
        """Apply each run of a batch, and return the marks of all operations. It is one loop because it is the hottest path."""
        is_mine = self.is_mine
        stamps = self.stamps
        batch_marks: list[int] = []
        cached_id = NO_MACHINE  # the state machine for which `fast_path` was looked up
        fast_path = None
        for machine_id, origin, epoch, at, end in parse_runs(payload, HEADER.size):
            if machine_id != cached_id:
                cached_id = machine_id
                fast_path = self.fast_path(machine_id)
            mine = is_mine(origin, epoch)
            if fast_path is not None:
                index: Index = self.index + 1  # type: ignore[assignment]  # Index(…) would cost a call
                result = fast_path(payload, at, end, index, stamps)
                if result is not None:
                    self.index = index
                    batch_marks.append(result[0])
                    if not mine:
                        continue
                    self.notify_fast_outcome(machine_id, index, result)
                    cached_id = NO_MACHINE  # after a callback, the listener may need every command
                    continue
            batch_marks += self._apply_command(machine_id, payload[at:end], mine)
            cached_id = NO_MACHINE
        return batch_marks

    def fast_path(self, machine_id: int) -> FastPath | None:
        """Return the state machine's fast path, or None if it has none or a listener needs every command (for watches, say)."""
        listener = self.listeners.get(machine_id)
        if listener is not None and listener.needs_every_command():
            return None
        return self._fast_paths.get(machine_id)

    def notify_fast_outcome(self, machine_id: int, index: Index, result: object) -> None:
        """Notify the listener of a command of this node that took the fast path."""
        listener = self.listeners.get(machine_id)
        if listener is not None:
            listener.applied_fast(index, result)

    def _apply_command(self, machine_id: int, command: bytes, mine: bool) -> list[int]:
        """Apply one command, notify its listeners, and return the marks of its operations."""
        machine = self.machines.get(machine_id)
        listener = self.listeners.get(machine_id)
        if machine is None:
            if machine_id == EXPIRING and self.stamps.level >= EXPIRING_LEVEL:
                return self._apply_expiring(command, mine)
            raise InternalError(f"the log holds a command for the unknown state machine {machine_id}: upgrade this node")
        first: Index = self.index + 1  # type: ignore[assignment]  # Index(…) would cost a call
        answer = mine and listener is not None and listener.wants_reply(command)
        outcome = machine.apply(first, self.stamps, command, answer)
        self.index += len(outcome.codes)  # type: ignore[assignment]
        self.notify_outcome(machine_id, command, outcome, first)
        marks: list[int] = outcome.marks
        return marks

    def _apply_expiring(self, command: bytes, mine: bool) -> list[int]:
        """Apply a command with a deadline, or notify its proposer if the deadline has passed."""
        machine_id, until_ms, command = decode_expiring(command)
        if self.stamps.cluster_ms <= until_ms:
            return self._apply_command(machine_id, command, mine)
        for listener in flatten_listeners(self.listeners.get(machine_id)) if mine else ():
            if isinstance(listener, ExpiryListener):
                listener.on_expired(command)
        return []

    def notify_outcome(self, machine_id: int, command: bytes, outcome: Any, first: Index) -> None:
        """Deliver a command's events, then notify its listeners. Its operations took the indices from `first` to `self.index`."""
        if machine_id in self._consumed_types:
            self._dispatch_events(machine_id, outcome)
        listener = self.listeners.get(machine_id)
        if listener is not None:
            listener.applied(self.index, command, outcome)

    def _dispatch_events(self, machine_id: int, outcome: Any) -> None:
        """Deliver events in the order of emission, each to every other state machine that consumes its type (safety rule 17)."""
        source: Any = self.machines[machine_id]
        for event in source.events(outcome, self._consumed_types[machine_id]):
            for consumer in self._consumers[type(event)]:
                if consumer is not source and consumer.handle_event(self.index, self.stamps, event):
                    for listener in self._event_listeners.get(cast(StateMachine, consumer).ID, ()):
                        listener.on_event(self.index, event)

    # --- snapshots -----------------------------------------------------------------------------------------------------------

    def slices(self, machine_ids: Iterable[int]) -> Iterator[tuple[int, bytes]]:
        """Return (state machine id, slice) pairs of the current state of these state machines. Empty ones have no slices.

        Stop iterating once `walks` has changed for any of them.
        """
        parts = []
        for machine_id in machine_ids:
            self.walks[machine_id] += 1
            machine = self.machines[machine_id]
            if machine.item_count():
                part = machine.snapshot()
                first = next(part, None)  # taking the first slice fixes the state
                assert first is not None, f"state machine {machine_id} has items but an empty snapshot"
                parts.append((machine_id, first, part))
        return ((machine_id, piece) for machine_id, first, part in parts for piece in chain((first,), part))

    def snapshot(self) -> Iterator[bytes]:
        """Yield the state as of the first chunk: a header, then each state machine's slices, prefixed with its id."""
        head = self.snapshot_head()
        slices = self.slices(self.machines)
        yield head
        for machine_id, piece in slices:
            yield CHUNK_HEAD.pack(machine_id) + piece

    def snapshot_head(self) -> bytes:
        """Return the first chunk of a snapshot, which holds the log position, the stamps and the rolling digest."""
        wall_ms, cluster_ms, level = self.stamps
        return SNAPSHOT_HEAD.pack(level, self.slot, self.index, wall_ms, cluster_ms, self.rolling_digest)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the whole state with a snapshot's, and notify the listeners."""
        run_steps(self.restore_steps(chunks))()

    def restore_steps(self, chunks: Iterable[bytes], *, discard_first: bool = False) -> Steps:
        """Restore in steps of about a millisecond, and return a function that makes the result the current state.

        Batches may be applied between steps. DamageError, InternalError, or ConfigError (for an unsupported feature level) leave
        the current state unchanged.

        Pass `discard_first` only for a complete and durable snapshot. A `Discardable` state is then freed before its replacement
        is built, and nothing may be applied from the second step on.
        """
        iterator = iter(chunks)
        head = next(iterator, b"")
        if len(head) != SNAPSHOT_HEAD.size:
            raise DamageError("snapshot", 0, "the header chunk is missing")
        level, slot, index, wall_ms, cluster_ms, digest = SNAPSHOT_HEAD.unpack(head)
        if level != NO_LEVEL:
            check_level_known(level, self.levels, f"the snapshot of slot {slot}")
        yield
        if discard_first:
            yield from self._discard_steps()
        replacements = yield from _restore_machines(iterator, self.machines)

        def replace() -> None:
            for replacement in replacements:
                replacement()
            self.slot = Slot(slot)
            self.index = Index(index)
            self.rolling_digest = digest
            self.stamps = Stamps(wall_ms, cluster_ms, level)
            self.level_has_risen = False
            self._activate_machines(level)
            self.has_state = True
            self.restores += 1
            for listener in self.listeners.values():
                listener.restored()

        return replace

    def _discard_steps(self) -> Iterator[None]:
        self.has_state = False
        self.restores += 1  # ends every walk over the state
        for machine_id, machine in self.machines.items():
            listeners = flatten_listeners(self.listeners.get(machine_id))
            tolerant = [each for each in listeners if isinstance(each, DiscardListener)]
            if isinstance(machine, Discardable) and len(tolerant) == len(listeners):
                for each in tolerant:
                    each.on_discarded()
                yield from machine.discard_steps()

    # --- digests of the whole state ------------------------------------------------------------------------------------------

    def full_digest(self) -> int:
        """Return a 64-bit digest of all non-empty state machines. This takes time in proportion to the state."""
        return _full_digest(self._position(), [(machine.ID, machine.digest()) for machine in self._non_empty()])

    def _non_empty(self) -> list[StateMachine]:
        return [machine for machine in self.machines.values() if machine.item_count()]

    def digest_steps(self) -> DigestSteps:
        """Compute `full_digest` in bounded steps, like `StateMachine.digest_steps`."""
        if not self.has_state:
            return None
        position = self._position()
        digests = []
        walks = [(machine.ID, machine.digest_steps()) for machine in self._non_empty()]
        for _, walk in walks:  # fix the state of every state machine in the same step
            try:
                next(walk)
            except StopIteration:
                return None
        yield
        for machine_id, walk in walks:
            digest = yield from walk
            if digest is None:
                return None
            digests.append((machine_id, digest))
        return _full_digest(position, digests)

    def item_count(self) -> int:
        """Return the number of items in all state machines."""
        return sum(machine.item_count() for machine in self.machines.values())

    def _position(self) -> bytes:
        return POSITION.pack(self.slot, self.index, *self.stamps)


def _restore_machines(
    chunks: Iterator[bytes], machines: dict[int, StateMachine]
) -> Generator[None, None, list[Callable[[], None]]]:
    """Restore all state machines from chunks that are grouped by state machine. Return the functions that install them."""
    installers: dict[int, Callable[[], None]] = {}
    for machine_id, part in groupby(chunks, lambda chunk: chunk[0] if chunk else NO_MACHINE):
        if machine_id not in machines:
            raise InternalError("the snapshot holds a state machine that is unknown to this version: upgrade this node")
        if machine_id in installers:
            raise InternalError(f"the snapshot holds state machine {machine_id} in two parts")
        installers[machine_id] = yield from machines[machine_id].restore_steps(chunk[1:] for chunk in part)
    for machine_id, machine in machines.items():
        if machine_id not in installers:
            installers[machine_id] = yield from machine.restore_steps(())
    return [installers[machine_id] for machine_id in machines]


def _full_digest(position: bytes, digests: list[tuple[int, int]]) -> int:
    parts = [MACHINE_DIGEST.pack(machine_id, digest) for machine_id, digest in digests]
    return int.from_bytes(hashlib.blake2b(b"".join((position, *parts)), digest_size=8).digest(), "big")
