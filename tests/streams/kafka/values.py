"""Random values for Kafka's messages, as the schema has them."""

from __future__ import annotations

import random
from typing import Any

from loggos.protocols.kafka.errors import Code
from loggos.protocols.kafka.schema import UUID_BYTES, Field, Message, messages

_INTEGERS = {"int8": (8, True), "int16": (16, True), "uint16": (16, False), "int32": (32, True), "int64": (64, True)}

EVERY = [
    (message, version)
    for message in sorted(messages().values(), key=lambda each: (each.name, each.kind))
    for version in message.versions
]


def label(message: Message, version: int) -> str:
    return f"{message.name}-{message.kind}-{version}"


def record(fields: tuple[Field, ...], version: int, draw: random.Random) -> dict[str, Any]:
    return {field.name: _value(field, version, draw) for field in fields if version in field.versions}


def _value(field: Field, version: int, draw: random.Random) -> Any:
    if field.null_from is not None and version >= field.null_from and draw.random() < 0.2:
        return None
    if field.is_array:
        return [_item(field, version, draw) for _ in range(draw.randrange(3))]
    return _item(field, version, draw)


def _item(field: Field, version: int, draw: random.Random) -> Any:
    if field.kind == "{}":
        return record(field.fields, version, draw)
    if field.name.endswith("error_code"):
        return int(draw.choice(list(Code)))
    if field.kind in _INTEGERS:
        bits, is_signed = _INTEGERS[field.kind]
        value = draw.getrandbits(draw.randrange(bits + 1))
        return value - (1 << bits) if is_signed and value >> (bits - 1) else value
    if field.kind == "bool":
        return draw.random() < 0.5
    if field.kind == "float64":
        return draw.uniform(-1e9, 1e9)
    if field.kind == "uuid":
        return draw.randbytes(UUID_BYTES)
    text = "".join(draw.choices("aZ-é語\0", k=draw.choice([0, 1, 7, 200])))
    return text if field.kind == "string" else text.encode()


def values_of(fields: tuple[Field, ...], version: int, found: Any) -> dict[str, Any]:
    """What a record that was read holds of this version's fields, in the form that `record` gives."""
    return {field.name: _held(field, version, getattr(found, field.name)) for field in fields if version in field.versions}


def _held(field: Field, version: int, value: Any) -> Any:
    if value is None:
        return None
    if field.kind == "{}":
        found = [values_of(field.fields, version, each) for each in (value if field.is_array else [value])]
        return found if field.is_array else found[0]
    return bytes(value) if field.kind in ("bytes", "records") else value
