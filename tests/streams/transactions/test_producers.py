from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from loggos.protocols.kafka.errors import Code
from loggos.sim.environment.hosts import SimEnvironment
from loggos.streams.log.batch_header import HEADER, HEADER_BYTES, MAGIC, TRANSACTIONAL, BatchHeader, header, write_crc
from loggos.streams.log.producer_recovery import rebuild_producers
from loggos.streams.log.producers import BatchMetadata, Producers, SequenceError
from loggos.streams.log.store import PartitionStore
from tests.streams.log.log_host import TOPIC, LogHost, flushed


class Log:
    """Batches one after another, each with as many offsets as records."""

    def __init__(self) -> None:
        self.producers = Producers()
        self.batches: list[BatchHeader] = []

    @property
    def end(self) -> int:
        return self.batches[-1].end if self.batches else 0

    def offer(self, sequence: int, records: int = 1, producer: int = 7, epoch: int = 0) -> BatchMetadata | None:
        """As a leader takes a batch."""
        batch = batch_of(self.end, sequence, records, producer, epoch)
        repeated = self.producers.find_duplicate(batch)
        if repeated is None:
            self.append(batch)
        return repeated

    def append(self, batch: BatchHeader) -> None:
        self.producers.appended(batch, b"")
        self.batches.append(batch)

    def cut(self, end: int) -> None:
        self.batches = [batch for batch in self.batches if batch.end <= end]
        self.producers.truncate(end)


def batch_of(base: int, sequence: int, records: int = 1, producer: int = 7, epoch: int = 0) -> BatchHeader:
    return BatchHeader(base, 100, 0, 2, 0, 0, records - 1, 0, 0, producer, epoch, sequence, records)


def refusal(log: Log, sequence: int, records: int = 1, epoch: int = 0) -> Code:
    with pytest.raises(SequenceError) as caught:
        log.offer(sequence, records, epoch=epoch)
    return caught.value.code


def test_a_duplicate_batch_gets_its_original_offsets() -> None:
    log = Log()
    for sequence in range(0, 18, 3):
        assert log.offer(sequence, 3) is None
    assert log.offer(15, 3) == BatchMetadata(15, 17, 15, 18)
    assert log.offer(3, 3) == BatchMetadata(3, 5, 3, 6), "the fifth last"
    assert refusal(log, 0, 3) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER, "older than five batches"
    assert log.end == 18


def test_a_gap_is_refused() -> None:
    log = Log()
    with pytest.raises(SequenceError):  # the first batch of the transaction is missing
        log.producers.find_duplicate(replace(batch_of(0, 1), attributes=TRANSACTIONAL))
    log.offer(0)
    assert refusal(log, 2) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert refusal(log, 0, 2) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER, "it begins like one that is known, and is longer"


def test_numbers_start_over_after_the_last_one_and_in_a_new_epoch() -> None:
    log = Log()
    log.append(batch_of(0, 2**31 - 2, 2))
    assert log.offer(0) is None
    assert log.offer(0, epoch=1) is None, "the same number in another epoch is another batch"
    assert refusal(log, 1) == Code.INVALID_PRODUCER_EPOCH
    assert refusal(log, 5, epoch=2) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_a_producer_that_was_forgotten_continues_where_it_is() -> None:
    log = Log()
    log.offer(0, 10)
    log.producers.expire_idle()
    assert refusal(log, 11) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER, "heard of since the last call"
    log.producers.expire_idle()
    assert log.offer(11) is None
    assert log.producers.is_new(1_000) and not log.producers.is_new(7)


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2), st.integers(1, 3)), max_size=40), st.integers(0, 60))
def test_what_is_cut_was_never_there(batches: list[tuple[int, int, int]], end: int) -> None:
    """Producers, their epochs rising, some batches each."""
    log, sequences, epochs = Log(), dict[int, int](), dict[int, int]()
    for producer, step, records in batches:
        if step == 2 or producer not in epochs:
            epochs[producer], sequences[producer] = epochs.get(producer, -1) + 1, 0
        assert log.offer(sequences[producer], records, producer, epochs[producer]) is None
        sequences[producer] += records
    log.cut(end)
    assert log.producers.is_complete
    other = Log()
    for batch in log.batches:
        other.append(batch)
    assert log.producers.known == other.producers.known


def test_after_a_cut_too_deep_all_is_learnt_again() -> None:
    with SimEnvironment(1) as env:
        log_host = LogHost(env)

        async def program(store: PartitionStore) -> None:
            log = store.log(TOPIC, 0)

            def append(sequence: int, epoch: int = 0) -> None:
                batch = bytearray(HEADER.pack(log.end, HEADER_BYTES - 12, epoch, MAGIC, 0, 0, 0, 0, 0, 7, 0, sequence, 1))
                write_crc(batch)
                log.append(batch, header(batch))

            for sequence in range(1_500):
                append(sequence)
            await flushed(log)
            log.truncate(600)
            assert log.producers.is_complete
            log.truncate(100)
            with pytest.raises(SequenceError) as caught:
                log.producers.find_duplicate(batch_of(100, 100))
            assert caught.value.code == Code.LEADER_NOT_AVAILABLE
            for sequence in range(100, 103):
                append(sequence, epoch=1)
            await rebuild_producers(log)
            assert log.producers.find_duplicate(batch_of(103, 98)) == BatchMetadata(98, 98, 98, 99)
            assert log.producers.find_duplicate(batch_of(103, 103)) is None

        log_host.run(program)
