"""The text of the messages against Apache Kafka's own definitions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from loggos.protocols.kafka.schema import UUID_BYTES, Field, Message, messages
from tests.streams.kafka.others import OLDEST_IN_KAFKA_4, definition

DEFINED = [message for message in messages().values() if definition(message) is not None]
_EMPTY = {"string": "", "bytes": b"", "records": b"", "uuid": bytes(UUID_BYTES), "bool": False}


def has(text: str | None, version: int) -> bool:
    """Is it one of "3+", "1-5", "2" or "none"?"""
    if not text or text == "none":
        return False
    first, _, last = text.rstrip("+").partition("-")
    return int(first) <= version <= (int(last or first) if text[-1] != "+" else version)


def default(field: dict[str, Any]) -> Any:
    text, kind = field.get("default"), field["type"]
    if text == "null":
        return None
    if "fields" in field or kind.startswith("[]"):
        return ()
    if text is None:
        return _EMPTY.get(kind, 0)
    return str(text).lower() == "true" if kind == "bool" else text if kind == "string" else int(str(text), 0)


def compare(ours: Sequence[Field], theirs: list[dict[str, Any]], version: int) -> None:
    mine = [field for field in ours if version in field.versions]
    defined = [field for field in theirs if has(field["versions"], version)]
    assert [field.name.replace("_", "") for field in mine] == [field["name"].lower() for field in defined]
    for field, other in zip(mine, defined, strict=True):
        kind = "{}" if "fields" in other else other["type"].removeprefix("[]")
        assert (field.kind, field.is_array) == (kind, other["type"].startswith("[]")), field.name
        may_be_null = field.null_from is not None and version >= field.null_from
        assert may_be_null == has(other.get("nullableVersions"), version), field.name
        assert field.tag == (other["tag"] if has(other.get("taggedVersions"), version) else None), field.name
        assert field.default == default(other), field.name
        compare(field.fields, other.get("fields", []), version)


def test_nearly_all_are_defined_there() -> None:
    assert {message.name for message in messages().values()} - {message.name for message in DEFINED} == {
        "ConsumerGroupHeartbeat",
        "ConsumerGroupDescribe",
    }


@pytest.mark.parametrize("message", DEFINED, ids=lambda message: f"{message.name}-{message.kind}")
def test_a_message_is_as_apache_kafka_defines_it(message: Message) -> None:
    defined = definition(message)
    assert defined is not None and message.key == defined.get("apiKey", -1)
    for version in message.versions:
        assert has(defined["validVersions"], version) == (version >= OLDEST_IN_KAFKA_4.get(message.name, 0))
        assert (version >= message.flexible_from) == has(defined["flexibleVersions"], version)
        compare(message.fields, defined["fields"], version)
