"""What the log takes and refuses of transactions."""

from __future__ import annotations

from itertools import product

import pytest
from hypothesis import strategies as st

from loggos.base.events import Event, LockBound, LockReleased, RegistrationLive
from loggos.base.ids import Index, Stamps
from loggos.base.limits import TRANSACTIONAL_ID_IDLE_MS
from loggos.base.state_machine import Command
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.commands import OffsetCommit, PartitionOffset
from loggos.streams.groups.consumers.commands import BumpGroupEpoch
from loggos.streams.groups.consumers.table_rows import ConsumerMember
from loggos.streams.state_machine import StreamsMachine
from loggos.streams.topics.commands import DATA, CreateTopic, DropTopic
from loggos.streams.transactions.commands import (
    ABORTED_FIRST,
    EPOCH_LAST,
    LOCK_HOLDER,
    STALE_CONNECTION,
    TRANSACTION_OFFSETS_MAX,
    AbortTimedOut,
    AddToTxn,
    EndTxn,
    ExpireTransactionalIds,
    InitProducer,
    MarkersWritten,
    Transactions,
    TxnOffsetCommit,
    unpack_identity,
)
from loggos.streams.transactions.table_rows import ConnectionId, ProducerIdentity, TransactionRow, TransactionState
from loggos.streams.transactions.timeouts import overdue
from tests.base.machine_suite import CHECKS, Check
from tests.streams.groups.kit import TOPIC, driver, machine_of

P0, P1 = (TOPIC, 0), (TOPIC, 1)


def commands() -> list[bytes]:
    """Of a few ids, epochs and places, so that many meet the same rows."""
    names, identities, tops = ("x", "y"), [ProducerIdentity(*each) for each in product(range(2), range(3))], range(3)
    speakers = (None, ConnectionId(1, 1), ConnectionId(1, 2), ConnectionId(2, 1, is_known=True))
    commits = [OffsetCommit(group, (PartitionOffset(TOPIC, number, 5),)) for group, number in product("gh", range(2))]
    found: list[Command] = [CreateTopic(TOPIC, "t", ((1,), (1,))), DropTopic(TOPIC)]
    found += [InitProducer(*each) for each in product(names, (1,), range(2), (None, identities[0]), speakers)]
    found += [AddToTxn(*each) for each in product(names, identities, ((), (P0,), (P0, P1)), ((), ("g",)), speakers[:2])]
    found += [TxnOffsetCommit(*each) for each in product(names, identities, commits, (True, False))]
    found += [EndTxn(*each) for each in product(names, identities, (True, False), (-1, 1), speakers[:2])]
    found += [AbortTimedOut(((name, number),)) for name, number in product(names, tops)]
    found += [
        MarkersWritten(((*place, producer, number), (*P1, producer, number)))
        for place, producer, number in product((P0,), range(2), tops)
    ]
    found += [ExpireTransactionalIds(((name, 10 * number),)) for name, number in product(names, tops)]
    return [command.encoded() for command in found]


@pytest.mark.parametrize("check", CHECKS)
def test_tables(check: Check) -> None:
    check(StreamsMachine, st.sampled_from(commands()))


class Log:
    """With one broker (1), the topic of four partitions, and one transactional id."""

    def __init__(self) -> None:
        self._driver = driver()
        self.machine = machine_of(self._driver)
        self.fresh = 100

    @property
    def transactions(self) -> Transactions:
        return self.machine.transactions

    @property
    def state(self) -> TransactionState:
        return self.transactions.ids["x"].state

    def request(self, command: Command) -> int:
        outcome = self._driver.run(command.encoded())
        assert outcome.is_done, outcome
        return outcome.marks[0]

    def begin(
        self, expected: ProducerIdentity | None = None, connection: ConnectionId | None = None, token: int = 0
    ) -> ProducerIdentity | int:
        self.fresh += 1
        mark = self.request(InitProducer("x", 60_000, self.fresh, expected, connection, token))
        return unpack_identity(mark) if mark > 0 else mark

    def producer(self) -> ProducerIdentity:
        begun = self.begin()
        assert isinstance(begun, ProducerIdentity)
        return begun

    def marked(self, *keys: tuple[bytes, int]) -> None:
        row = self.transactions.ids["x"]
        assert row.marker is not None
        marks = [(*key, row.marker.producer, row.number) for key in keys]
        assert self.request(MarkersWritten(tuple(marks))) == 1


