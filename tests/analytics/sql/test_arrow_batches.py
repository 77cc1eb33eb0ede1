"""Reading offset ranges into Arrow."""


import pytest
from confluent_kafka import Message

from loggos.client.streams.arrow_batches import BATCH_BYTES, BatchReader, OffsetRange, OffsetsMissing, _BatchBuilder
from loggos.client.streams.records import TopicError
from tests.analytics.sql.records import delete_before, plain_read, write, write_history
from tests.client.streams.odd_headers import write_with_latin1_header

pytestmark = pytest.mark.process


def test_a_range_may_start_and_end_at_records_markers_and_aborts(servers):
    write_history(servers, "ranges")
    committed = [offset for partition, offset, *_ in plain_read(servers, "ranges") if partition == 1]
    with BatchReader(servers, {}) as reader:
        for start, end in [(0, 10), (0, 31), (29, 45), (30, 62), (40, 70), (90, 100), (90, 124), (7, 7)]:
            batches = reader.read("ranges", [OffsetRange(1, start, end)])
            offsets = [offset for batch in batches for offset in batch["offset"].to_pylist()]
            assert offsets == [offset for offset in committed if start <= offset < end]


def test_deleted_offsets_are_an_error(servers):
    write(servers, "overtaken", range(10))
    with BatchReader(servers, {}) as reader:
        ranges = reader.ranges("overtaken")
        delete_before(servers, "overtaken", 4)
        with pytest.raises(OffsetsMissing, match="overtaken/0 from offset 0"):
            list(reader.read("overtaken", ranges))


def test_offsets_that_never_arrive_are_an_error(servers):
    write(servers, "short", [])
    with BatchReader(servers, {}, stall_s=0.3) as reader, pytest.raises(TopicError, match="offset 0 did not arrive"):
        list(reader.read("short", [OffsetRange(0, 0, 5)]))


def test_a_header_name_that_is_not_utf8_does_not_end_the_read(servers):
    write(servers, "latin", [b"plain"] * 100)  # after which Python skips its check of a direct call's result
    write_with_latin1_header(servers, "latin", b"kept")
    with BatchReader(servers, {}) as reader:
        rows = [row for batch in reader.read("latin", reader.ranges("latin"), headers=True) for row in batch.to_pylist()]
    (kept,) = (row for row in rows if row["value"] == b"kept")
    assert len(rows) == 101 and "not UTF-8" in kept["headers"][0]["key"]


def test_large_records_make_short_batches(servers):
    write(servers, "large", [bytes(900_000)] * 80)
    with BatchReader(servers, {}) as reader:
        sizes = [batch.nbytes for batch in reader.read("large", reader.ranges("large"))]
    assert max(sizes) < 4 * BATCH_BYTES < sum(sizes)


def test_large_keys_fill_a_batch():
    builder = _BatchBuilder(headers=False)
    for offset in range(2):
        assert not builder.is_full
        builder.add([Message(partition=0, offset=offset, key=bytes(BATCH_BYTES // 2))])
    assert builder.is_full
