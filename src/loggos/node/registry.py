"""The machines of a node, fed by the log batch by batch: each command to its machine, each outcome to that machine's
followers.

It assigns indices (rule 9), keeps the log's clocks and its feature level (rule 15) as applied, hands the events of one
machine to the others at the same index (rule 17) and keeps the rolling digest over entries and results (rule 18). It must
not know how entries came to be chosen, nor what commands mean.

A machine may have come with a feature level (`LEVEL`). It is shut until that is in force: nothing is proposed for it and it hears
nothing, so it holds nothing; and what holds nothing is in no digest and no snapshot. So nodes of a release without it agree with
those that have it.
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

SNAPSHOT_HEAD: Final = struct.Struct(">BqqqqI")  # level, slot, index, wall_ms, cell_ms, digest
CHUNK_HEAD: Final = struct.Struct(">B")  # machine
POSITION: Final = struct.Struct(">qqqqB")  # slot, index, wall_ms, cell_ms, level
MACHINE_DIGEST: Final = struct.Struct(">BQ")  # machine
NO_MACHINE: Final = -1


class AnyOutcome(Protocol):
    codes: list[int]  # one per operation; 0: done
    marks: list[int]  # what nodes compare of it: a number per operation, made of what it left


class StateMachine(Protocol):
    """Deterministic state. No clock, no randomness, no I/O; bounded work per command. `LEVEL`, if it has one: the feature level
    that it came with."""

    @property
    def ID(self) -> int: ...

    def apply(self, first_index: Index, stamps: Any, command: bytes, answer: bool) -> Any: ...

    def snapshot(self) -> Iterator[bytes]: ...

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        """Make a snapshot's state beside the present one, step by step; what it gives at last puts it in its place. The chunks
        come as they are read: take one, and pause before the next. None at all: it held nothing."""
        ...

    def digest(self) -> int:
        """64 bits over the whole state, now."""
        ...

    def digest_steps(self) -> DigestSteps:
        """The same of the state as it is at the first step, which does nothing else, in bounded steps between which batches may
        be applied. None instead of it: a snapshot is under way, or was begun meanwhile; that one is not disturbed."""
        ...

    def item_count(self) -> int:
        """How many items `digesting` walks over. 0: it holds nothing, as when it was made."""
        ...


@runtime_checkable
class Discardable(Protocol):
    """A machine whose state is too large to be there twice."""

    def discard_steps(self) -> Iterator[None]:
        """Give the state up, and its memory, in bounded steps. What is left is as good as new."""
        ...


@runtime_checkable
class DiscardListener(Protocol):
    """A follower that can do without its machine's state for a while."""

    def on_discarded(self) -> None:
        """From now on it is given up; `restored` is called when there is one again. Until then nothing is applied."""
        ...


@runtime_checkable
class HasFastPath(Protocol):
    """A machine that knows a plainest kind of command, and a short way for it."""

    def apply_fast(self, batch: bytes, at: int, end: int, index: Index, stamps: Any) -> tuple[Any, ...] | None:
        """Apply the command batch[at:end] if it is one operation of the plainest kind that succeeds: it takes `index` and code 0,
        as `apply` would say, and makes no events for other machines. Gives first its mark, then what its follower is told with
        it; None, and has done nothing, where it is anything else."""
        ...


FastPath = Callable[[bytes, int, int, Index, Stamps], tuple[Any, ...] | None]


class EventSource(Protocol):
    """A machine of which others may hear."""

    @property
    def MAKES(self) -> Collection[EventType]: ...

    def events(self, outcome: Any, kinds: Collection[EventType]) -> Iterable[Event]:
        """What a command that had this outcome makes of these kinds, in order. Asked only where somebody hears one of them."""
        ...


class EventConsumer(Protocol):
    """A machine that reacts to what happens in others, at the same index."""

    @property
    def HEARS(self) -> Collection[EventType]: ...

    def handle_event(self, index: Index, stamps: Any, event: Event) -> bool:
        """Did it change anything? An event cannot be refused."""
        ...


