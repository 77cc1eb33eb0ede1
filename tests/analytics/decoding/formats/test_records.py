"""Text, keys, Kafka Connect's envelope, and batches."""

import itertools
import json
import struct
from uuid import UUID

import pyarrow as pa
import pytest

from loggos.analytics.decoding.formats import FormatError, Hint, merge_hints
from loggos.analytics.decoding.schema import Encoding
from tests.analytics.decoding.formats.encoding import decoder, framed

ID = UUID(int=2**100 + 7)
DATE = {"type": "int32", "name": "org.apache.kafka.connect.data.Date"}
DECIMAL = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}


def envelope(schema, payload):
    return f'{{"schema":{json.dumps(schema)},"payload":{payload}}}'.encode()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_a_byte_order_mark_selects_the_encoding(encoding):
    assert decoder().values(pa.array(['\ufeff{"a":"é"}'.encode(encoding)])).json.to_pylist() == ['{"a":"é"}']


def test_framed_json_needs_no_registry_and_keeps_its_digits():
    assert decoder().value(framed(7, b'{"a":0.12345678901234567890}')).json == '{"a":0.12345678901234567890}'


def test_avro_without_a_registry_is_not_taken_for_json():
    assert "schema id 7: set LOGGOS_SCHEMA_REGISTRY" in decoder().value(framed(7, b"2")).error
    with pytest.raises(FormatError, match="values of orders: the format avro needs a schema"):
        decoder(value=Encoding(format="avro")).value(framed(7, b"2"))


def test_plain_json_is_not_copied():
    data = pa.array([b'{"a":1}', None, b'{"payload":{"a":2}}'])
    assert decoder().values(data).json.buffers()[2].address == data.buffers()[2].address


def test_a_record_is_decoded_alike_in_any_batch():
    swapped = json.dumps({"payload": 1, "schema": DATE}, indent=1).encode()
    records = [None, b"", b"{}", b"\xff", b"\0", b"\xef\xbb\xbf1", framed(1, b"{}"), envelope(DATE, 1), swapped]
    for pair in itertools.product(records, repeat=2):
        batch = decoder().values(pa.array(pair, pa.binary()))
        for row, single in enumerate(map(decoder().value, pair)):
            assert (batch.text[row].as_py(), batch.json[row].as_py()) == single[:2]
            assert batch.errors.get(row) == single.error


@pytest.mark.parametrize(
    ("kind", "data", "text"),
    [
        ("auto", b"\xffa", "\\xffa"),
        ("auto", framed(1, b"abc"), "\0\0\0\0\1abc"),
        ("text", b"007", "007"),
        ("int", struct.pack(">i", -7), "-7"),
        ("long", struct.pack(">q", 2**53 + 1), "9007199254740993"),
        ("double", struct.pack(">d", float("-inf")), "-Infinity"),
        ("uuid", ID.bytes, str(ID)),
        ("uuid", str(ID).encode(), str(ID)),
        ("connect", envelope({"type": "string"}, '"tea"'), "tea"),
    ],
)
def test_keys(kind, data, text):
    batch = decoder(key=Encoding(format=kind)).keys(pa.array([data, None]))
    assert (batch.text.to_pylist(), batch.errors) == ([text, None], {})


@pytest.mark.parametrize("kind", ["int", "long", "double", "uuid", "text"])
def test_a_key_in_another_format_is_unreadable(kind):
    assert decoder(key=Encoding(format=kind)).key(b"a\xff").error


@pytest.mark.parametrize(
    ("schema", "payload", "expected"),
    [
        (DECIMAL, '"/w=="', "-0.01"),
        (DECIMAL, "12345678901234567890.10", "12345678901234567890.10"),
        ({"type": "double"}, '"NaN"', "NaN"),
        ({"type": "map", "keys": DATE, "values": DECIMAL}, '[[1,"AQ=="]]', '[["1970-01-02",0.01]]'),
        ({"type": "int64", "name": "io.debezium.time.NanoTimestamp"}, -1, '"1969-12-31T23:59:59.999999999"'),
        ({"type": "int64", "name": "io.debezium.time.MicroTimestamp"}, 9223372036825200000, '"infinity"'),
        ({"type": "int64", "name": "io.debezium.time.MicroTime"}, -90_000_000_000, '"-25:00:00"'),
        ({"type": "int64", "name": "io.debezium.time.NanoTimestamp"}, -(2**63), '"-infinity"'),
        ({"type": "string", "name": "io.debezium.time.IsoDate"}, '"+5877611-06-21Z"', '"infinity"'),
        (DATE, -2147472691, '"-infinity"'),
        (None, "null", None),
    ],
)
def test_the_format_connect_gives_the_converted_payload(schema, payload, expected):
    decoded = decoder(value=Encoding(format="connect")).value(envelope(schema, payload))
    assert (decoded.json, decoded.error) == (expected, None)


def test_only_a_real_envelope_is_converted():
    for data in (envelope("v1", 1), envelope({"type": "object"}, 1), b'{"schema":'):
        assert decoder().value(data).json == data.decode()
    assert decoder(value=Encoding(format="json")).value(envelope(DATE, 1)).json.endswith(":1}")
    assert "does not match" in decoder().value(envelope(DATE, '"soon"')).error


def test_hints_merge_in_any_order():
    parts = [{("a",): Hint("decimal", 9, 2), ("b",): Hint("date")}, {("a",): Hint("decimal", 5, 4)}, {("b",): Hint("time")}]
    for order in itertools.permutations(parts):
        merged = {}
        for part in order:
            merge_hints(merged, part)
        assert merged == {("a",): Hint("decimal", 11, 4), ("b",): Hint("mixed")}
