"""Imports the optional confluent-kafka package, and holds the librdkafka settings that all Kafka clients here share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import methodcaller
from typing import Any, Final

from loggos.base.errors import ClientError
from loggos.base.extras import missing_extra
from loggos.client.streams.records import TopicError
from loggos.protocols.kafka.client_timeouts import LIBRDKAFKA_TIMEOUTS

try:
    from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, KafkaError, KafkaException, Producer, TopicPartition
    from confluent_kafka import Message as Message
    from confluent_kafka import TopicCollection as TopicCollection
    from confluent_kafka.admin import AdminClient, ConfigResource  # type: ignore[attr-defined]
except ImportError:
    raise ClientError(missing_extra("reading or writing a topic", "streams")) from None

__all__ = [
    "OFFSET_BEGINNING",
    "OFFSET_END",
    "AdminClient",
    "ConfigResource",
    "Consumer",
    "KafkaError",
    "KafkaException",
    "Producer",
    "TopicPartition",
]

RESPONSE_BYTES_MAX: Final = 1_000_000_512  # fits the largest record that librdkafka can write
BATCH_BYTES: Final = 1_000_000  # librdkafka's default, just below the default of max.message.bytes
COMMON: Final[Mapping[str, Any]] = {
    **LIBRDKAFKA_TIMEOUTS,
    # Added partitions are found by this refresh. The cache's age would otherwise shrink with it, to three intervals.
    "topic.metadata.refresh.interval.ms": 5_000,
    "metadata.max.age.ms": 900_000,
    "receive.message.max.bytes": RESPONSE_BYTES_MAX,
    "log_level": 3,
}
# For a name that is not UTF-8, `headers` sets an exception and still returns. Python notices that only in an indirect call.
_CALL_HEADERS: Final = methodcaller("headers")


def headers_of(record: Any) -> Any:
    """Return a record's headers, or None if it has none. Raises TopicError."""
    try:
        return _CALL_HEADERS(record)
    except SystemError, UnicodeDecodeError:
        place = f"{record.topic()}/{record.partition()} at offset {record.offset()}"
        raise TopicError(f"confluent-kafka cannot read the headers in {place}, because a name is not UTF-8") from None


def new_client[C](kind: Callable[[dict[str, Any]], C], servers: str, settings: Mapping[str, Any]) -> C:
    """Create a producer, consumer or admin client. Raises TopicError if librdkafka rejects the settings."""
    try:
        return kind({"bootstrap.servers": servers, **COMMON, **settings})
    except (KafkaException, TypeError, ValueError) as error:
        reason = error.args[0].str() if isinstance(error, KafkaException) else error
        raise TopicError(f"confluent-kafka rejected these settings: {reason}") from None
