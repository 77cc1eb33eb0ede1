"""A copy from one topic to another as a small model, to be searched through all orders of events (search.py of replicas).

Two copiers share a transactional id that is bound to a lock. The first has the lock, loses it, and knows nothing of it. What is
decided, the shipped rules decide (`Transactions`); the model adds what lies between: records and markers in two partitions, and
brokers that tell the log late, or twice, that a marker is there.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from loggos.base.events import LockBound, LockReleased
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command
from loggos.streams.groups.commands import Groups, OffsetCommit, PartitionOffset
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.table_rows import PartitionRow, Topic
from loggos.streams.transactions.commands import (
    LOCK_HOLDER,
    LOCK_PREFIX,
    AddToTxn,
    EndTxn,
    InitProducer,
    MarkersWritten,
    Transactions,
    TxnOffsetCommit,
    unpack_identity,
)
from loggos.streams.transactions.table_rows import ProducerIdentity, TransactionState
from tests.streams.replicas.search import Broken

SOURCE, COPY = bytes(16), b"\1" * 16
PLACES = ((COPY, 0), (COPY, 1))
GROUP, PATH = "copiers", "/copy"
NAME = LOCK_PREFIX + PATH
NOW = Stamps(0, 0, 4)
Rows = tuple[tuple[Any, ...], ...]


class Copier(NamedTuple):
    """`offset`: the record that it copies. `step`: how far it is with that."""

    token: int
    identity: ProducerIdentity | None = None
    offset: int = 0
    step: int = 0


class Entry(NamedTuple):
    """A record's copy, or the marker of a transaction: `number` is not 0 then."""

    offset: int = 0
    number: int = 0
    is_commit: bool = False


class Copying(NamedTuple):
    """`reported`: markers that are there, and of which the log is still to hear. `repeats`: how many of those it may hear
    twice."""

    rows: Rows
    logs: tuple[tuple[Entry, ...], ...]
    copiers: tuple[Copier, ...]
    reported: tuple[tuple[int, int], ...]
    records: int
    repeats: int


