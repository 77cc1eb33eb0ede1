"""Avro with a schema file."""

import json
import random
import struct
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest

from loggos.analytics.decoding.formats import ITEM, FormatError, Hint
from loggos.analytics.decoding.formats.schema_files import read_schema_file
from loggos.analytics.decoding.schema import Encoding
from tests.analytics.decoding.formats.encoding import avro, decoder, framed, record


def logical(kind, name, /, **more):
    return {"type": kind, "logicalType": name, **more}


def reading(schema, **options):
    return decoder(value=Encoding(format="avro", definition=json.dumps(schema), **options)).value


DATE = logical("int", "date")
DIGITS = "-1234567890123456789012345678.0123456789"
CASES = [
    ("long", -(2**63), "-9223372036854775808"),
    ("float", 0.1, "0.1"),
    ("double", float("nan"), "NaN"),
    ("bytes", b"\xff\0", '"/wA="'),
    ({"type": "enum", "name": "Size", "symbols": ["S", "L"]}, "L", '"L"'),
    (DATE, date(1, 1, 1), '"0001-01-01"'),
    (DATE, 2932897, '"10000-01-01"'),
    (logical("int", "time-millis"), time(1, 2, 30, 40000), '"01:02:30.04"'),
    (logical("long", "time-micros"), time(10), '"10:00:00"'),
    (logical("long", "timestamp-millis"), datetime(1900, 3, 1, tzinfo=UTC), '"1900-03-01T00:00:00Z"'),
    (logical("long", "timestamp-nanos"), 1, '"1970-01-01T00:00:00.000000001Z"'),
    (logical("long", "local-timestamp-micros"), -1, '"1969-12-31T23:59:59.999999"'),
    (logical("bytes", "decimal", precision=38, scale=10), Decimal(DIGITS), DIGITS),
    (logical("fixed", "decimal", name="Price", size=4, precision=9, scale=2), Decimal("-0.50"), "-0.50"),
    (logical("bytes", "big-decimal"), b"\x02\x7b\x04", "1.23"),
    (logical("fixed", "uuid", name="Id", size=16), bytes(range(16)), '"00010203-0405-0607-0809-0a0b0c0d0e0f"'),
    (logical("fixed", "duration", name="Span", size=12), struct.pack("<III", 1, 2, 3), '{"months":1,"days":2,"milliseconds":3}'),
    (logical("string", "date"), "soon", '"soon"'),
    ({"type": "long", "connect.name": "io.debezium.time.MicroTime"}, 1, '"00:00:00.000001"'),
    ({"type": "map", "values": ["null", DATE]}, {"a": 1, "b": None}, '{"a":"1970-01-02","b":null}'),
    ({"type": "array", "items": [DATE, "long", "null"]}, [("int", 1), ("long", 1), None], '["1970-01-02",1,null]'),
    ([record("A", at="int"), record("B", at=DATE)], ("B", {"at": 1}), '{"at":"1970-01-02"}'),
]


@pytest.mark.parametrize(("kind", "value", "expected"), CASES)
def test_types(kind, value, expected):
    schema = record(x=kind)
    data = avro(schema, {"x": value})
    assert reading(schema)(data).json == reading(schema)(framed(9, data)).json == f'{{"x":{expected}}}'


def test_a_recursive_type_has_hints_at_every_depth_and_for_nulls():
    schema = record("shop.Part", made=["null", DATE], parts={"type": "array", "items": "Part"})
    decoded = reading(schema)(avro(schema, {"made": None, "parts": [{"made": 1, "parts": []}]}))
    assert decoded.hints == {("made",): Hint("date"), ("parts", ITEM, "made"): Hint("date")}


def test_framed_primitives():
    assert reading("string")(framed(1, b"\x06007"))[:2] == ("007", '"007"')
    assert reading("bytes")(framed(1, b"\xff")).text == "/w=="


def test_damaged_data_is_unreadable_and_never_raises():
    schema = record(**{f"f{index}": case[0] for index, case in enumerate(CASES)})
    data = avro(schema, {f"f{index}": case[1] for index, case in enumerate(CASES)})
    read = reading(schema)
    assert "left over" in read(data + b"\0").error
    draw = random.Random(1)
    for at in range(len(data)):
        assert read(data[:at]).error
        decoded = read(data[:at] + draw.randbytes(3) + data[at + 3 :])
        assert decoded.error or json.loads(decoded.json)


def test_framing_is_not_guessed_where_both_readings_fit():
    schema = record(code={"type": "fixed", "name": "Code", "size": 4}, note="string")
    data = b"\0\0\0\0\x0cabcd\x02e"
    assert "--framed or --unframed" in reading(schema)(data).error
    assert json.loads(reading(schema, framed=True)(data).json)["note"] == "e"
    assert json.loads(reading(schema, framed=False)(data).json)["note"] == "abcd\x02e"


def test_one_file_reads_two_schema_ids_only_on_request():
    records = [framed(1, b"\2"), framed(2, b"\4")]
    with pytest.raises(FormatError, match="the schemas 1 and 2"):
        list(map(reading("int"), records))
    assert [each.json for each in map(reading("int", framed=True), records)] == ["1", "2"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_as_windows_saves_it(tmp_path, encoding):
    path = tmp_path / "ORDER.AVSC"
    path.write_text(json.dumps(record(id="int") | {"doc": "café"}, indent=1, ensure_ascii=False), encoding, newline="\r\n")
    assert decoder(value=read_schema_file(path)).value(b"\2").json == '{"id":1}'


def test_the_encoding_of_a_file_is_not_guessed(tmp_path):
    path = tmp_path / "order.avsc"
    path.write_text('{"type": "enum",\n"name": "a", "symbols": ["b"], "doc": "Łódź"}', "cp1250")
    with pytest.raises(FormatError, match=r"order.avsc is not text in UTF-8 \(line 2 has the byte 0xA3\)"):
        read_schema_file(path)


@pytest.mark.parametrize(
    ("text", "problem"),
    [("{", "line 1"), ("{}", "lacks 'type'"), ('"Item"', "Item is not defined"), ('{"type":"array","items":"null"}', "no bytes")],
)
def test_an_invalid_file_is_refused(tmp_path, text, problem):
    (tmp_path / "order.avsc").write_text(text)
    with pytest.raises(FormatError, match=f"order.avsc: .*{problem}"):
        read_schema_file(tmp_path / "order.avsc")