def test_a_transaction_is_complete_when_each_partition_has_its_marker() -> None:
    log = Log()
    me = log.producer()
    assert me == ProducerIdentity(101, 0)
    assert not log.transactions.may_write(*P0, me)
    assert log.request(AddToTxn("x", me, (P0, P1))) == 0
    assert log.transactions.may_write(*P0, me) and not log.transactions.may_write(*P0, ProducerIdentity(101, 1))
    assert log.request(EndTxn("x", me, True)) == 0
    assert not log.transactions.may_write(*P0, me)
    log.marked(P0)
    assert log.request(AddToTxn("x", me, (P0,))) == -Code.CONCURRENT_TRANSACTIONS
    assert log.begin() == -Code.CONCURRENT_TRANSACTIONS
    log.marked(P1)
    assert log.state is TransactionState.COMMITTED
    assert log.request(EndTxn("x", me, True)) == 0, "he has not heard the first answer"
    assert log.request(EndTxn("x", me, False)) == -Code.INVALID_TXN_STATE


def test_a_late_completion_does_not_end_the_next_transaction() -> None:
    log = Log()
    me = log.producer()
    for number in (1, 2):
        log.request(AddToTxn("x", me, (P0,)))
        log.request(EndTxn("x", me, True))
        assert log.request(MarkersWritten(((*P0, me.producer, number - 1),))) == 0
        assert log.state is TransactionState.COMMITTING
        log.marked(P0)


def test_a_producer_that_starts_over_ends_what_its_predecessor_began() -> None:
    log = Log()
    old = log.producer()
    log.request(AddToTxn("x", old, (P0,)))
    assert log.begin() == ABORTED_FIRST
    assert log.state is TransactionState.ABORTING
    log.marked(P0)
    new = log.producer()
    assert new == ProducerIdentity(old.producer, old.epoch + 2), "the one between is that of the marker"
    assert log.request(AddToTxn("x", old, (P0,))) == log.request(EndTxn("x", old, True)) == -Code.PRODUCER_FENCED
    assert log.begin(expected=old) == -Code.PRODUCER_FENCED
    assert log.begin(expected=new) == ProducerIdentity(new.producer, new.epoch + 1)
    assert log.begin(expected=new) == ProducerIdentity(new.producer, new.epoch + 1), "asked twice"


def test_epochs_that_are_used_up_bring_another_producer() -> None:
    log = Log()
    row = log.producer()
    log.transactions.ids.put(type(log.transactions.ids["x"])("x", ProducerIdentity(row.producer, EPOCH_LAST), 60_000))
    last = ProducerIdentity(row.producer, EPOCH_LAST)
    log.request(AddToTxn("x", last, (P0,)))
    next_one = unpack_identity(log.request(EndTxn("x", last, True, spare_producer_id=500)))
    assert next_one == ProducerIdentity(500, 0)
    assert log.transactions.ids["x"].marker == ProducerIdentity(row.producer, EPOCH_LAST + 1)
    log.marked(P0)
    assert log.state is TransactionState.COMMITTED


def test_each_transaction_has_its_own_epoch_for_clients_that_want_that() -> None:
    log = Log()
    me = log.producer()
    log.request(AddToTxn("x", me, (P0,)))
    following = unpack_identity(log.request(EndTxn("x", me, True, spare_producer_id=500)))
    assert following == ProducerIdentity(me.producer, me.epoch + 1)
    assert unpack_identity(log.request(EndTxn("x", me, True, spare_producer_id=501))) == following, (
        "he has not heard the first answer"
    )
    assert log.request(EndTxn("x", following, False, spare_producer_id=501)) == -Code.CONCURRENT_TRANSACTIONS
    log.marked(P0)
    assert unpack_identity(log.request(EndTxn("x", following, False, spare_producer_id=501))).epoch == following.epoch + 1, (
        "nothing was written"
    )
    assert log.request(EndTxn("x", me, True, spare_producer_id=501)) == -Code.PRODUCER_FENCED


def test_offsets_count_when_their_transaction_is_committed() -> None:
    log = Log()
    me = log.producer()
    groups = log.machine.groups
    for is_commit, offset in ((False, 5), (True, 6), (False, 7)):
        promise = TxnOffsetCommit("x", me, OffsetCommit("g", (PartitionOffset(TOPIC, 0, offset),)))
        assert log.request(promise) == -Code.INVALID_TXN_STATE, "the group does not belong to it"
        log.request(AddToTxn("x", me, groups=("g",)))
        assert log.request(promise) == 0
        assert log.transactions.offsets_for.count(("g", *P0)) == 1
        log.request(EndTxn("x", me, is_commit))
        assert log.state is (TransactionState.COMMITTED if is_commit else TransactionState.ABORTED)
        assert log.transactions.offsets_for.count(("g", *P0)) == 0
    assert [row.offset for row in groups.offsets_in("g")] == [6]
    assert (
        log.request(TxnOffsetCommit("x", me, OffsetCommit("g", (PartitionOffset(TOPIC, 0, 8),), 3, "a")))
        == -Code.INVALID_TXN_STATE
    )


