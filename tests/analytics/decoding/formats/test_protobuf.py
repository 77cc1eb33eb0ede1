"""Protobuf with a schema file."""

import base64
import json
from decimal import Decimal

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import message_factory, text_format

from loggos.analytics.decoding.formats import FormatError, Hint, descriptors
from loggos.analytics.decoding.formats.schema_files import read_schema_file
from loggos.analytics.decoding.schema import Encoding
from tests.analytics.decoding.formats.encoding import decoder, framed

pytestmark = pytest.mark.slow  # protoc runs as a process

ORDER = """syntax = "proto3";
package shop;
import "shop/item.proto";
import "confluent/type/decimal.proto";
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
import "google/type/date.proto";
import "google/type/decimal.proto";
import "google/type/timeofday.proto";
message Order {
  enum State { OPEN = 0; PAID = 1; }
  uint64 order_id = 1; State state = 2; optional int32 tip = 3; bytes code = 4; repeated Item items = 5;
  map<int32, float> weights = 6;
  oneof by { string card = 7; bool cash = 8; }
  google.protobuf.Timestamp at = 9; google.protobuf.Duration took = 10; google.protobuf.Int64Value count = 11;
  google.protobuf.Struct extra = 12; google.protobuf.Any gift = 13; google.type.Date day = 14; google.type.TimeOfDay opens = 15;
  google.type.Decimal rate = 16; confluent.type.Decimal price = 17;
  message Note { string text = 1; }
}
message Refund { sint64 cents = 1; }
"""


@pytest.fixture(scope="module")
def encoding(tmp_path_factory):
    folder = tmp_path_factory.mktemp("protos") / "shop"
    folder.mkdir()
    (folder / "item.proto").write_text('syntax = "proto3"; package shop; message Item { string name = 1; }')
    (folder / "order.proto").write_text(ORDER, "utf-8-sig")
    return read_schema_file(folder / "order.proto")


@pytest.fixture(scope="module")
def classes(encoding):
    files = [*descriptors.built_in_files().values(), *descriptors.from_definition(encoding.definition)]
    return message_factory.GetMessages(files)


def test_types(encoding, classes):
    text = r"""order_id: 18446744073709551615 state: 7 tip: 0 code: "\377" items {} weights {key: 2 value: 0.1} cash: false
        at {seconds: -1 nanos: 5} took {seconds: -1 nanos: -5} count {} extra {fields {key: "a" value {bool_value: true}}}
        gift {type_url: "x/shop.Item" value: "\n\003tea"} day {year: 2024 month: 2 day: 29} opens {hours: 8}
        rate {value: "-1.5e-3"} price {value: "\377" precision: 9 scale: 2}"""
    decoded = decoder(value=encoding).value(text_format.Parse(text, classes["shop.Order"]()).SerializeToString())
    assert json.loads(decoded.json, parse_float=Decimal) == {
        "order_id": 2**64 - 1,
        "state": "7",
        "tip": 0,
        "code": "/w==",
        "items": [{"name": ""}],
        "weights": {"2": Decimal("0.1")},
        "card": None,
        "cash": False,
        "at": "1969-12-31T23:59:59.000000005Z",
        "took": Decimal("-1.000000005"),
        "count": 0,
        "extra": {"a": True},
        "gift": {"@type": "x/shop.Item", "value": {"name": "tea"}},
        "day": "2024-02-29",
        "opens": "08:00:00",
        "rate": Decimal("-0.0015"),
        "price": Decimal("-0.01"),
    }
    assert decoded.hints["price",] == Hint("decimal", 9, 2)


def test_an_empty_message_has_defaults(encoding):
    decoded = decoder(value=encoding).value(b"")
    present = {name: value for name, value in json.loads(decoded.json).items() if value is not None}
    assert present == {"order_id": 0, "state": "OPEN", "code": "", "items": [], "weights": {}}
    assert decoded.hints["at",] == Hint("timestamptz")


def test_the_indexes_of_confluents_serializer_select_the_message(encoding, classes):
    messages = {'{"cents":-5}': classes["shop.Refund"](cents=-5), '{"text":"hi"}': classes["shop.Order"].Note(text="hi")}
    with SchemaRegistryClient.new_client({"url": "mock://"}) as client:
        for expected, message in messages.items():
            data = ProtobufSerializer(type(message), client)(message, SerializationContext("orders", "value"))
            assert decoder(value=encoding).value(data).json == expected


@pytest.mark.parametrize(
    ("data", "problem"),
    [(b"\n\1a", "order_id has another type"), (b"\x08", "does not match"), (framed(1, b"\2\x08"), "indexes [4]")],
)
def test_other_data_is_unreadable(encoding, data, problem):
    assert problem in decoder(value=encoding).value(data).error


def test_a_descriptor_set(encoding, tmp_path):
    path = tmp_path / "shop.binpb"
    path.write_bytes(base64.b64decode(encoding.definition))
    assert decoder(key=read_schema_file(path, "Refund")).key(b"\x08\x01").text == '{"cents":-1}'
    with pytest.raises(FormatError, match=r"choose from shop\.Order, shop\.Order\.Note, shop\.Refund"):
        read_schema_file(path, "Invoice")


def test_proto2():
    text = """syntax = "proto2";
        message A { required int32 a = 1; optional int32 b = 2 [default = 7]; optional int32 c = 3; extensions 4; }
        extend A { optional int32 d = 4; }"""
    read = decoder(value=Encoding(format="protobuf", definition=text)).value
    assert read(b"\x08\1\x20\2").json == '{"a":1,"b":7,"c":null,"d":2}'
    assert "required" in read(b"").error


def test_a_missing_import_is_named(tmp_path):
    (tmp_path / "order.proto").write_text(ORDER)
    with pytest.raises(FormatError, match=r"shop/item\.proto"):
        read_schema_file(tmp_path / "order.proto")
