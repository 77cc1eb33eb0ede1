"""Reads the schema that Loggos stores with a topic, and combines it with what a user gives for one command.

The schema is a topic setting that brokers list only when asked for it by name. See docs/decisions/streams.md.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from loggos.analytics.decoding.schema import TopicSchema, parse_schema
from loggos.base.errors import InputError
from loggos.client import kafka_admin
from loggos.protocols.kafka.client import Kafka, KafkaFailure
from loggos.protocols.kafka.client_security import UnsupportedMechanismError
from loggos.protocols.kafka.errors import Code

_TIMEOUT_S: Final = 10.0
_FIRST_TIMEOUT_S: Final = 2.0  # so that one hung broker delays a query only briefly
# Reading the records fails in these cases too, with a better message. The exception is a missing right on Apache Kafka, which
# has no schemas.
_UNREADABLE: Final = (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.INVALID_TOPIC_EXCEPTION, Code.TOPIC_AUTHORIZATION_FAILED)


class SchemaOptions(msgspec.Struct, frozen=True, kw_only=True):
    """What `--schema` and `--registry` give. A schema replaces the stored one, and that of the topic "" is for all topics."""

    schemas: Mapping[str, TopicSchema] = {}
    registry: str | None = None


def load_schema(topic: str, servers: str, settings: Mapping[str, Any], options: SchemaOptions | None = None) -> TopicSchema:
    """Return the schema with which to read a topic, which is empty if none is given or stored. `settings` are librdkafka's."""
    options = options or SchemaOptions()
    schema = options.schemas.get(topic) or options.schemas.get("") or _fetch_schema(topic, servers, settings, options)
    return msgspec.structs.replace(schema, registry=options.registry or schema.registry)


def stored_schema(kafka: Kafka, topic: str) -> TopicSchema | None:
    """Return the schema that is stored with a topic, or None. Raises KafkaFailure, or InputError if it is invalid."""
    text = kafka_admin.topic_schema(kafka, topic)
    return parse_schema(text, f"the stored schema of {topic}") if text else None


def admin_client(servers: str, settings: Mapping[str, Any], timeout_s: float = _TIMEOUT_S) -> Kafka:
    """Return a client of the brokers that librdkafka reaches with these arguments, as the same user."""
    addresses = settings.get("bootstrap.servers", servers).replace(",", " ").split()
    with_ports = [each if re.search(r":\d+$", each) else f"{each}:9092" for each in addresses]
    return Kafka(",".join(with_ports), timeout_s, settings=settings)


def _fetch_schema(topic: str, servers: str, settings: Mapping[str, Any], options: SchemaOptions) -> TopicSchema:
    for timeout_s in (_FIRST_TIMEOUT_S, _TIMEOUT_S):
        try:
            with admin_client(servers, settings, timeout_s) as kafka:
                if options.schemas:  # A misspelled name would leave its file unused, and change the answer.
                    _require_topics(kafka, options)
                return stored_schema(kafka, topic) or TopicSchema()
        except UnsupportedMechanismError:  # so these brokers are not those of Loggos
            break
        except KafkaFailure as failure:
            if failure.code in _UNREADABLE:
                break
            if failure.code is not None or timeout_s == _TIMEOUT_S:
                raise
    return TopicSchema()


def _require_topics(kafka: Kafka, options: SchemaOptions) -> None:
    if unknown := options.schemas.keys() - {row["topic"] for row in kafka_admin.topics(kafka)}:
        raise InputError(f"a schema is given for {min(unknown)}, but there is no such topic: `loggos topic ls` lists them")