def test_a_timed_out_transaction_is_aborted_and_its_producer_fenced() -> None:
    log = Log()
    me = log.producer()
    log.request(AddToTxn("x", me, (P0,)))
    assert log.request(AbortTimedOut((("x", 0), ("y", 1)))) == 0, "another one is meant"
    assert log.request(AbortTimedOut((("x", 1),))) == 1
    assert log.state is TransactionState.ABORTING
    assert log.request(EndTxn("x", me, True)) == -Code.PRODUCER_FENCED


@pytest.mark.parametrize("epoch", [0, EPOCH_LAST])
def test_a_producer_can_abort_and_continue_after_a_timeout(epoch: int) -> None:
    log = Log()
    me = ProducerIdentity(log.producer().producer, epoch)
    log.transactions.ids.put(TransactionRow("x", me, 60_000))
    log.request(AddToTxn("x", me, (P0,)))
    log.request(AbortTimedOut((("x", 1),)))
    log.marked(P0)
    assert log.request(EndTxn("x", me, True, 500)) < 0, "it cannot commit"
    resumed = unpack_identity(log.request(EndTxn("x", me, False, 500)))
    assert resumed == (ProducerIdentity(me.producer, 1) if epoch == 0 else ProducerIdentity(500, 0))
    log.producer()
    assert log.request(EndTxn("x", me, False, 501)) < 0, "a successor fences it"


def test_a_topic_that_is_dropped_leaves_its_transactions() -> None:
    log = Log()
    me = log.producer()
    log.request(AddToTxn("x", me, (P0, P1)))
    log.request(EndTxn("x", me, True))
    log.request(DropTopic(TOPIC))
    assert log.state is TransactionState.COMMITTED and not len(log.transactions.joined)
    assert log.request(AddToTxn("x", me, (P0,))) == 0 and not len(log.transactions.joined)


def test_a_late_request_on_an_older_connection_does_not_affect_the_transaction() -> None:
    log = Log()
    old, new = ConnectionId(1, 1), ConnectionId(1, 2)
    me = log.begin(connection=old)
    assert isinstance(me, ProducerIdentity)
    log.request(AddToTxn("x", me, (P0,), connection=old))
    log.request(EndTxn("x", me, True, connection=new))  # the answer to the first End never came
    log.marked(P0)
    log.request(AddToTxn("x", me, (P0,), connection=new))
    assert log.request(EndTxn("x", me, True, connection=old)) == STALE_CONNECTION
    assert log.request(AddToTxn("x", me, (P1,), connection=old)) == STALE_CONNECTION
    assert log.request(AddToTxn("x", me, (P0,), connection=new)) == 0
    assert log.state is TransactionState.ONGOING and (*P1, me.producer) not in log.transactions.joined
    assert log.begin(connection=old) == ABORTED_FIRST, "a client that starts over is heard wherever he is"


def test_nor_does_what_comes_late_from_another_broker() -> None:
    log = Log()
    log.machine.handle_event(Index(1), Stamps(0, 0, 0), RegistrationLive(2, DATA, 2, 2))
    me = log.begin(connection=ConnectionId(1, 5))
    assert isinstance(me, ProducerIdentity)
    log.request(AddToTxn("x", me, (P0,), connection=ConnectionId(2, 1)))
    assert log.request(EndTxn("x", me, True, connection=ConnectionId(1, 5, is_known=True))) == STALE_CONNECTION
    assert log.request(EndTxn("x", me, True, connection=ConnectionId(3, 9))) == STALE_CONNECTION, "that broker is gone"
    assert log.request(EndTxn("x", me, True, connection=ConnectionId(1, 6))) == 0


