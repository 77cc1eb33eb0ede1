"""What a producer writes in a transaction is read whole or not at all; nothing is written twice."""

from __future__ import annotations

import pytest

from tests.streams.clients.client import Record, Refused
from tests.streams.clients.conftest import Bench
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop]

COMMITTED = {"isolation.level": "read_committed"}
FENCED = {47, 90, -144}  # INVALID_PRODUCER_EPOCH, PRODUCER_FENCED; librdkafka has a number of its own


def test_records_of_an_idempotent_producer_are_there_once_and_in_order(bench: Bench) -> None:
    bench.make()
    producer = bench.producer({"enable.idempotence": True, "linger.ms": 0})
    written = producer.write(bench.topic, [Record(b"%d" % number, partition=0) for number in range(2_000)])
    assert [each.offset for each in written] == list(range(2_000))
    assert [each.value for each in bench.reader().read(2_000)] == [each.value for each in written]


def test_what_is_committed_is_read_and_what_is_aborted_is_not(bench: Bench) -> None:
    bench.make(2)
    producer = bench.producer({"transactional.id": bench.topic})
    for number, end in enumerate([producer.commit, producer.abort, producer.commit, producer.abort]):
        producer.begin()
        producer.write(bench.topic, [Record(b"%d" % number, partition=partition) for partition in (0, 1, 0)])
        end()
    bench.producer().write(bench.topic, [Record(b"plain", partition=partition) for partition in (0, 1)])
    found = bench.reader({0: 0, 1: 0}, COMMITTED).read(8)
    assert [each.value for each in found if each.partition == 0] == [b"0", b"0", b"2", b"2", b"plain"]
    assert [each.value for each in found if each.partition == 1] == [b"0", b"2", b"plain"]
    assert [each.offset for each in found if each.partition == 1] == [0, 4, 8], "a marker has an offset, too"
    assert len(bench.reader({0: 0, 1: 0}).read(14)) == 14, "who does not ask for it gets all"


def test_an_open_transaction_holds_back_what_came_later(bench: Bench) -> None:
    bench.make()
    producer, other = bench.producer({"transactional.id": bench.topic}), bench.producer()
    producer.begin()
    producer.write(bench.topic, [Record(b"in it", partition=0)])
    other.write(bench.topic, [Record(b"later", partition=0)])
    committed = bench.reader(settings=COMMITTED)
    assert [each.value for each in bench.reader().read(2)] == [b"in it", b"later"]
    assert committed.poll() == []
    producer.commit()
    assert [each.value for each in committed.read(2)] == [b"in it", b"later"]


def test_offsets_move_with_the_transaction(bench: Bench) -> None:
    bench.make()
    bench.producer().write(bench.topic, [Record(b"%d" % number, partition=0) for number in range(10)])
    reader = bench.consumer({"group.id": bench.topic})
    reader.subscribe(bench.topic)
    assert len(reader.read(10)) == 10
    producer = bench.producer({"transactional.id": bench.topic})
    for offset, end, expected in ((4, producer.abort, None), (7, producer.commit, 7), (9, producer.abort, 7)):
        producer.begin()
        producer.pass_on(reader, bench.topic, {0: offset})
        end()
        wait_for(lambda expected=expected: reader.committed(bench.topic, 0) == expected)


def test_the_next_producer_of_an_id_fences_the_one_before(bench: Bench) -> None:
    bench.make()
    settings = {"transactional.id": bench.topic}
    first = bench.producer(settings)
    first.begin()
    first.write(bench.topic, [Record(b"lost", partition=0)])
    second = bench.producer(settings)
    with pytest.raises(Refused) as refused:
        first.write(bench.topic, [Record(b"late", partition=0)])
        first.commit()
    assert refused.value.code in FENCED
    second.begin()
    second.write(bench.topic, [Record(b"kept", partition=0)])
    second.commit()
    assert [each.value for each in bench.reader(settings=COMMITTED).read(1)] == [b"kept"]


def test_a_fenced_producer_fails_in_its_next_transaction(bench: Bench) -> None:
    bench.make()
    settings = {"transactional.id": bench.topic}
    first, second = bench.producer(settings), bench.producer(settings)
    second.begin()
    second.write(bench.topic, [Record(b"kept", partition=0)])
    second.commit()
    with pytest.raises(Refused) as refused:
        first.begin()
        first.write(bench.topic, [Record(b"late", partition=0)])
        first.commit()
    assert refused.value.code in FENCED
