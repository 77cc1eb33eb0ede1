"""Which times of records a topic takes, and which it gives."""

from __future__ import annotations

import cramjam
import pytest
from msgspec.structs import replace

from loggos.base.limits import CHECKED_RECORDS_MAX
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.protocols.kafka.topic_config import LOG_APPEND_TIME
from loggos.streams.log.batch_header import HEADER_BYTES, BatchHeader, check_crc, header, write_crc
from loggos.streams.log.timestamps import TimestampValidator
from loggos.streams.topics.settings import TopicSettings
from tests.streams.log.test_batch_validation import batch

HOUR_MS, NOW_MS = 3_600_000, 1_700_000_000_000
LOGGED = TopicSettings(message_timestamp_type=LOG_APPEND_TIME)
RECENT = TopicSettings(message_timestamp_before_max_ms=HOUR_MS)
LATER = b"\x10\0\x02\0\x02k\x02v\0"  # a millisecond after the first record
SAME_TIME = b"\x10\0\0\0\x02k\x02v\0"
EARLIER = b"\x10\0\x01\0\x02k\x02v\0"


class Clock:
    def __init__(self) -> None:
        self.now_ms, self.looks = NOW_MS, 0

    def monotonic(self) -> float:
        raise AssertionError("times of records are those of people")

    def wall_ms(self) -> int:
        self.looks += 1
        return self.now_ms


def timed(first_ms: int, last_ms: int, body: bytes = LATER, **other: int) -> memoryview:
    whole = batch(body, **other)
    whole[:HEADER_BYTES] = replace(header(whole), first_ms=first_ms, last_ms=last_ms).packed()
    write_crc(whole)
    return memoryview(whole)


def settle(records: memoryview, settings: TopicSettings) -> BatchHeader:
    return TimestampValidator(Clock()).validate(records, header(records), settings)


def refused(records: memoryview, settings: TopicSettings) -> Code:
    with pytest.raises(KafkaError) as caught:
        settle(records, settings)
    assert caught.value.reason
    return caught.value.code


def test_the_log_gives_its_own_time() -> None:
    records = timed(5, 2 * NOW_MS)
    settled = settle(records, LOGGED)
    assert settled.has_log_time and (settled.first_ms, settled.last_ms) == (5, NOW_MS)
    assert settled == header(records)
    check_crc(records, 0, settled)
    assert refused(records, LOGGED) == Code.INVALID_TIMESTAMP, "a producer cannot say that the log gave it"


def test_a_missing_max_timestamp_is_computed_from_the_records() -> None:
    records = timed(NOW_MS, -1)
    settled = settle(records, TopicSettings())
    assert settled == header(records) and settled.last_ms == NOW_MS + 1
    check_crc(records, 0, settled)
    assert refused(timed(NOW_MS + HOUR_MS, -1), TopicSettings()) == Code.INVALID_TIMESTAMP


def test_producers_give_times_within_bounds() -> None:
    plain = TopicSettings()
    for time_ms in (-1, 0, NOW_MS, NOW_MS + HOUR_MS):
        records = timed(time_ms, time_ms, SAME_TIME)
        before = bytes(records)
        assert settle(records, plain) == header(before) and records == before
    assert refused(timed(NOW_MS, NOW_MS + HOUR_MS + 1), plain) == Code.INVALID_TIMESTAMP


@pytest.mark.parametrize("codec", [0, 4])
def test_each_record_is_looked_at_where_none_may_be_old(codec: int) -> None:
    packed = lambda body: bytes(cramjam.zstd.compress(body)) if codec else body
    oldest_ms = NOW_MS - HOUR_MS
    assert settle(timed(oldest_ms, NOW_MS, packed(LATER), attributes=codec), RECENT).records == 1
    assert settle(timed(-1, -1, packed(b"\x10\0\0\0\x02k\x02v\0"), attributes=codec), RECENT).records == 1, "it has no time"
    assert refused(timed(oldest_ms, NOW_MS, packed(EARLIER), attributes=codec), RECENT) == Code.INVALID_TIMESTAMP
    assert refused(timed(oldest_ms - 5, NOW_MS, packed(LATER), attributes=codec), RECENT) == Code.INVALID_TIMESTAMP


def test_timestamp_validation_rejects_a_batch_with_too_many_records() -> None:
    many = CHECKED_RECORDS_MAX + 1
    records = timed(NOW_MS, NOW_MS, bytes(cramjam.zstd.compress(LATER * many)), attributes=4, records=many)
    assert settle(records, TopicSettings()).records == many
    assert refused(records, RECENT) == Code.MESSAGE_TOO_LARGE


def test_the_clock_is_left_alone_as_long_as_it_cannot_matter() -> None:
    clock, settings = Clock(), TopicSettings(message_timestamp_after_max_ms=1_000)
    times = TimestampValidator(clock)
    for time_ms in (NOW_MS, NOW_MS + 500, NOW_MS + 1_000):
        times.validate(memoryview(b""), header(timed(time_ms, time_ms)), settings)
    assert clock.looks == 1
    with pytest.raises(KafkaError):
        times.validate(memoryview(b""), header(timed(NOW_MS + 1_001, NOW_MS + 1_001)), settings)
    with pytest.raises(KafkaError):
        times.validate(memoryview(b""), header(timed(NOW_MS + 10, NOW_MS + 10)), TopicSettings(message_timestamp_after_max_ms=9))
    clock.now_ms += 1
    assert times.validate(memoryview(b""), header(timed(NOW_MS + 1_001, NOW_MS + 1_001)), settings).records == 1