class CopyModel:
    """`transactions`: the shipped ones, or some with a bug."""

    transactions: type[Transactions] = Transactions

    def __init__(self, records: int = 2, repeats: int = 1) -> None:
        self._records, self._repeats = records, repeats

    def _machine(self, rows: Rows) -> Transactions:
        topics = Topics()
        topics.topics.put(Topic(SOURCE, "source", 1))
        for place in PLACES:
            topics.partitions.put(PartitionRow(*place, (1,), ()))
        groups = Groups(topics)
        machine = self.transactions(topics, groups)
        for table, found in zip((groups.groups, groups.offsets, *machine.tables), rows, strict=True):
            for row in found:
                table.put(row)
        return machine

    def _rows(self, machine: Transactions) -> Rows:
        tables: tuple[Any, ...] = (machine._groups.groups, machine._groups.offsets, *machine.tables)
        return tuple([tuple(sorted(table, key=repr)) for table in tables])

    def _request(self, state: Copying, command: Command) -> tuple[int, Copying]:
        machine = self._machine(state.rows)
        mark = machine.rules[type(command)](command, Index(1), NOW)
        return mark, state._replace(rows=self._rows(machine))

    def _offset(self, state: Copying) -> int:
        """How far the group is."""
        return next((offset.offset for offset in state.rows[1]), 0)

    def start(self) -> Copying:
        machine = self._machine(((),) * 6)
        machine.handle_event(LockBound(PATH.encode(), 1, LOCK_HOLDER), NOW)
        return Copying(self._rows(machine), ((), ()), (Copier(1), Copier(0)), (), self._records, self._repeats)

    # --- events --------------------------------------------------------------------------------------------------------------

    def steps(self, state: Copying) -> Iterator[tuple[str, Copying]]:
        """All that can happen next."""
        if not state.copiers[1].token:
            machine = self._machine(state.rows)
            machine.handle_event(LockReleased(PATH.encode(), 1), NOW)
            machine.handle_event(LockBound(PATH.encode(), 2, LOCK_HOLDER), NOW)
            yield "the second has the lock", self._with(state._replace(rows=self._rows(machine)), 1, Copier(2))
        for at, copier in enumerate(state.copiers):
            if copier.token:
                yield from self._of_a_copier(state, at, copier)
        machine = self._machine(state.rows)
        for place, log in enumerate(state.logs):
            yield from self._of_a_partition(state, machine, place, log)
        for place, number in state.reported:
            _, after = self._request(state, MarkersWritten(((*PLACES[place], 1, number),)))
            reported = tuple([each for each in state.reported if each != (place, number)])
            yield f"the log hears of marker {number} in {place}", after._replace(reported=reported)
            if state.repeats:
                yield f"the log hears of marker {number} in {place}, and will again", after._replace(repeats=state.repeats - 1)

    def _with(self, state: Copying, at: int, copier: Copier) -> Copying:
        return state._replace(copiers=(*state.copiers[:at], copier, *state.copiers[at + 1 :]))

    def _of_a_copier(self, state: Copying, at: int, copier: Copier) -> Iterator[tuple[str, Copying]]:
        who, me = f"copier {at + 1}", copier.identity
        if me is None:
            mark, after = self._request(state, InitProducer(NAME, 1, 1, token=copier.token))
            begun = copier._replace(identity=unpack_identity(mark), offset=self._offset(after)) if mark > 0 else copier
            yield f"{who} begins: {mark}", self._with(after, at, begun)
        elif copier.step == 0 and state.records:
            mark, after = self._request(state, AddToTxn(NAME, me, PLACES))
            if mark == 0:
                yield f"{who} joins", self._with(after._replace(records=state.records - 1), at, copier._replace(step=1))
        elif copier.step in (1, 2):
            place = copier.step - 1
            if self._machine(state.rows).may_write(*PLACES[place], me):
                logs = list(state.logs)
                logs[place] = (*logs[place], Entry(copier.offset))
                yield (
                    f"{who} writes to {place}",
                    self._with(state._replace(logs=tuple(logs)), at, copier._replace(step=copier.step + 1)),
                )
        elif copier.step == 3:
            commit = OffsetCommit(GROUP, (PartitionOffset(SOURCE, 0, copier.offset + 1),))
            mark, after = self._request(state, TxnOffsetCommit(NAME, me, commit, adds_group=True))
            if mark == 0:
                yield f"{who} promises", self._with(after, at, copier._replace(step=4))
        elif copier.step == 4:
            for is_commit in (True, False):
                yield from self._ends(state, at, copier, is_commit)

    def _ends(self, state: Copying, at: int, copier: Copier, is_commit: bool) -> Iterator[tuple[str, Copying]]:
        assert copier.identity is not None
        mark, after = self._request(state, EndTxn(NAME, copier.identity, is_commit))
        if mark != 0:
            return
        if copier.token < state.copiers[1].token:
            raise Broken(f"copier {at + 1} has lost the lock, and ends a transaction")
        ended = copier._replace(step=0, offset=copier.offset + is_commit)
        yield f"copier {at + 1} {'commits' if is_commit else 'aborts'}", self._with(after, at, ended)

    def _of_a_partition(
        self, state: Copying, machine: Transactions, place: int, log: tuple[Entry, ...]
    ) -> Iterator[tuple[str, Copying]]:
        """Its leader writes the marker that is missing."""
        row = machine.ids.get(NAME)
        if row is None or not row.state.is_decided or (*PLACES[place], 1) not in machine.joined:
            return
        if all(entry.number != row.number for entry in log):
            logs = list(state.logs)
            logs[place] = (*log, Entry(0, row.number, row.state is TransactionState.COMMITTING))
            reported = tuple(sorted({*state.reported, (place, row.number)}))
            yield f"{place} gets marker {row.number}", state._replace(logs=tuple(logs), reported=reported)

    # --- what must hold ------------------------------------------------------------------------------------------------------

    def check(self, state: Copying) -> None:
        """Broken: a record was copied twice or not at all, or a part of a transaction counts."""
        row = self._machine(state.rows).ids.get(NAME)
        seen = [_committed(log) for log in state.logs]
        for offsets, _ in seen:
            if offsets != [*range(len(offsets))]:
                raise Broken(f"the copy has records {offsets}")
        if row is not None and row.state is not TransactionState.ONGOING and not row.state.is_decided:
            if any(is_open for _, is_open in seen):
                raise Broken(f"transaction {row.number} is complete, and a partition lacks its marker")
            if {len(offsets) for offsets, _ in seen} != {self._offset(state)}:
                raise Broken(f"the group is at {self._offset(state)}, and the partitions have {seen}")


def _committed(log: tuple[Entry, ...]) -> tuple[list[int], bool]:
    """The offsets that readers see, and whether there are records whose end is not known."""
    offsets, pending = list[int](), list[int]()
    for entry in log:
        if entry.number:
            offsets += pending if entry.is_commit else []
            pending = []
        else:
            pending.append(entry.offset)
    return offsets, bool(pending)


def with_transactions(transactions: type[Transactions]) -> type[CopyModel]:
    return type(transactions.__name__, (CopyModel,), {"transactions": transactions})
