"""What clients may not append: each is refused with the protocol's code and a reason."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import cramjam
import pytest

from loggos.base.limits import CHECKED_RECORDS_MAX
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.protocols.kafka.topic_config import COMPACT
from loggos.streams.log.batch_header import HEADER, HEADER_BYTES, MAGIC, check_crc, header, write_crc
from loggos.streams.log.batch_validation import recompress_for_topic, validate_batch
from loggos.streams.topics.settings import TopicSettings

KEYED = b"\x10\0\0\0\x02k\x02v\0"  # one record: its length, attributes, time, offset, key, value, no headers
KEYLESS = b"\x0e\0\0\0\x01\x02v\0"
PLAIN, COMPACTED = TopicSettings(), TopicSettings(cleanup_policy=(COMPACT,), max_decompressed_message_bytes=1 << 20)


def batch(body: bytes = KEYED, **other: int) -> bytearray:
    """One record, by default."""
    header_fields = {
        "records": 1,
        "last_delta": other.get("records", 1) - 1,
        "magic": MAGIC,
        "attributes": 0,
        "producer": -1,
        "epoch": -1,
    }
    header_fields |= {"sequence": -1, "length": HEADER_BYTES - 12 + len(body), **other}
    fields = (
        header_fields["last_delta"],
        0,
        0,
        header_fields["producer"],
        header_fields["epoch"],
        header_fields["sequence"],
        header_fields["records"],
    )
    whole = bytearray(
        HEADER.pack(0, header_fields["length"], 0, header_fields["magic"], 0, header_fields["attributes"], *fields) + body
    )
    write_crc(whole)
    return whole


def refusal(records: bytes | bytearray, settings: TopicSettings = PLAIN) -> Code:
    with pytest.raises(KafkaError) as caught:
        validate_batch(memoryview(records), settings)
    assert caught.value.reason
    return caught.value.code


@pytest.mark.parametrize("settings", [PLAIN, COMPACTED])
def test_a_whole_batch_is_taken(settings: TopicSettings) -> None:
    assert validate_batch(memoryview(batch()), settings).records == 1
    assert validate_batch(memoryview(batch(KEYED * 3, records=3)), settings).records == 3


@pytest.mark.parametrize(
    "wrong, code",
    [
        (b"", Code.CORRUPT_MESSAGE),
        (batch()[:-1], Code.CORRUPT_MESSAGE),
        (batch()[:-1] + b"x", Code.CORRUPT_MESSAGE),
        (batch(length=5), Code.CORRUPT_MESSAGE),
        (batch(length=-1), Code.CORRUPT_MESSAGE),
        (batch(length=1 << 30), Code.CORRUPT_MESSAGE),
        (batch(bytes(PLAIN.max_message_bytes)), Code.MESSAGE_TOO_LARGE),
        (batch() + batch(), Code.INVALID_RECORD),
        (batch(magic=1), Code.INVALID_RECORD),
        (batch(magic=0), Code.INVALID_RECORD),
        (batch(attributes=0x20), Code.INVALID_RECORD),
        (batch(records=0), Code.CORRUPT_MESSAGE),
        (batch(records=0, last_delta=0), Code.INVALID_RECORD),
        (batch(records=5, last_delta=0), Code.INVALID_RECORD),
        (batch(records=1, last_delta=5), Code.INVALID_RECORD),
        (batch(records=2), Code.INVALID_RECORD),
        (batch(producer=7), Code.INVALID_RECORD),
        (batch(attributes=7), Code.UNSUPPORTED_COMPRESSION_TYPE),
    ],
)
def test_an_invalid_batch_is_rejected_with_its_error_code(wrong: bytes, code: Code) -> None:
    assert refusal(wrong) == code


def test_a_record_without_a_key_is_not_for_a_compacted_topic() -> None:
    assert validate_batch(memoryview(batch(KEYLESS)), PLAIN).records == 1
    assert refusal(batch(KEYLESS), COMPACTED) == Code.INVALID_RECORD
    assert refusal(batch(KEYED + KEYLESS, records=2), COMPACTED) == Code.INVALID_RECORD


CODECS: list[tuple[int, Callable[[bytes], Any]]] = [
    (1, cramjam.gzip.compress),
    (2, cramjam.snappy.compress_raw),
    (3, cramjam.lz4.compress),
    (4, cramjam.zstd.compress),
]


@pytest.mark.parametrize("codec, compress", CODECS)
def test_compressed_batches_are_looked_into_as_far_as_the_topic_allows(codec: int, compress: Callable[[bytes], Any]) -> None:
    assert validate_batch(memoryview(batch(bytes(compress(KEYED)), attributes=codec)), COMPACTED).codec == codec
    assert refusal(batch(bytes(compress(KEYLESS)), attributes=codec), COMPACTED) == Code.INVALID_RECORD
    bomb = bytes(compress(KEYED + bytes(4 << 20)))
    assert refusal(batch(bomb, attributes=codec), COMPACTED) == Code.INVALID_RECORD
    assert refusal(batch(b"no such thing", attributes=codec), COMPACTED) == Code.INVALID_RECORD


def test_a_batch_of_very_many_records_is_not_looked_into() -> None:
    assert refusal(batch(bytes(cramjam.zstd.compress(KEYED)), attributes=4, records=CHECKED_RECORDS_MAX + 1), COMPACTED) == (
        Code.MESSAGE_TOO_LARGE
    )


def test_a_batch_is_packed_as_its_topic_wants_it_or_refused() -> None:
    plain = batch(KEYED * 500, records=500)
    zipped, found = recompress_for_topic(memoryview(plain), header(plain), TopicSettings(compression_type="zstd"))
    check_crc(zipped, 0, found)
    assert found.codec == 4 and len(zipped) < len(plain) / 5
    unzipped, _ = recompress_for_topic(zipped, found, TopicSettings(compression_type="uncompressed"))
    assert bytes(unzipped) == plain
    assert recompress_for_topic(unzipped, header(plain), TopicSettings(compression_type="uncompressed"))[0] is unzipped
    for settings, code in (
        (TopicSettings(compression_type="uncompressed", max_message_bytes=len(zipped)), Code.MESSAGE_TOO_LARGE),
        (TopicSettings(compression_type="lz4", max_decompressed_message_bytes=1_000), Code.INVALID_RECORD),
    ):
        with pytest.raises(KafkaError) as caught:
            recompress_for_topic(zipped, found, settings)
        assert caught.value.code == code and caught.value.reason