class StateMachineRegistry:
    """Applies batches. `mine(origin, epoch)` says whether this node waits for a run's outcome. `levels`: those it knows."""

    levels = KNOWN_LEVELS

    def __init__(self, machines: Iterable[StateMachine], mine: Callable[[NodeId, int], bool]) -> None:
        self.machines: dict[int, StateMachine] = {
            machine.ID: machine for machine in sorted(machines, key=lambda machine: machine.ID)
        }
        self.listeners: dict[int, LogListener] = {}
        self._event_listeners: dict[
            int, list[EventListener]
        ] = {}  # those of its followers that want to hear what a machine heard
        self._fast_paths = {m.ID: m.apply_fast for m in self.machines.values() if isinstance(m, HasFastPath)}
        self.is_mine = mine
        self.slot = Slot(0)
        self.index = Index(0)
        self.stamps = Stamps(0, 0, NO_LEVEL)
        self.level_has_risen = (
            False  # has a batch of an older level than the one in force been applied here, after the last restore?
        )
        self.rolling_digest = 0
        self.has_state = True  # False: a state was given up, and the next one is not there yet
        self.restores = 0
        self.walks = dict.fromkeys(self.machines, 0)  # snapshots begun of each: beginning one ends the one before
        self.active: frozenset[int] = frozenset()  # machines that may be proposed for
        self.inactive: dict[int, int] = {}  # the others, each with the feature level that it waits for
        self._consumers: dict[EventType, list[EventConsumer]] = {}  # by the ids of the machines: the order is fixed
        self._consumed_types: dict[
            int, list[EventType]
        ] = {}  # what others hear of a machine; of whom nobody hears anything, nothing
        self._activate_machines(NO_LEVEL)

    def subscribe(self, machine: int, listener: LogListener) -> None:
        """Tell `follower` of this machine, after those that follow it already."""
        assert machine in self.machines, machine
        if isinstance(listener, EventListener):
            self._event_listeners.setdefault(machine, []).append(listener)
        self.listeners[machine] = combine_listeners(self.listeners.get(machine), listener)

    def check_active(self, machine: int, until_ms: int = 0) -> None:
        """NotReadyError: the feature level is not in force that brought the machine, or commands with an end."""
        if machine in self.inactive:
            raise level_not_active_error(f"machine {machine}", self.inactive[machine], self.stamps.level)
        if until_ms and self.stamps.level < EXPIRING_LEVEL:
            raise level_not_active_error("a command with an end", EXPIRING_LEVEL, self.stamps.level)

    def _activate_machines(self, level: int) -> None:
        """This level is in force: who may be proposed for, and who hears what."""
        levels = {machine_id: getattr(machine, "LEVEL", OLDEST_LEVEL) for machine_id, machine in self.machines.items()}
        self.inactive = {machine_id: needed for machine_id, needed in levels.items() if needed > max(level, OLDEST_LEVEL)}
        self.active = frozenset(levels.keys() - self.inactive.keys())
        self._consumers, self._consumed_types = {}, {}
        for machine_id, machine in self.machines.items():
            for kind in getattr(machine, "HEARS", ()) if machine_id in self.active else ():
                self._consumers.setdefault(kind, []).append(cast(EventConsumer, machine))
        for machine_id, machine in self.machines.items():
            kinds = [kind for kind in getattr(machine, "MAKES", ()) if self._consumers.get(kind, [machine]) != [machine]]
            if kinds:
                self._consumed_types[machine_id] = kinds

    def apply(self, slot: Slot, payload: bytes) -> None:
        """Apply the batch chosen in `slot`; an empty payload is a no-op. Slots come in order, each once. ConfigError: it is of a
        feature level that this release does not know."""
        assert slot == self.slot + 1, (slot, self.slot)
        if payload:
            self.stamps = self._stamps_of(slot, payload)
        self.slot = slot
        digest = crc32c(payload, self.rolling_digest)
        if payload:
            marks = self._apply_runs(payload)
            marks.append(self.index)
            digest = crc32c(array("q", marks).tobytes(), digest)
            for listener in self.listeners.values():
                listener.batch_done(self.index)
        self.rolling_digest = digest

    def _stamps_of(self, slot: Slot, payload: bytes) -> Stamps:
        """What is in force from this batch on: neither the cell's clock nor the level goes back."""
        before, (wall_ms, cluster_ms, level) = self.stamps, decode_stamps(payload)
        if level > before.level or before.level == NO_LEVEL:
            check_level_known(level, self.levels, f"the entry in slot {slot}")
            self.level_has_risen = self.level_has_risen or before.level != NO_LEVEL
            self._activate_machines(level)
        return Stamps(wall_ms, max(cluster_ms, before.cluster_ms), max(level, before.level))

    def _apply_runs(self, payload: bytes) -> list[int]:
        """Each run of a batch to its machine. Gives the marks of all operations: one loop, for it is the hottest there is."""
        is_mine, stamps = self.is_mine, self.stamps
        batch_marks: list[int] = []
        known_id, fast_path = NO_MACHINE, None
        for machine_id, origin, epoch, at, end in parse_runs(payload, HEADER.size):
            if machine_id != known_id:
                known_id, fast_path = machine_id, self.fast_path(machine_id)
            mine = is_mine(origin, epoch)
            if fast_path is not None:
                index: Index = self.index + 1  # type: ignore[assignment]  # to say Index(…) costs a call
                result = fast_path(payload, at, end, index, stamps)
                if result is not None:
                    self.index = index
                    batch_marks.append(result[0])
                    if not mine:
                        continue
                    self.notify_fast_outcome(machine_id, index, result)
                    known_id = NO_MACHINE  # who was told may have to hear more from now on
                    continue
            batch_marks += self._apply_run(machine_id, payload[at:end], mine)
            known_id = NO_MACHINE
        return batch_marks

    def fast_path(self, machine_id: int) -> FastPath | None:
        """The machine's short way, while nobody must be told what it does: no watch could fire."""
        listener = self.listeners.get(machine_id)
        if listener is not None and listener.needs_every_command():
            return None
        return self._fast_paths.get(machine_id)

    def notify_fast_outcome(self, machine_id: int, index: Index, result: object) -> None:
        """Tell the follower what the short way did with a command of this node's own."""
        listener = self.listeners.get(machine_id)
        if listener is not None:
            listener.applied_fast(index, result)

    def _apply_run(self, machine_id: int, command: bytes, mine: bool) -> list[int]:
        """One command, and whoever listens is told. Gives the marks of its operations."""
        machine, listener = self.machines.get(machine_id), self.listeners.get(machine_id)
        if machine is None:
            if machine_id == EXPIRING and self.stamps.level >= EXPIRING_LEVEL:
                return self._apply_expiring(command, mine)
            raise InternalError(f"the log holds a command for machine {machine_id}, unknown here: upgrade this node")
        first: Index = self.index + 1  # type: ignore[assignment]  # to say Index(…) costs a call
        answer = mine and listener is not None and listener.wants_reply(command)
        outcome = machine.apply(first, self.stamps, command, answer)
        self.index += len(outcome.codes)  # type: ignore[assignment]
        self.notify_outcome(machine_id, command, outcome, first)
        marks: list[int] = outcome.marks
        return marks

    def _apply_expiring(self, command: bytes, mine: bool) -> list[int]:
        """A command with an end: the other machine's, while that has not passed."""
        machine_id, until_ms, command = decode_expiring(command)
        if self.stamps.cluster_ms <= until_ms:
            return self._apply_run(machine_id, command, mine)
        for listener in flatten_listeners(self.listeners.get(machine_id)) if mine else ():
            if isinstance(listener, ExpiryListener):
                listener.on_expired(command)
        return []

    def notify_outcome(self, machine_id: int, command: bytes, outcome: Any, first: Index) -> None:
        """Tell other machines, then the followers, what a command did; its operations took the indices from `first` to
        `self.index`."""
        if machine_id in self._consumed_types:
            self._dispatch_events(machine_id, outcome)
        listener = self.listeners.get(machine_id)
        if listener is not None:
            listener.applied(self.index, command, outcome)

    def _dispatch_events(self, machine_id: int, outcome: Any) -> None:
        """Rule 17: events in the order in which they were made, each to every machine that hears its kind."""
        source: Any = self.machines[machine_id]
        for event in source.events(outcome, self._consumed_types[machine_id]):
            for consumer in self._consumers[type(event)]:
                if consumer is not source and consumer.handle_event(self.index, self.stamps, event):
                    for listener in self._event_listeners.get(cast(StateMachine, consumer).ID, ()):
                        listener.on_event(self.index, event)

    # --- snapshots -----------------------------------------------------------------------------------------------------------

    def slices(self, machine_ids: Iterable[int]) -> Iterator[tuple[int, bytes]]:
        """Slices of the state of these machines as it is now, each with its machine's id; none of one that holds nothing. Take no
        further one once `walks` of any of them has moved on."""
        parts = []
        for machine_id in machine_ids:
            self.walks[machine_id] += 1
            machine = self.machines[machine_id]
            if machine.item_count():
                part = machine.snapshot()
                first = next(part, None)  # its start is fixed now
                assert first is not None, f"machine {machine_id} counts items and has no state"
                parts.append((machine_id, first, part))
        return ((machine_id, piece) for machine_id, first, part in parts for piece in chain((first,), part))

    def snapshot(self) -> Iterator[bytes]:
        """Chunks of the state as it is when the first one is taken: a head, then each machine's slices behind its id."""
        head, slices = self.snapshot_head(), self.slices(self.machines)
        yield head
        for machine_id, piece in slices:
            yield CHUNK_HEAD.pack(machine_id) + piece

    def snapshot_head(self) -> bytes:
        wall_ms, cluster_ms, level = self.stamps
        return SNAPSHOT_HEAD.pack(level, self.slot, self.index, wall_ms, cluster_ms, self.rolling_digest)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace everything by a snapshot's state; followers are told."""
        run_steps(self.restore_steps(chunks))()

    def restore_steps(self, chunks: Iterable[bytes], *, discard_first: bool = False) -> Steps:
        """The same in steps of about a millisecond, between which batches may be applied to the present state; what it gives at
        last replaces that. DamageError, InternalError, ConfigError (its feature level is not known): nothing has changed.

        `forget`: the snapshot is whole and durable, so a large state is given up before the next one is made (Forgets), and
        nothing may be applied from the second step on."""
        iterator = iter(chunks)
        head = next(iterator, b"")
        if len(head) != SNAPSHOT_HEAD.size:
            raise DamageError("snapshot", 0, "it does not begin with a head")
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
            self.slot, self.index, self.rolling_digest = Slot(slot), Index(index), digest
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
        self.restores += 1  # whoever walks over the state takes no further step
        for machine_id, machine in self.machines.items():
            listeners = flatten_listeners(self.listeners.get(machine_id))
            tolerant = [each for each in listeners if isinstance(each, DiscardListener)]
            if isinstance(machine, Discardable) and len(tolerant) == len(listeners):
                for each in tolerant:
                    each.on_discarded()
                yield from machine.discard_steps()

    # --- digests of the whole state ------------------------------------------------------------------------------------------

    def full_digest(self) -> int:
        """64 bits over the whole state of every machine that holds anything, now; takes time in proportion to it."""
        return _full_digest(self._position(), [(machine.ID, machine.digest()) for machine in self._non_empty()])

    def _non_empty(self) -> list[StateMachine]:
        return [machine for machine in self.machines.values() if machine.item_count()]

    def digest_steps(self) -> DigestSteps:
        """The same in bounded steps, as machines have it (Machine.digesting)."""
        if not self.has_state:
            return None
        position, digests = self._position(), []
        walks = [(machine.ID, machine.digest_steps()) for machine in self._non_empty()]
        for _, walk in walks:  # every machine fixes its start now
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
        return sum(machine.item_count() for machine in self.machines.values())

    def _position(self) -> bytes:
        return POSITION.pack(self.slot, self.index, *self.stamps)


def _restore_machines(
    chunks: Iterator[bytes], machines: dict[int, StateMachine]
) -> Generator[None, None, list[Callable[[], None]]]:
    """The states of all machines, made of chunks that come machine after machine: what puts each in its place."""
    made: dict[int, Callable[[], None]] = {}
    for machine_id, part in groupby(chunks, lambda chunk: chunk[0] if chunk else NO_MACHINE):
        if machine_id not in machines:
            raise InternalError("a snapshot holds a machine that is unknown to this version: upgrade this node")
        if machine_id in made:
            raise InternalError(f"a snapshot holds machine {machine_id} in two parts")
        made[machine_id] = yield from machines[machine_id].restore_steps(chunk[1:] for chunk in part)
    for machine_id, machine in machines.items():
        if machine_id not in made:
            made[machine_id] = yield from machine.restore_steps(())
    return [made[machine_id] for machine_id in machines]


def _full_digest(position: bytes, digests: list[tuple[int, int]]) -> int:
    parts = [MACHINE_DIGEST.pack(machine_id, digest) for machine_id, digest in digests]
    return int.from_bytes(hashlib.blake2b(b"".join((position, *parts)), digest_size=8).digest(), "big")
