"""Debezium and confluent-kafka's serializers write into Loggos with Apicurio as their registry. SQL and the sink read it."""

import json
from datetime import UTC, date, datetime

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, topic_subject_name_strategy
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.serialization import SerializationContext

from tests.analytics.decoding.formats import peers, shops
from tests.analytics.decoding.formats.encoding import decoder, framed, record
from tests.analytics.sql.records import create, write
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.interop, pytest.mark.process]


@pytest.fixture(scope="module")
def registry(tmp_path_factory):
    if not peers.are_installed():
        pytest.skip("needs Debezium and Apicurio from Maven, and PostgreSQL")
    with peers.running_apicurio(tmp_path_factory.mktemp("apicurio")) as url:
        yield url


@pytest.fixture(scope="module")
def captured(registry, reader, tmp_path_factory):
    avro = {
        "": "io.apicurio.registry.utils.converter.AvroConverter",
        ".apicurio.registry.url": registry.replace("ccompat/v6", "registry/v2"),
        ".apicurio.registry.auto-register": "true",
        ".apicurio.registry.as-confluent": "true",
        ".apicurio.registry.use-id": "contentId",
        ".apicurio.registry.headers.enabled": "false",
    }
    bare = {"": "org.apache.kafka.connect.json.JsonConverter", ".schemas.enable": "false"}
    connectors = {
        "adaptive": {},
        "nanoseconds": {"time.precision.mode": "nanoseconds"},
        "isostring": {"time.precision.mode": "isostring"},
        "avro": peers.converters(avro),
        "bare": peers.converters(bare) | {"decimal.handling.mode": "string"},
    }
    for name in connectors:
        create(reader.brokers, f"{name}.public.shops")
    offsets = " UNION ALL ".join(f'SELECT "offset" FROM topics."{name}.public.shops"' for name in connectors)
    with peers.running_debezium(tmp_path_factory.mktemp("connect"), reader.brokers, shops.SETUP, connectors) as execute:
        execute(shops.CHANGES)
        wait_for(lambda: len(reader.rows(offsets)) == shops.RECORDS * len(connectors), "the change events", peers.START_S)


@pytest.mark.parametrize("mode", ["adaptive", "nanoseconds", "isostring"])
def test_debezium_with_envelopes(captured, reader, mode):
    reader.run("topic", "schema", "set", f"{mode}.public.shops", "--format", "connect", "--key-format", "connect")
    shops.check_rows(reader, f"{mode}.public.shops")


def test_debezium_with_avro(captured, reader, registry):
    reader.run("topic", "schema", "set", "avro.public.shops", "--registry", registry)
    shops.check_rows(reader, "avro.public.shops")


def test_debezium_without_schemas(captured, reader):
    types = {"founded": "date(days)", "opens": "time(us)", "closes": "time(ms)", "seen": "timestamp(us)", "rent": "decimal(20,2)"}
    columns = ", ".join(f"{name} {kind} from after.{name}" for name, kind in types.items())
    reader.run("topic", "schema", "set", "bare.public.shops", "--columns", columns)
    reader.run("table", "sink", "bare.public.shops", "--table", "bare", "--once")
    for source in ('topics."bare.public.shops"', "tables.bare"):
        rows = reader.rows(f"SELECT {', '.join(types)} FROM {source} WHERE founded IS NOT NULL ORDER BY founded")
        assert rows == [{name: row[name] for name in types} for row in (shops.FIRST, shops.SECOND)]


def test_one_topic_with_evolving_avro_json_and_protobuf(registry, reader):
    context = SerializationContext("orders", "value")
    config = {"subject.name.strategy": topic_subject_name_strategy}
    later = record(due={"type": "int", "logicalType": "date"}, n="long")
    json_schema = json.dumps({"$schema": "http://json-schema.org/draft-07/schema#", "type": "object"})
    proto = """syntax = "proto3"; import "google/protobuf/timestamp.proto";
        message Order { int64 n = 1; google.protobuf.Timestamp paid = 2; }"""
    with SchemaRegistryClient({"url": registry}) as client:
        values = [
            AvroSerializer(client, json.dumps(record(n="int")), conf=config)({"n": 1}, context),
            AvroSerializer(client, json.dumps(later), conf=config)({"n": 2**60, "due": date(2024, 2, 29)}, context),
            JSONSerializer(json_schema, client, conf=config)({"n": 3}, SerializationContext("json", "value")),
            framed(client.register_schema("proto", Schema(proto, "PROTOBUF")), b"\0\x12\2\x08\1"),
        ]
    reader.run("topic", "create", "orders", "--partitions", "1")
    reader.run("topic", "schema", "set", "orders", "--registry", registry)
    for commit in (values[:1], values[1:]):
        write(reader.brokers, "orders", commit)
        reader.run("table", "sink", "orders", "--once")
    for source in ("topics.orders", "tables.orders"):
        [row] = reader.rows(f"SELECT list(n ORDER BY n), max(due), max(paid) FROM {source}")
        assert list(row.values()) == [[0, 1, 3, 2**60], date(2024, 2, 29), datetime.fromtimestamp(1, UTC)]


@pytest.mark.parametrize(
    ("kind", "name", "item", "order", "body"),
    [
        ("AVRO", "shop.Item", json.dumps(record("shop.Item", n="int")), json.dumps(record(item="shop.Item")), b"\2"),
        (
            "PROTOBUF",
            "item.proto",
            'syntax = "proto3"; message Item { int32 n = 1; }',
            'syntax = "proto3"; import "item.proto"; message Order { Item item = 1; }',
            b"\0\n\2\x08\1",
        ),
    ],
    ids=["avro", "protobuf"],
)
def test_references(registry, kind, name, item, order, body):
    with SchemaRegistryClient({"url": registry}) as client:
        client.register_schema(name, Schema(item, kind))
        schema_id = client.register_schema(kind, Schema(order, kind, [SchemaReference(name, name, 1)]))
    assert decoder(registry=registry).value(framed(schema_id, body)).json == '{"item":{"n":1}}'


def test_an_unknown_id_is_one_unreadable_record(registry):
    assert "no schema with the id 9999" in decoder(registry=registry).value(framed(9999, b"\2")).error
