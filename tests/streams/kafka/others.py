"""Two independent codecs of the Kafka protocol, with which tests compare Loggos's codec.

kafka-python's codec is built from Apache Kafka's message definitions, which it bundles. kio's codec covers the few messages that
kafka-python lacks.
"""

from __future__ import annotations

import io
import uuid
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from datetime import timedelta
from functools import cache
from typing import Any

from kafka.protocol.data_container import DataContainer
from kafka.protocol.schemas import StructField, load_json
from kafka.protocol.schemas.fields.codecs import EncodeBufferPool
from kio.index import load_entity_schema
from kio.serial import entity_reader, entity_writer
from kio.static.constants import EntityType

from loggos.protocols.kafka.schema import Message

_SUFFIXES = {"request": "Request", "response": "Response", "data": ""}
# The oldest version in Kafka 4 (KIP-896) of each API that Loggos serves from version 0. The definitions keep the older fields.
OLDEST_IN_KAFKA_4 = {
    **dict.fromkeys(("CreateAcls", "DeleteAcls", "DescribeAcls", "DeleteTopics", "DescribeConfigs", "DescribeLogDirs"), 1),
    **dict.fromkeys(("CreateTopics", "OffsetForLeaderEpoch"), 2),
}


def definition(message: Message) -> dict[str, Any] | None:
    """Return Apache Kafka's definition of the message, or None if kafka-python does not bundle it."""
    try:
        found: dict[str, Any] = load_json(message.name + _SUFFIXES[message.kind])
    except FileNotFoundError:
        return None
    return found


@cache
def _kafka_python(message: Message) -> Any:
    struct = StructField(definition(message))
    struct.set_data_class(type(message.name, (DataContainer,), {"_struct": struct}))
    return struct


def by_kafka_python(message: Message, version: int, data: bytes) -> tuple[Any, bytes]:
    """Decode `data` with kafka-python. Return its values as flattened by `leaves`, and the re-encoded bytes."""
    struct, is_flexible = _kafka_python(message), version >= message.flexible_from
    read = struct.compiled_decode_from(version, compact=is_flexible, tagged=is_flexible, data_class=struct.data_class)
    found, end = read(memoryview(data), 0)
    assert end == len(data)
    with EncodeBufferPool.acquire() as out:
        struct.compiled_encode_into(version, compact=is_flexible, tagged=is_flexible)(found, out)
        return list(leaves(found.to_dict(json=False))), bytes(out.result())


def by_kio(message: Message, version: int, data: bytes) -> tuple[Any, bytes]:
    """Decode `data` with kio. Return its values as flattened by `leaves`, and the re-encoded bytes."""
    name = "".join([f"_{letter.lower()}" if letter.isupper() else letter for letter in message.name]).strip("_")
    kind: Any = EntityType[message.kind]
    schema: Any = load_entity_schema(name, version, kind)
    found, size = entity_reader(schema)(data, 0)
    assert size == len(data)
    out = io.BytesIO()
    entity_writer(schema)(out, found)
    return list(leaves(found)), out.getvalue()


def leaves(value: Any) -> Iterator[Any]:
    """Yield a message's values in field order, each array preceded by its length.

    Tests compare these values because the codecs use different field names and types.
    """
    if is_dataclass(value):
        value = {each.name: getattr(value, each.name) for each in fields(value)}
    if isinstance(value, dict):
        for each in value.values():
            yield from leaves(each)
    elif isinstance(value, list | tuple):
        yield len(value)
        for each in value:
            yield from leaves(each)
    elif isinstance(value, uuid.UUID):
        yield value.bytes
    elif isinstance(value, timedelta):
        yield value // timedelta(milliseconds=1)
    else:
        yield bytes(value) if isinstance(value, memoryview) else value