def test_a_lost_lock_fences_its_producer_at_once() -> None:
    log = Log()
    name = "lock:/jobs"

    def receive(event: Event) -> bool:
        return log.machine.handle_event(Index(1), Stamps(0, 0, 0), event)

    assert log.request(InitProducer(name, 60_000, 1, token=7)) == -Code.PRODUCER_FENCED
    assert receive(LockBound(b"/jobs", 7, LOCK_HOLDER)) and not receive(LockBound(b"/jobs", 8, b"guest"))
    assert log.request(InitProducer(name, 60_000, 1, token=8)) == -Code.PRODUCER_FENCED
    assert log.request(InitProducer("lock:/others", 60_000, 1, token=7)) == -Code.PRODUCER_FENCED
    me = unpack_identity(log.request(InitProducer(name, 60_000, 1, token=7)))
    log.request(AddToTxn(name, me, (P0,)))
    assert not receive(LockReleased(b"/jobs/a", 6)) and receive(LockReleased(b"/jobs/a", 7))
    assert log.transactions.ids[name].state is TransactionState.ABORTING
    assert log.request(EndTxn(name, me, True)) == -Code.PRODUCER_FENCED
    assert log.request(InitProducer(name, 60_000, 1, token=7)) == -Code.PRODUCER_FENCED


def test_ids_that_do_nothing_are_forgotten() -> None:
    log = Log()
    me = log.producer()
    changed_ms = log.transactions.ids["x"].changed_ms
    assert log.request(ExpireTransactionalIds((("x", changed_ms - 1), ("y", 0)))) == 0
    log.request(AddToTxn("x", me))
    assert log.request(ExpireTransactionalIds((("x", log.transactions.ids["x"].changed_ms),))) == 0, "its transaction is open"
    log.request(EndTxn("x", me, False))
    assert log.request(ExpireTransactionalIds((("x", log.transactions.ids["x"].changed_ms),))) == 1
    assert log.request(AddToTxn("x", me)) == -Code.INVALID_PRODUCER_ID_MAPPING


def test_the_controller_expires_transactions_and_idle_ids_and_schedules_its_next_check() -> None:
    log = Log()
    me = log.producer()

    def steps(cluster_ms: int) -> tuple[list[Command], int | None]:
        return overdue(log.transactions, [["x", "y"]], cluster_ms)

    began_ms = log.transactions.ids["x"].changed_ms
    assert steps(began_ms) == ([], began_ms + TRANSACTIONAL_ID_IDLE_MS)
    assert steps(began_ms + TRANSACTIONAL_ID_IDLE_MS) == ([ExpireTransactionalIds((("x", began_ms),))], None)
    log.request(AddToTxn("x", me, (P0,)))
    began_ms = log.transactions.ids["x"].changed_ms
    assert steps(began_ms + 59_999) == ([], began_ms + 60_000)
    assert steps(began_ms + 60_000) == ([AbortTimedOut((("x", 1),))], None)
    log.request(EndTxn("x", me, True))
    assert steps(began_ms + TRANSACTIONAL_ID_IDLE_MS) == ([], None), "it waits for a marker"


def test_no_producer_gets_the_epoch_that_is_for_markers() -> None:
    log = Log()
    last = ProducerIdentity(log.producer().producer, EPOCH_LAST)
    log.transactions.ids.put(TransactionRow("x", last, 60_000))
    log.request(AddToTxn("x", last, (P0,)))
    assert log.begin(expected=last) == ABORTED_FIRST
    log.marked(P0)
    assert log.begin(expected=last) == log.begin(expected=last) == ProducerIdentity(103, 0)


def test_an_offset_that_is_promised_again_counts_once() -> None:
    log = Log()
    positions = tuple([PartitionOffset(TOPIC, number, 1) for number in range(TRANSACTION_OFFSETS_MAX)])
    me = log.producer()
    assert log.request(TxnOffsetCommit("x", me, OffsetCommit("g", positions), adds_group=True)) == 0
    assert log.request(TxnOffsetCommit("x", me, OffsetCommit("g", positions[:1]))) == 0
    assert (
        log.request(TxnOffsetCommit("x", me, OffsetCommit("h", positions[:1]), adds_group=True))
        == -Code.INVALID_COMMIT_OFFSET_SIZE
    )


def test_a_transactional_offset_commit_of_a_stale_member_gets_illegal_generation() -> None:
    log = Log()
    log.request(BumpGroupEpoch("g", 0, "a joined", "uniform", (ConsumerMember("g", "a", epoch=2),), (), (("a", ()),)))
    stale = OffsetCommit("g", (PartitionOffset(TOPIC, 0, 1),), 1, "a")
    assert log.request(TxnOffsetCommit("x", log.producer(), stale, adds_group=True)) == -Code.ILLEGAL_GENERATION
