"""Which producers' connections a broker closes because their offsets are overdue."""

import pytest

from loggos.streams.groups.commands import OffsetCommit, PartitionOffset
from loggos.streams.transactions.commands import AddToTxn, TxnOffsetCommit
from loggos.streams.transactions.stalled_producers import PATIENCE_TICKS, StalledProducers
from tests.streams.groups.kit import TOPIC
from tests.streams.transactions.test_commands import Log


class IdleConnection:
    has_unsent_responses = False
    is_closed = False

    def close(self):
        self.is_closed = True


@pytest.mark.parametrize("offsets", [[5], [5, 6], [5, 5], [None], [5, None]], ids=str)
def test_only_a_producer_that_sends_no_offset_is_disconnected(offsets):
    log = Log()
    producer = log.producer()
    stalled = StalledProducers(log.transactions)
    connection = IdleConnection()
    for offset in offsets:
        assert log.request(AddToTxn("x", producer, groups=("g",))) == 0
        stalled.expect_offsets("x", connection)
        if offset is not None:
            assert (
                log.request(TxnOffsetCommit("x", producer, OffsetCommit("g", (PartitionOffset(TOPIC, 0, offset),)), False)) == 0
            )
        for _ in range(PATIENCE_TICKS):
            stalled.tick()
        assert connection.is_closed == (offset is None)
